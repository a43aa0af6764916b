//! Backfill: routing a topic's older messages to a queue whose binding starts in the past.
//!
//! A cursor moves from the binding's start to the end of the topic. Messages below the cursor have been routed. All
//! later ones, including those published during the backfill, are routed only by the cursor, which preserves order and
//! prevents duplicates. When the cursor reaches the end, publishes route directly again. Until then the topic retains
//! all blocks from the cursor on.
//!
//! If a filter matches every message, the state machine advances the cursor by itself, within the budget of each entry.
//! Other filters need the routing keys or headers. Priorities, key order, and messages with their own delay or TTL need the message
//! options. Only the payloads have those, so the leader *scans* them and proposes the matches
//! ([`crate::VhostOp::Backfill`]).
//!
//! The state machine keeps every routed message in memory, so a backfill pauses while the queue has enough ready
//! messages.

use super::copies::{Copies, LeadingPart};
use super::{BlockPart, Topic};
use crate::context::Context;
use crate::message::options::MessageOptions;
use crate::rows::RowKey;
use crate::vhost::{Queue, ReadyRun};
use quorate_types::{QueueId, Selector, TopicId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Progress of a queue's backfill from one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backfill {
    /// All matching messages below this offset have been routed, each binding counting from its own start.
    pub(crate) cursor: u64,
    /// Changes whenever the selectors (the conditions of the bindings) change, which invalidates scans in flight.
    pub(crate) version: u64,
    /// The backfill pauses while the queue has this many ready runs.
    pub(crate) ready_runs_max: u32,
    /// Messages after the cursor that the queue receives, or may receive, through another topic.
    pub(crate) copies: Copies,
}

impl Backfill {
    fn at(cursor: u64, ready_runs_max: u32) -> Self {
        Self { cursor, version: 0, ready_runs_max, copies: Copies::default() }
    }

    /// Whether the backfill waits for the queue's consumers.
    pub(crate) fn is_paused(&self, queue: &Queue) -> bool {
        queue.ready_run_count() >= self.ready_runs_max as usize
    }
}

/// A range of a topic whose payloads the leader must scan to advance a backfill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The topic to scan.
    pub topic: TopicId,
    /// The queue that is being backfilled.
    pub queue: QueueId,
    /// Version of the selectors.
    pub version: u64,
    /// First offset to scan.
    pub from: u64,
    /// End of the range, exclusive. The leader may stop earlier.
    pub to: u64,
    /// A message matches if any of these selectors matches.
    pub selectors: Vec<Selector>,
}

/// The next step of a backfill cursor.
pub(crate) enum BackfillStep {
    /// No retained messages are left.
    End,
    /// No message below this offset is both retained and selected.
    Gap(u64),
    /// All messages in this range of offsets, which starts at the cursor, are selected.
    All(u64, u64),
    /// The leader must scan the payloads up to this offset.
    NeedsPayloadScan(u64),
}

/// The result of a backfill for the first part of a range of offsets.
pub(crate) enum BackfillProgress {
    /// The queue has received these messages.
    Routed(ReadyRun),
    /// The queue needs none of the messages below this offset.
    Skipped(u64),
    /// The backfill has reached this offset, and cannot go further in the range.
    Stopped(u64),
}

impl Topic {
    pub(crate) fn backfill(&self, queue: QueueId) -> Option<&Backfill> {
        self.backfills.get(&queue)
    }

    pub(crate) fn has_backfill_for(&self, queue: QueueId) -> bool {
        self.backfills.contains_key(&queue)
    }

    /// The queues that are being backfilled from this topic.
    pub(crate) fn backfilled_queues(&self) -> impl Iterator<Item = QueueId> {
        self.backfills.keys().copied()
    }

    /// The lowest backfill cursor. All blocks from this offset on must be retained.
    pub(crate) fn lowest_backfill_cursor(&self) -> Option<u64> {
        self.backfills.values().map(|c| c.cursor).min()
    }

    /// Whether the message at `offset` exists, and a backfill has not passed it yet.
    pub(crate) fn awaits_backfill(&self, offset: u64) -> bool {
        offset < self.next_offset && self.lowest_backfill_cursor().is_some_and(|cursor| cursor <= offset)
    }

    /// The next step of a queue's backfill, or `None` if it does not exist or is paused.
    pub(crate) fn next_backfill_step(&self, queue: &Queue) -> Option<BackfillStep> {
        let backfill = self.backfill(queue.id())?;
        let cursor = backfill.cursor;

        let Some((first, block)) = self.blocks.ending_after(cursor).next() else {
            return Some(BackfillStep::End);
        };

        // The purge of a seek creates dead letters, which the replay must find.
        if queue.is_seeking() || backfill.is_paused(queue) {
            return None;
        }

        // Stop where the next binding starts or ends.
        let selections = self.selections(queue.id());
        let bounds = selections.clone().flat_map(|(_, offsets)| [offsets.start, offsets.end]);
        let end = bounds.filter(|bound| *bound > cursor).fold(self.next_offset, u64::min);

        let active = selections.filter(|(_, offsets)| offsets.contains(&cursor));
        let mut active = active.map(|(selector, _)| selector).peekable();

        Some(if first > cursor {
            BackfillStep::Gap(first.min(end))
        } else if active.peek().is_none() {
            BackfillStep::Gap(end)
        } else if !active.any(Selector::matches_all) || queue.needs_options_of(&block) {
            BackfillStep::NeedsPayloadScan(end)
        } else {
            BackfillStep::All(cursor, end)
        })
    }

