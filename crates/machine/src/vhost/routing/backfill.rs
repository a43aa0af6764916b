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
use crate::context::Context;
use crate::expected::Expected;
use crate::message::options::MessageOptions;
use crate::rows::RowKey;
use crate::vhost::Block;
use crate::vhost::sets::wrapping_after;
use crate::vhost::timers::TimerTask;
use crate::vhost::topic::BlockPart;
use quorate_topology::QueueType;

use crate::vhost::{Queue, ReadyRun, Topic, VhostState};
use quorate_types::{QueueId, Selector, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies a backfill by its topic and queue.
type BackfillId = (TopicId, QueueId);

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
        queue.ready.len() >= self.ready_runs_max as usize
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
enum BackfillStep {
    /// No retained messages are left.
    End,
    /// No message below this offset is both retained and selected.
    Gap(u64),
    /// All messages in this range of offsets, which starts at the cursor, are selected.
    All(u64, u64),
    /// The leader must scan the payloads up to this offset.
    NeedsPayloadScan(u64),
}

impl Queue {
    /// Whether a backfill must know the options of a block's messages. The reader of a stream ignores their times.
    fn needs_options_of(&self, block: &Block) -> bool {
        self.config.routes_by_options()
            || (block.has_timed_messages && self.config.queue_type != QueueType::StreamReader)
    }
}

impl Topic {
    /// The lowest backfill cursor. All blocks from this offset on must be retained.
    pub(crate) fn lowest_backfill_cursor(&self) -> Option<u64> {
        self.backfills.values().map(|c| c.cursor).min()
    }
}

impl VhostState {
    pub(crate) fn backfill(&self, (topic, queue): BackfillId) -> Option<&Backfill> {
        self.topics.get(&topic)?.backfills.get(&queue)
    }

    /// The next step of a backfill, or `None` if it does not exist or is paused.
    fn next_backfill_step(&self, pair: BackfillId) -> Option<BackfillStep> {
        let backfill = self.backfill(pair)?;
        let cursor = backfill.cursor;
        let topic = self.topics.get(&pair.0)?;
        let queue = self.queues.get(&pair.1)?;

        let Some((first, block)) = topic.blocks.ending_after(cursor).next() else {
            return Some(BackfillStep::End);
        };

        // The purge of a seek creates dead letters, which the replay must find.
        if queue.leases_revoked || backfill.is_paused(queue) {
            return None;
        }

        // Stop where the next binding starts or ends.
        let selections = topic.selections(queue.id);
        let bounds = selections.clone().flat_map(|(_, offsets)| [offsets.start, offsets.end]);
        let end = bounds.filter(|bound| *bound > cursor).fold(topic.next_offset, u64::min);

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

    /// Returns up to `max` scans for the leader. Starts with the first after `after` and wraps around, so that no
    /// backfill starves.
    pub fn scans(&self, after: Option<(TopicId, QueueId)>, max: usize) -> Vec<Scan> {
        let pending = wrapping_after(&self.pending_scans, after).take(max);
        pending.filter_map(|(topic, queue)| self.scan_for(topic, queue)).collect()
    }

    /// Whether a scan belongs to a replay that no consumer is waiting for. Such a scan only adds to the state.
    pub fn can_postpone(&self, scan: &Scan) -> bool {
        let is_starved = |s: &Queue| s.counters.ready == 0 && !s.consumers.is_empty();

        !self.queues.get(&scan.queue).is_some_and(is_starved)
    }

    /// Whether any scan is pending.
    pub fn has_scan(&self) -> bool {
        !self.pending_scans.is_empty()
    }

    pub(crate) fn scan_for(&self, topic: TopicId, queue: QueueId) -> Option<Scan> {
        let state = self.topics.get(&topic)?;
        let Backfill { cursor: from, version, .. } = *state.backfills.get(&queue)?;
        let Some(BackfillStep::NeedsPayloadScan(to)) = self.next_backfill_step((topic, queue)) else {
            return None;
        };

        let active = state.selections(queue).filter(|(_, offsets)| offsets.contains(&from));
        let selectors = active.map(|(selector, _)| selector.clone()).collect();
        Some(Scan { topic, queue, version, from, to, selectors })
    }

    /// Starts a backfill for selectors that were bound from offset `from`. If one is already running, invalidates its
    /// scans in flight. Starts none if `from` is at the end of the topic.
    pub(crate) fn start_backfill(&mut self, pair: BackfillId, from: u64, ctx: &mut Context) {
        let (topic, queue) = pair;
        let Some(state) = self.topics.get_mut(&topic).expected() else { return };

        let end = state.next_offset;
        let previous_cursor = state.backfills.get(&queue).map(|backfill| backfill.cursor);
        if previous_cursor.is_none() && from >= end {
            return;
        }

        let backfill =
            state.backfills.entry(queue).or_insert_with(|| Backfill::at(end, ctx.limits.replay_runs_max));
        backfill.version = self.last_binding;
        if from < backfill.cursor {
            let passed = std::mem::replace(&mut backfill.cursor, from);

            // Removed bindings must not route again what they have routed already.
            for (number, binding) in state.removed_bindings_mut(queue) {
                binding.offsets.start = binding.offsets.start.max(passed);
                ctx.touch(RowKey::Binding(topic, queue, number));
            }
        }

        if previous_cursor.is_none_or(|cursor| from < cursor)
            && let Some(queue) = self.queues.get_mut(&queue)
        {
            queue.last_rewind_position = queue.next_position;
            ctx.touch(RowKey::Queue(queue.id));
        }

        ctx.touch(RowKey::Backfill(topic, queue));
        // The cursor keeps blocks from being removed, so the topic's retention timer must be rescheduled.
        ctx.changed_topics.insert(topic);
        self.resume_backfill(pair, ctx);
    }

    /// Starts the backfill of a seek to `from`, which has ended the previous one. All bindings select from that offset
    /// on, including bindings that started later.
    pub(crate) fn restart_backfill(&mut self, pair: BackfillId, from: u64, ctx: &mut Context) {
        let (topic, queue) = pair;
        let Some(state) = self.topics.get_mut(&topic).expected() else { return };
        let bindings = state.bindings.get_mut(&queue).into_iter().flat_map(BTreeMap::values_mut);
        for binding in bindings.filter(|binding| binding.from != from) {
            ctx.spend();
            binding.from = from;
            ctx.touch(RowKey::Binding(topic, queue, binding.number));
        }
        self.last_binding += 1;
        self.start_backfill(pair, from, ctx);
    }

    /// Updates the backfill after selectors were unbound.
    pub(crate) fn update_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        if self.backfill(pair).is_some() {
            self.last_binding += 1;
            self.start_backfill(pair, u64::MAX, ctx);
        } else {
            self.unlink_if_unbound(pair);
        }
    }

    /// Advances the backfill as far as the entry's budget and the filters allow. Ticks or the leader's scans do the
    /// rest.
    pub(crate) fn resume_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        self.run_task(TimerTask::Backfill(pair.0, pair.1), ctx);
        self.schedule(TimerTask::Backfill(pair.0, pair.1));
    }

    /// Advances the cursor until the budget is exhausted, the leader has to scan, or the end is reached.
    pub(crate) fn advance_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        while let Some(step) = self.next_backfill_step(pair) {
            match step {
                BackfillStep::NeedsPayloadScan(_) => return,
                BackfillStep::End => return self.end_backfill(pair, ctx),
                _ if ctx.budget() == 0 => return,
                BackfillStep::Gap(end) => {
                    ctx.spend();
                    self.move_backfill_cursor(pair, end, ctx);
                }
                BackfillStep::All(from, end) => {
                    let cursor = self.route_retained(pair, (from, end), None, ctx);
                    self.move_backfill_cursor(pair, cursor, ctx);
                }
            }
        }
    }

    /// Returns whether this backfill needs a tick, and whether it needs a scan by the leader.
    pub(crate) fn pending_backfill_work(&self, pair: BackfillId) -> (bool, bool) {
        match self.next_backfill_step(pair) {
            None => (false, false),
            Some(BackfillStep::NeedsPayloadScan(_)) => (false, true),
            Some(BackfillStep::End | BackfillStep::Gap(_) | BackfillStep::All(..)) => (true, false),
        }
    }

    pub(crate) fn move_backfill_cursor(&mut self, pair: BackfillId, to: u64, ctx: &mut Context) {
        let (topic, queue) = pair;
        let Some(state) = self.topics.get_mut(&topic).expected() else { return };
        let Some(backfill) = state.backfills.get_mut(&queue) else { return };

        backfill.cursor = to;
        backfill.copies.forget_before(to);

        self.forget_removed_bindings(pair, to, ctx);

        ctx.touch(RowKey::Backfill(topic, queue));
        // Blocks below the cursor can now be pruned.
        ctx.changed_topics.insert(topic);
    }

    /// Forgets the removed bindings that select nothing from `offset` on.
    fn forget_removed_bindings(&mut self, (topic, id): BackfillId, offset: u64, ctx: &mut Context) {
        let Some(state) = self.topics.get_mut(&topic) else { return };
        let Some(queue) = self.queues.get_mut(&id) else { return };

        for number in state.forget_removed_bindings(id, offset) {
            queue.forget_binding(ctx);
            ctx.touch(RowKey::Binding(topic, id, number));
        }
    }

    /// Removes a topic without a backfill from the queue's list, unless they are still bound.
    fn unlink_if_unbound(&mut self, (topic, id): BackfillId) {
        let is_bound = self.topics.get(&topic).is_some_and(|state| state.bindings.contains_key(&id));

        if !is_bound && let Some(queue) = self.queues.get_mut(&id) {
            queue.topics.remove(&topic);
        }
    }

    /// Ends a completed or cancelled backfill. From now on publishes route directly by the bindings.
    pub(crate) fn end_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        let Some(topic) = self.topics.get_mut(&pair.0) else { return };
        if topic.backfills.remove(&pair.1).is_some() {
            self.forget_removed_bindings(pair, u64::MAX, ctx);
            self.unlink_if_unbound(pair);

            ctx.touch(RowKey::Backfill(pair.0, pair.1));
            ctx.changed_topics.insert(pair.0);
            self.schedule(TimerTask::Backfill(pair.0, pair.1));
        }
    }

    /// Routes the retained messages in `from..end`, one block at a time within the budget, and returns the offset
    /// reached. If `options` is `None`, stops at the first block whose message options matter.
    pub(crate) fn route_retained(
        &mut self,
        (topic, queue): BackfillId,
        (from, end): (u64, u64),
        options: Option<&MessageOptions>,
        ctx: &mut Context,
    ) -> u64 {
        let mut offset = from;
        while offset < end {
            let Some(topic) = self.topics.get_mut(&topic).expected() else { break };
            let Some(state) = self.queues.get_mut(&queue).expected() else { break };
            let Some(part) = topic.split_by_block(offset, end - offset).next() else { break };
            let begin = part.offset();
            let BlockPart { first, block, count, .. } = part;
            let timestamp = block.timestamp;

            if (state.needs_options_of(&block) && options.is_none()) || !ctx.spend() {
                return begin;
            }

            let count = topic
                .cancelled
                .range(begin..begin + count)
                .next()
                .map_or(count, |cancelled| cancelled - begin);
            if count == 0 {
                offset = begin + 1;
                continue;
            }
            let options = options.copied().unwrap_or_default();
            let ttl = state.config.ttl_with(topic.config.ttl);
            let label = state.relevant_label(options.label(timestamp, ttl));
            let (count, label) = state.dead_letters.replay_label(topic.id, (begin, begin + count), label);

            let Some(backfill) = topic.backfills.get(&queue) else { break };
            let LeadingPart { count, is_received } = backfill.copies.leading_part(begin..begin + count);
            offset = begin + count;
            if is_received || block.is_cycle(&state.name) {
                continue;
            }

            if state.config.backlog.evicts_oldest() {
                // These messages may have to be evicted one by one at the end of the entry.
                ctx.spend_many(u32::try_from(count).unwrap_or(u32::MAX));
            }
            topic.add_unsettled(first, count, ctx);
            let run = ReadyRun { topic: topic.id, offset: begin, count, attempts: 0, label };
            state.enqueue(run, options.delivery_time(timestamp), ctx);
            self.remove_rerouted_dead_letters(queue, (run.topic, begin, offset), ctx);
            self.skip_other_copies(run.topic, queue, begin..offset, ctx);
        }
        end
    }
}
