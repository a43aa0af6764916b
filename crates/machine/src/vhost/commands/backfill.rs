//! Starts, advances and ends the [backfills](crate::vhost::topic::backfill) of queues. Some advance only with the matches
//! that the leader has found by reading a topic's stored messages.
//!
//! A backfill routes messages after the topic has stored them: old messages after a bind or a seek.
//! Its cursor is the next offset to route.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::options::MessageOptions;
use crate::op::Match;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::vhost::sets::wrapping_after;
use crate::vhost::timers::TimerTask;
use crate::vhost::topic::backfill::{Backfill, BackfillProgress, BackfillStep, Scan};
use crate::vhost::{MessageRange, Queue, Topic, VhostState, are_ordered_within};
use quorate_types::{QueueId, TopicId};
use std::ops::Range;

/// Identifies a backfill by its topic and queue.
type BackfillId = (TopicId, QueueId);

impl VhostState {
    /// Routes the matches of a scan of offsets `from..to`, which used this `version` of the queue's selectors.
    /// Matches beyond the entry's work budget are left for a later operation, which continues at the cursor.
    pub(crate) fn backfill_matches(
        &mut self,
        (topic, queue): BackfillId,
        version: u64,
        (from, to): (u64, u64),
        matches: &[Match],
        ctx: &mut Context,
    ) -> Reply {
        let scan = self.scan_for(topic, queue).ok_or(OpError::NoBackfill { queue, topic })?;
        if (scan.version, scan.from) != (version, from) {
            let (offset, version) = (scan.from, scan.version);
            return Err(OpError::StaleBackfill { queue, topic, offset, version });
        }
        let ranges = matches.iter().map(|found| MessageRange { start: found.offset, count: found.count });
        if to <= from || to > scan.to || !are_ordered_within(ranges, from..to) {
            return Err(Invalid::BackfillMatches { from, to, end: scan.to }.into());
        }
        let mut cursor = to;
        for Match { offset, count, options } in matches {
            let end = offset + count;
            let routed_end = self.route_retained((topic, queue), *offset..end, Some(options), ctx);
            if routed_end < end {
                cursor = routed_end;
                break;
            }
        }
        self.move_backfill_cursor((topic, queue), cursor, ctx);
        self.resume_backfill((topic, queue), ctx);
        Ok(Answer::Done)
    }

    /// Returns up to `max` scans for the leader. Starts with the first after `after` and wraps around, so that no
    /// backfill starves.
    pub fn scans(&self, after: Option<(TopicId, QueueId)>, max: usize) -> Vec<Scan> {
        let pending = wrapping_after(&self.pending_scans, after).take(max);
        pending.filter_map(|(topic, queue)| self.scan_for(topic, queue)).collect()
    }

    /// Whether a scan belongs to a replay that no consumer is waiting for. Such a scan only adds to the state.
    pub fn can_postpone(&self, scan: &Scan) -> bool {
        !self.queues.get(&scan.queue).is_some_and(Queue::is_starved)
    }

    /// Whether any scan is pending.
    pub fn has_scan(&self) -> bool {
        !self.pending_scans.is_empty()
    }

    pub(crate) fn scan_for(&self, topic: TopicId, queue: QueueId) -> Option<Scan> {
        self.topics.get(&topic)?.scan_for(self.queues.get(&queue)?)
    }

    pub(crate) fn backfill(&self, (topic, queue): BackfillId) -> Option<&Backfill> {
        self.topics.get(&topic)?.backfill(queue)
    }

    /// Starts or rewinds the backfill for selectors that were bound from offset `from`, and advances it.
    pub(super) fn start_backfill(&mut self, pair: BackfillId, from: u64, ctx: &mut Context) {
        let version = self.last_binding;
        let Some((topic, queue)) = self.topic_and_queue(pair).expected() else { return };

        if topic.start_backfill(queue, from, version, ctx) {
            self.resume_backfill(pair, ctx);
        }
    }

    /// Starts the backfill of a seek to `from`, which has ended the previous one. All bindings select from that offset
    /// on, including bindings that started later.
    pub(crate) fn restart_backfill(&mut self, pair: BackfillId, from: u64, ctx: &mut Context) {
        let Some(topic) = self.topics.get_mut(&pair.0).expected() else { return };
        topic.move_binding_starts(pair.1, from, ctx);

        self.last_binding += 1;
        self.start_backfill(pair, from, ctx);
    }

    /// Updates the backfill after selectors were unbound.
    pub(super) fn update_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        let Some((topic, queue)) = self.topic_and_queue(pair).expected() else { return };

        if topic.has_backfill_for(queue.id()) {
            self.last_binding += 1;
            self.start_backfill(pair, u64::MAX, ctx);
        } else {
            topic.unlink_if_unbound(queue);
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
                    let cursor = self.route_retained(pair, from..end, None, ctx);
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
        if let Some((topic, queue)) = self.topic_and_queue(pair).expected() {
            topic.move_backfill_cursor(queue, to, ctx);
        }
    }

    /// Ends a completed or cancelled backfill. From now on publishes route directly by the bindings.
    pub(crate) fn end_backfill(&mut self, pair: BackfillId, ctx: &mut Context) {
        if self.topic_and_queue(pair).is_some_and(|(topic, queue)| topic.end_backfill(queue, ctx)) {
            self.schedule(TimerTask::Backfill(pair.0, pair.1));
        }
    }

    /// Both ends of a binding or backfill, for a change.
    pub(super) fn topic_and_queue(&mut self, (topic, queue): BackfillId) -> Option<(&mut Topic, &mut Queue)> {
        self.topics.get_mut(&topic).zip(self.queues.get_mut(&queue))
    }

    fn next_backfill_step(&self, (topic, queue): BackfillId) -> Option<BackfillStep> {
        self.topics.get(&topic)?.next_backfill_step(self.queues.get(&queue)?)
    }

    /// Routes the retained messages among `offsets`, one block at a time within the budget, and returns the offset
    /// reached. If `options` is `None`, stops at the first block whose message options matter.
    fn route_retained(
        &mut self,
        pair: BackfillId,
        offsets: Range<u64>,
        options: Option<&MessageOptions>,
        ctx: &mut Context,
    ) -> u64 {
        let mut offset = offsets.start;

        while offset < offsets.end {
            let Some((topic, queue)) = self.topic_and_queue(pair).expected() else { break };

            match topic.route_retained(queue, offset..offsets.end, options, ctx) {
                BackfillProgress::Stopped(reached) => return reached,
                BackfillProgress::Skipped(next) => offset = next,
                BackfillProgress::Routed(run) => {
                    offset = run.offset + run.count;
                    if let Some((queue, mut tables)) = self.queue_with_tables(pair.1) {
                        queue.remove_rerouted_dead_letters((run.topic, run.offset, offset), &mut tables, ctx);
                    }
                    self.skip_other_copies(pair, &(run.offset..offset), ctx);
                }
            }
        }
        offsets.end
    }

    /// Tells a queue's other backfills to skip the messages that this backfill has just routed.
    fn skip_other_copies(&mut self, (topic, queue): BackfillId, routed: &Range<u64>, ctx: &mut Context) {
        let Some(topic) = self.topics.get_mut(&topic) else { return };

        for (other, offsets) in topic.pass_copies(queue, routed) {
            if let Some(other) = self.topics.get_mut(&other) {
                other.skip_copies(queue, offsets, ctx);
            }
        }
    }
}
