//! Finishing messages: the single path by which messages leave a queue permanently, whether they were acked,
//! expired, dead-lettered, dropped or purged.
//!
//! Each topic block counts its unsettled messages. *Releasing* messages lowers that count, so that the block
//! can be removed.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::{FinishedRun, Outcome};
use crate::message::options::Label;
use crate::shard::MoveState;

use crate::shard::{Lease, Queue, ReadyRun, Shard};
use quorate_types::{ConsumerId, QueueId, TopicId};

/// Consecutive messages that were removed from a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemovedRun {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    /// Number of delivery attempts.
    pub(crate) attempts: u32,
    /// The consumer that held the messages, if they were leased.
    pub(crate) consumer: Option<ConsumerId>,
    pub(crate) label: Label,
}

impl RemovedRun {
    /// The messages as a ready run without a TTL.
    pub(crate) fn to_ready(self) -> ReadyRun {
        let Self { topic, offset, count, attempts, label, .. } = self;
        ReadyRun { topic, offset, count, attempts, label: label.without_expiry() }
    }
}

impl From<&ReadyRun> for RemovedRun {
    fn from(run: &ReadyRun) -> Self {
        let ReadyRun { topic, offset, count, attempts, label } = *run;
        Self { topic, offset, count, attempts, consumer: None, label }
    }
}

impl From<&Lease> for RemovedRun {
    fn from(lease: &Lease) -> Self {
        let Lease { topic, offset, count, attempt, consumer, label, .. } = *lease;
        Self { topic, offset, count, attempts: attempt, consumer: Some(consumer), label }
    }
}

impl Shard {
    /// Finishes messages that were removed from the queue: updates the counter for `outcome`, releases their blocks and
    /// records a [`FinishedRun`] event. A seek turns redriven messages into dead letters again, because its replay may
    /// not reach them.
    pub(crate) fn finish_messages(
        &mut self,
        id: QueueId,
        removed: impl Into<RemovedRun>,
        outcome: Outcome,
        ctx: &mut Context,
    ) {
        self.finish_messages_within(id, removed.into(), outcome, u32::MAX, ctx);
    }

    /// Like [`Self::finish_messages`], but stops after `blocks_max` blocks. Returns the number of messages finished and
    /// of blocks visited.
    pub(crate) fn finish_messages_within(
        &mut self,
        id: QueueId,
        removed: RemovedRun,
        outcome: Outcome,
        blocks_max: u32,
        ctx: &mut Context,
    ) -> (u64, u32) {
        let is_seeking = |s: &Queue| s.leases_revoked && !s.deleting && s.retains_dead_letters();
        if let Some(reason) = removed.label.redriven
            && outcome == Outcome::Purged
            && self.queues.get(&id).is_some_and(is_seeking)
        {
            self.retain_dead_letters(id, &removed, reason.into(), MoveState::Kept, ctx);
            return (removed.count, 1);
        }

        self.release_messages((id, removed), outcome, blocks_max, ctx)
    }

    /// Like [`Self::finish_messages_within`], but never makes the messages dead letters again.
    pub(crate) fn release_messages(
        &mut self,
        (id, removed): (QueueId, RemovedRun),
        outcome: Outcome,
        blocks_max: u32,
        ctx: &mut Context,
    ) -> (u64, u32) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return (0, 0) };
        let RemovedRun { topic, offset, count, attempts, consumer, .. } = removed;
        let state = self.topics.get_mut(&topic);
        let (count, blocks) = state.map_or((count, 0), |state| state.release(offset, count, blocks_max, ctx));
        let counters = &mut queue.counters;
        match outcome {
            Outcome::Acked => counters.acked += count,
            Outcome::Expired => counters.expired += count,
            Outcome::DeadLettered { .. } => counters.dead_lettered += count,
            Outcome::Dropped { .. } => counters.dropped += count,
            Outcome::Purged => counters.purged += count,
            Outcome::Redriven { .. } => debug_assert!(false, "redriven messages keep their blocks"),
        }
        if count > 0 {
            let (queue, at) = (id, ctx.now);
            let run = FinishedRun { queue, topic, offset, count, outcome, attempts, consumer, at };
            ctx.record_finished(run);
        }
        (count, blocks)
    }
}
