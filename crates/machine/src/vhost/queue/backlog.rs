//! Backlog limits: evicts the oldest messages from queues that have too many waiting messages or bytes. A
//! queue that rejects publishes instead is handled in `routing/admission.rs`.
//!
//! Eviction runs after each operation, so its result does not depend on how the operations
//! were batched into entries. One large publish can displace millions of small blocks from many queues, so eviction has
//! a budget of its own, and ticks continue where it ran out.
//!
//! Only waiting messages *count* towards the limit, and consumers get their messages before the limit evicts any.

use std::cmp::Reverse;

use super::packed_runs::BYTES;
use super::search::{PENDING_RUNS_MAX, PlacedRun, merge};
use crate::context::Context;
use crate::message::provenance::DeathReason;
use crate::vhost::routing::admission::TTL_MIN;
use crate::vhost::{Consumers, Queue, QueuedRun, ReadyRun, Removed, Tables, Topics};
use quorate_topology::QueueType;
use quorate_types::{Millis, QueueName, simulation};

/// Due delayed messages enter a full queue. Once it is this many messages over its limit, the topics that lead to it refuse new
/// delays, so that the limit still reaches the publishers.
const OVERSHOOT_MAX: u64 = 100_000;

/// The size of a backlog is estimated at this many of its positions.
const SAMPLES_MAX: u64 = 7;

/// The search for the largest backlog considers only this many of the longest queues. An estimate takes some microseconds.
const ESTIMATED_QUEUES_MAX: usize = 10_000;

/// The unsettled messages of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backlog {
    /// The queue, which can be that of an MQTT session.
    pub queue: QueueName,
    /// Number of messages.
    pub messages: u64,
    /// Their stored size, estimated from a sample.
    pub bytes: u64,
}

impl Backlog {
    /// The backlog that takes the most space among these queues.
    pub(crate) fn largest<'a>(queues: impl Iterator<Item = &'a Queue>, topics: &Topics) -> Option<Self> {
        let mut longest =
            Vec::from_iter(queues.map(|queue| (queue.backlog(), queue)).filter(|(length, _)| *length > 0));
        if longest.len() > ESTIMATED_QUEUES_MAX {
            longest.select_nth_unstable_by_key(ESTIMATED_QUEUES_MAX, |(length, _)| Reverse(*length));
            longest.truncate(ESTIMATED_QUEUES_MAX);
        }

        let estimates =
            longest.into_iter().map(|(_, queue)| (queue.estimate_backlog_bytes(SAMPLES_MAX, topics), queue));
        let (bytes, queue) = estimates.max_by_key(|(bytes, _)| *bytes)?;
        Some(Self { queue: queue.name.clone(), messages: queue.backlog(), bytes })
    }
}

impl Queue {
    /// Number of unsettled messages.
    pub(crate) fn backlog(&self) -> u64 {
        self.counters.ready + self.counters.leased + self.counters.delayed
    }

    /// Whether the queue has neither messages nor dead letters.
    pub(crate) fn is_empty(&self) -> bool {
        self.backlog() + self.counters.dead == 0
    }

    /// Whether the queue has reached a limit at which it refuses messages. Its dead letters do not count, or a retry loop could
    /// block itself.
    pub(crate) fn is_full(&self) -> bool {
        let limit = self.config.backlog;

        limit.rejects_publishes()
            && !self.deleting
            && limit
                .exceeded_by(self.counted_messages() + 1, self.counted_bytes().saturating_add(1))
                .is_some()
    }

    /// Whether the queue has taken no message since it became full.
    pub(crate) fn is_barely_full(&self) -> bool {
        let length = self.counted_messages();

        length > 0 && self.full_at_length.is_some_and(|full_at| length <= full_at)
    }

    /// Remembers the length at which the queue became full. Only so can a limit in bytes be exceeded by a number of messages.
    pub(super) fn track_overshoot(&mut self) {
        let length = self.counted_messages();

        self.full_at_length =
            self.is_full().then(|| self.full_at_length.map_or(length, |earlier| earlier.min(length)));
    }

    /// Whether the queue is [`OVERSHOOT_MAX`] messages over its limit.
    pub(crate) fn is_overfull(&self) -> bool {
        let allowed =
            self.full_at_length.map(|length| length.min(self.config.backlog.messages_max.unwrap_or(length)));

        allowed.is_some_and(|allowed| self.counted_messages().saturating_sub(allowed) >= OVERSHOOT_MAX)
    }

    /// Number of messages that count towards the limit.
    pub(crate) fn counted_messages(&self) -> u64 {
        (self.counters.ready + self.counters.delayed).saturating_sub(self.exempt_from_limit().0)
    }

