//! Backlog limits: evicts the oldest messages from queues that have too many unsettled messages or bytes. A
//! queue that rejects publishes instead is handled in `routing/admission.rs`.
//!
//! Eviction runs after each operation, so its result does not depend on how the operations
//! were batched into entries. One large publish can displace millions of small blocks from many queues, so eviction has
//! a budget of its own, and ticks continue where it ran out.
//!
//! The messages that *count* towards the limit are all unsettled ones, or only the waiting ones.

use super::packed_runs::BYTES;
use super::search::{PENDING_RUNS_MAX, clip};
use crate::PendingRun;
use crate::context::Context;
use crate::message::options::Label;
use crate::message::provenance::DeathReason;
use crate::vhost::Removed;
use crate::vhost::sets::wrapping_after;
use crate::vhost::{Queue, QueuedRun, ReadyRun, VhostState};
use quorate_topology::QueueType;
use quorate_types::{QueueId, QueueName, simulation};

/// Due delayed messages enter a full queue. Once it is this many messages over its limit, the topics that lead to it refuse new
/// delays, so that the limit still reaches the publishers.
const OVERSHOOT_MAX: u64 = 100_000;

/// The size of a backlog is estimated at this many of its positions.
const SAMPLES_MAX: u64 = 7;

/// Messages whose sizes the leader must read and propose in [`crate::VhostOp::Measure`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmeasured {
    /// The queue, which has a limit in bytes.
    pub queue: QueueId,
    /// The messages. Their numbers are their positions. Even an empty list needs a proposal.
    pub runs: Vec<PendingRun>,
}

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
    pub(crate) fn track_overshoot(&mut self) {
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
        let excluded = if self.config.backlog.excludes_leased { self.counters.leased } else { 0 };
        let withheld = if self.only_withholds() { self.counters.ready } else { 0 };
        [self.exempt_from_limit().0, self.unscreened().map_or(0, |new| new.messages)]
            .into_iter()
            .fold(self.backlog() - excluded - withheld, u64::saturating_sub)
    }

    /// Size of the messages that count towards the limit, if it limits bytes.
    pub(crate) fn counted_bytes(&self) -> u64 {
        let excluded = if self.config.backlog.excludes_leased { self.leased_bytes } else { 0 };
        let withheld = if self.only_withholds() { self.ready.total(BYTES) } else { 0 };
        [excluded, withheld, self.exempt_from_limit().1, self.unscreened().map_or(0, |new| new.bytes)]
            .into_iter()
            .fold(self.backlog_bytes(), u64::saturating_sub)
    }

    /// Whether this is a session whose client waits for messages, and may read none of the ready ones. Those must not make it
    /// refuse new messages.
    fn only_withholds(&self) -> bool {
        self.withheld_below() > 0
            && self.config.backlog.rejects_publishes()
            && !self.consumers.is_empty()
            && self.front().is_none()
    }

    /// Size of the payloads of the unsettled messages that were measured.
    pub(crate) fn backlog_bytes(&self) -> u64 {
        self.ready.total(BYTES).saturating_add(self.delayed.total(BYTES)).saturating_add(self.leased_bytes)
    }

    /// The run that is evicted next, with its position. RabbitMQ evicts the message that it would deliver next.
    fn next_to_evict(&self) -> Option<(u64, QueuedRun)> {
        if self.mqtt.is_some() {
            return self
                .unleased_ending_after(self.sent_below())
                .find(|(_, queued)| queued.messages().attempts == 0);
        }
        if !self.config.backlog.excludes_leased {
            return self.first_run();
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

    /// Has the leader measure the waiting messages at `position`, if the limit needs their size.
    pub(super) fn request_measurement(&mut self, position: u64, label: Label, ctx: &mut Context) {
        if self.tracks_bytes()
            && label.payload_bytes.is_none()
            && self.unmeasured_from.is_none_or(|from| position < from)
        {
            self.unmeasured_from = Some(position);
            ctx.touch_queue(self.id);
        }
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
        if self.has_deferred_grants && self.config.backlog.excludes_leased {
            return None;
        }

        // An MQTT session may have only messages that it must keep.
        let excess = self.config.backlog.exceeded_by(self.counted_messages(), self.counted_bytes());
        excess.filter(|_| self.mqtt.is_none() || self.next_to_evict().is_some())
    }
}

impl VhostState {
    /// The queue or MQTT session whose messages take the most space. Takes time for each queue.
    pub fn largest_backlog(&self) -> Option<Backlog> {
        let estimates = self
            .live_queues()
            .filter(|queue| queue.backlog() > 0)
            .map(|queue| (self.estimate_backlog_bytes(queue, SAMPLES_MAX), queue));

        let (bytes, queue) = estimates.max_by_key(|(bytes, _)| *bytes)?;
        Some(Backlog { queue: queue.name.clone(), messages: queue.backlog(), bytes })
    }

    /// The stored size of a backlog, from the sizes at `samples` of its positions.
    pub(crate) fn estimate_backlog_bytes(&self, queue: &Queue, samples: u64) -> u64 {
        let first = queue.first_run().map_or(queue.next_position, |(position, _)| position);
        let step = (queue.next_position - first).div_ceil(samples.clamp(1, SAMPLES_MAX)).max(1);
        let positions = (first..queue.next_position).step_by(usize::try_from(step).unwrap_or(usize::MAX));

        let mut bytes = 0;
        let mut count = 0;
        for (_, queued) in positions.filter_map(|position| queue.runs_ending_after(position).next()) {
            bytes += self.stored_bytes(&queued.messages());
            count += queued.messages().count;
        }
        (bytes / count.max(1)).saturating_mul(queue.backlog())
    }

    /// Removes up to `count` messages from the start of the run at `position`. If they were leased, their consumer gets
    /// its credit back.
    pub(crate) fn take_first(
        &mut self,
        (id, position): (QueueId, u64),
        count: u64,
        ctx: &mut Context,
    ) -> Option<Removed<'static>> {
        let queue = self.queues.get_mut(&id)?;
        ctx.touch_queue(id);
        if let Some(run) = queue.take_from_run(position, (0, count), ctx) {
            return Some(Removed::Unleased(position, run));
        }
        let last = position.saturating_add(count - 1);
        let part = queue.take_lease_part(position, (position, last), ctx)?;
        self.restore_credit(id, &part, ctx);

        Some(Removed::Leased(position, part.lease))
    }

    /// Whether the leader has messages to measure.
    pub fn has_unmeasured(&self) -> bool {
        !self.with_unmeasured.is_empty()
    }

    /// The unmeasured messages among the next `messages_max` of one queue. Starts with the first queue after `after`
    /// and wraps around, so that none starves.
    pub fn unmeasured(&self, after: Option<QueueId>, messages_max: u64) -> Option<Unmeasured> {
        let queue = wrapping_after(&self.with_unmeasured, after).next()?;
        let state = self.queues.get(&queue)?;
        let from = state.unmeasured_from?;

        let mut runs = Vec::new();
        let mut messages_left = messages_max;
        for (number, queued) in state.unleased_ending_after(from).map(|run| clip(run, from)) {
            let ReadyRun { topic, offset, count, label, .. } = queued.messages();
            let count = count.min(messages_left);
            if count == 0 {
                break;
            }

            if label.payload_bytes.is_none() {
                runs.push(PendingRun { number, topic, offset, count, death: None });
            }
            messages_left -= count;
        }
        Some(Unmeasured { queue, runs })
    }

    /// Evicts the oldest messages until the backlog is within its limit, or the entry's eviction budget is exhausted.
    pub(crate) fn enforce_backlog_limit(&mut self, id: QueueId, ctx: &mut Context) {
        while let Some(queue) = self.queues.get_mut(&id) {
            let Some((excess_messages, excess_bytes)) = queue.excess() else { return };
            if simulation::bug_enabled("a full backlog does not evict") || !ctx.eviction_budget.spend() {
                return;
            }

            let Some((position, oldest)) = queue.next_to_evict() else { return };
            let ReadyRun { topic, offset, count, label, .. } = oldest.messages();
            let block = self.topics.get(&topic).and_then(|topic| topic.block_at(offset));
            let Some((first, block)) = block else { return };

            let skipped = offset - first;
            let excess_count = excess_messages.max(messages_for_bytes(label.bytes_of(1), excess_bytes));
            let mut count = count.min(u64::from(block.count) - skipped).min(excess_count);

            // Messages that a purge covers count as purged, so stop at the end of the purge.
            let purged_count = queue.purge_end(oldest.is_leased()).saturating_sub(position);
            if purged_count > 0 {
                count = count.min(purged_count);
            }

            let count = queue.take_turns(position, count, ctx);
            let is_kept = queue.makes_dead_letter(DeathReason::BacklogFull);
            let Some(removed) = self.take_first((id, position), count, ctx) else { return };
            if oldest.is_leased() {
                simulation::reached("leased message evicted");
            }

            if purged_count > 0 {
                self.purge_run(id, removed, ctx);
            } else {
                simulation::reached(if is_kept {
                    "oldest message dead-lettered"
                } else {
                    "oldest message dropped"
                });
                self.dead_letter_or_drop(id, removed, DeathReason::BacklogFull.into(), ctx);
            }
        }
    }
}

/// How many messages with `size` bytes each are needed to reach `bytes`.
pub(crate) fn messages_for_bytes(size: u64, bytes: u64) -> u64 {
    if size == 0 { bytes.saturating_mul(u64::MAX) } else { bytes.div_ceil(size) }
}