    /// The scan that the backfill of a queue waits for, if any.
    pub(crate) fn scan_for(&self, queue: &Queue) -> Option<Scan> {
        let Backfill { cursor: from, version, .. } = *self.backfill(queue.id())?;
        let BackfillStep::NeedsPayloadScan(to) = self.next_backfill_step(queue)? else { return None };

        let active = self.selections(queue.id()).filter(|(_, offsets)| offsets.contains(&from));
        let selectors = active.map(|(selector, _)| selector.clone()).collect();
        Some(Scan { topic: self.id, queue: queue.id(), version, from, to, selectors })
    }

    /// Starts a backfill for selectors that were bound from offset `from`. If one is already running, the new `version`
    /// invalidates its scans in flight. Starts none if `from` is at the end of the topic. Returns whether one is running.
    pub(crate) fn start_backfill(
        &mut self,
        queue: &mut Queue,
        from: u64,
        version: u64,
        ctx: &mut Context,
    ) -> bool {
        let id = queue.id();
        let end = self.next_offset;
        if !self.has_backfill_for(id) && from >= end {
            return false;
        }

        let backfill =
            self.backfills.entry(id).or_insert_with(|| Backfill::at(end, ctx.limits.replay_runs_max));
        backfill.version = version;
        if from < backfill.cursor {
            let passed = std::mem::replace(&mut backfill.cursor, from);

            // Removed bindings must not route again what they have routed already.
            self.limit_removed_bindings(id, passed, ctx);
            queue.record_rewind(ctx);
        }

        ctx.touch(RowKey::Backfill(self.id, id));
        // The cursor keeps blocks from being removed, so the topic's retention timer must be rescheduled.
        ctx.changed_topics.insert(self.id);
        true
    }

    /// Records that the backfill of a queue has routed all matching messages below the offset `to`.
    pub(crate) fn move_backfill_cursor(&mut self, queue: &mut Queue, to: u64, ctx: &mut Context) {
        let Some(backfill) = self.backfills.get_mut(&queue.id()) else { return };

        backfill.cursor = to;
        backfill.copies.forget_before(to);

        self.forget_removed_bindings(queue, to, ctx);

        ctx.touch(RowKey::Backfill(self.id, queue.id()));
        // Blocks below the cursor can now be pruned.
        ctx.changed_topics.insert(self.id);
    }

    /// Ends the backfill of a queue. Returns whether there was one.
    pub(crate) fn end_backfill(&mut self, queue: &mut Queue, ctx: &mut Context) -> bool {
        if self.backfills.remove(&queue.id()).is_none() {
            return false;
        }

        self.forget_removed_bindings(queue, u64::MAX, ctx);
        self.unlink_if_unbound(queue);

        ctx.touch(RowKey::Backfill(self.id, queue.id()));
        ctx.changed_topics.insert(self.id);
        true
    }

    /// Removes the topic from the list of a queue that has no backfill from it, unless they are still bound.
    pub(crate) fn unlink_if_unbound(&self, queue: &mut Queue) {
        if !self.is_bound_to(queue.id()) {
            queue.unlink_topic(self.id);
        }
    }

    /// Routes or skips the first retained messages among `offsets`, within one block. Stops if the budget is
    /// exhausted, or if `options` is `None` and the options of the messages matter.
    pub(crate) fn route_retained(
        &mut self,
        queue: &mut Queue,
        offsets: Range<u64>,
        options: Option<&MessageOptions>,
        ctx: &mut Context,
    ) -> BackfillProgress {
        let Some(part) = self.split_by_block(offsets.start, offsets.end - offsets.start).next() else {
            return BackfillProgress::Stopped(offsets.end);
        };
        let begin = part.offset();
        let BlockPart { first, block, count, .. } = part;
        let timestamp = block.timestamp;

        if (queue.needs_options_of(&block) && options.is_none()) || !ctx.spend() {
            return BackfillProgress::Stopped(begin);
        }

        let count =
            self.cancelled_in(begin..begin + count).next().map_or(count, |cancelled| cancelled - begin);
        if count == 0 {
            return BackfillProgress::Skipped(begin + 1);
        }

        let options = options.copied().unwrap_or_default();
        let label = queue.relevant_label(options.label(timestamp, queue.config().ttl));
        let (count, label) = queue.dead_letters().replay_label(self.id, (begin, begin + count), label);

        let Some(backfill) = self.backfill(queue.id()) else { return BackfillProgress::Stopped(offsets.end) };
        let LeadingPart { count, is_received } = backfill.copies.leading_part(begin..begin + count);
        if is_received || block.is_cycle(queue.name()) {
            return BackfillProgress::Skipped(begin + count);
        }

        if queue.config().backlog.evicts_oldest() {
            // These messages may have to be evicted one by one at the end of the entry.
            ctx.spend_many(u32::try_from(count).unwrap_or(u32::MAX));
        }
        self.add_unsettled(first, count, ctx);

        let run = ReadyRun { topic: self.id, offset: begin, count, attempts: 0, label };
        queue.enqueue(run, options.delivery_time(timestamp), ctx);
        BackfillProgress::Routed(run)
    }
}