    /// Size of the messages that count towards the limit, if it limits bytes.
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.backlog_bytes().saturating_sub(self.leased_bytes).saturating_sub(self.exempt_from_limit().1)
    }

    /// Size of the payloads of the unsettled messages that were measured.
    pub(super) fn backlog_bytes(&self) -> u64 {
        self.ready.total(BYTES).saturating_add(self.delayed.total(BYTES)).saturating_add(self.leased_bytes)
    }

    /// The run that is evicted next, with its position. RabbitMQ evicts the message that it would deliver next.
    fn next_to_evict(&self) -> Option<(u64, QueuedRun)> {
        if self.mqtt.is_some() {
            let mut waiting = merge(self.parked_runs(), self.unleased_ending_after(self.sent_below()));
            return waiting.find(|(_, queued)| queued.messages().attempts == 0);
        }

        let front = self
            .front()
            .filter(|_| self.config.has_priorities() && self.config.queue_type != QueueType::Standard);
        self.unleased_ending_after(front.unwrap_or(0)).next()
    }

    /// Whether the queue counts backlog bytes.
    pub(crate) fn tracks_bytes(&self) -> bool {
        self.config.backlog.tracks_bytes()
    }

    /// The number of messages and bytes that must be evicted. `None` if the backlog is within its limit, if the
    /// queue rejects publishes instead, or if it is deleted and drops all messages anyway.
    pub(crate) fn excess(&self) -> Option<(u64, u64)> {
        if self.deleting || !self.config.backlog.evicts_oldest() {
            return None;
        }

        // A dead letter takes far more memory than a waiting message, so a large eviction waits for the leader's moves.
        if self.dead_letters.pending.runs >= PENDING_RUNS_MAX
            && self.makes_dead_letter(DeathReason::BacklogFull)
        {
            return None;
        }

        // Messages that a consumer is about to get must not be evicted.
        if self.has_deferred_grants {
            return None;
        }

        // An MQTT session may have only messages that it must keep.
        let excess = self.config.backlog.exceeded_by(self.counted_messages(), self.counted_bytes());
        excess.filter(|_| self.mqtt.is_none() || self.next_to_evict().is_some())
    }

    /// The stored size of the backlog, from the sizes at up to `samples` of its positions.
    pub(crate) fn estimate_backlog_bytes(&self, samples: u64, topics: &Topics) -> u64 {
        let first = self.first_run().map_or(self.next_position, |(position, _)| position);
        let step = (self.next_position - first).div_ceil(samples.clamp(1, SAMPLES_MAX)).max(1);
        let positions = (first..self.next_position).step_by(usize::try_from(step).unwrap_or(usize::MAX));

        let mut bytes = 0;
        let mut count = 0;
        for (_, queued) in positions.filter_map(|position| self.runs_ending_after(position).next()) {
            bytes += queued.messages().stored_bytes(topics);
            count += queued.messages().count;
        }
        (bytes / count.max(1)).saturating_mul(self.backlog())
    }

    /// Removes up to `count` messages from the start of the run at `position`. If they were leased, their consumer gets
    /// its credit back.
    pub(crate) fn take_first(
        &mut self,
        position: u64,
        count: u64,
        consumers: &mut Consumers,
        ctx: &mut Context,
    ) -> Option<Removed<'static>> {
        ctx.touch_queue(self.id);
        if let Some(run) = self.take_from_run(position, (0, count), ctx) {
            return Some(Removed::Unleased(position, run));
        }

        let last = position.saturating_add(count - 1);
        let part = self.take_lease_part(position, (position, last), ctx)?;
        self.restore_credit(&part, consumers, ctx);

        Some(Removed::Leased(position, part.lease))
    }

    /// Lets the earlier messages leave, by a grant or by their expiry, because `arriving` more want to enter. Returns whether any has left.
    pub(crate) fn make_room(&mut self, arriving: u64, tables: &mut Tables<'_>, ctx: &mut Context) -> bool {
        let before = self.counted_messages();

        ctx.touch_queue(self.id);
        self.update(tables, ctx);
        if self.config.backlog.rejects_publishes() && self.counted_messages() >= before {
            self.grant_burst(arriving, tables, ctx);
        }
        if !ctx.grant_budget.is_exhausted() {
            self.expire_messages(ctx.now.after(TTL_MIN), tables, ctx);
        }
        self.counted_messages() < before
    }

    /// Adds messages beyond the limit, which then evicts others.
    pub(crate) fn overfill(
        &mut self,
        run: ReadyRun,
        due: Millis,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        self.enqueue(run, due, ctx);
        self.update(tables, ctx);
    }

    /// Evicts the oldest messages until the backlog is within its limit, or the entry's eviction budget is exhausted.
    pub(crate) fn enforce_backlog_limit(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        while let Some(excess) = self.excess() {
            if simulation::bug_enabled("a full backlog does not evict") || !ctx.eviction_budget.spend() {
                return;
            }

            let Some(oldest) = self.next_to_evict() else { return };
            if !self.evict(oldest, excess, tables, ctx) {
                return;
            }
        }
    }

    /// Evicts the first messages of a run, up to an [excess](Self::excess). Returns whether it has removed any.
    pub(super) fn evict(
        &mut self,
        (position, oldest): PlacedRun,
        (excess_messages, excess_bytes): (u64, u64),
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> bool {
        let ReadyRun { topic, offset, count, label, .. } = oldest.messages();
        let block = tables.topics.get(&topic).and_then(|topic| topic.block_at(offset));
        let Some((first, block)) = block else { return false };

        let skipped = offset - first;
        let excess_count = excess_messages.max(messages_for_bytes(label.bytes_of(1), excess_bytes));
        let mut count = count.min(u64::from(block.count) - skipped).min(excess_count);

        // Messages that a purge covers count as purged, so stop at the end of the purge.
        let purged_count = self.purge_end(false).saturating_sub(position);
        if purged_count > 0 {
            count = count.min(purged_count);
        }

        let count = self.take_turns(position, count, ctx);
        let is_kept = self.makes_dead_letter(DeathReason::BacklogFull);
        let Some(removed) = self.take_first(position, count, tables.consumers, ctx) else { return false };

        if purged_count > 0 {
            self.purge_run(removed, tables, ctx);
        } else {
            simulation::reached(if is_kept {
                "oldest message dead-lettered"
            } else {
                "oldest message dropped"
            });
            self.dead_letter_or_drop(removed, DeathReason::BacklogFull.into(), tables, ctx);
        }
        true
    }
}

/// How many messages with `size` bytes each are needed to reach `bytes`.
pub(crate) fn messages_for_bytes(size: u64, bytes: u64) -> u64 {
    if size == 0 { bytes.saturating_mul(u64::MAX) } else { bytes.div_ceil(size) }
}
