//! The gate: the only way in which a queue or a topic gives up a message.
//!
//! The caller names a [`Cause`], and [`rules`] checks it against the settings and the current request. A topic frees a payload
//! only for a [`Permit`], which no other module can create.
//!
//! A cause that is not allowed is a bug. It fails every test. In production, the messages stay in their topic, or become
//! [withheld](MoveState::Withheld) dead letters of their queue, and the node continues.

mod rules;
#[cfg(test)]
mod tests;

use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::finished::{FinishedRun, Outcome};
use crate::message::provenance::DeathReason;
use crate::shard::{Admission, Block, DeadRun, Lease, MoveState, Queue, ReadyRun, Shard, Topic};
use quorate_types::{QueueId, simulation};
use rules::Holder;

/// Proves that the gate has allowed a removal.
#[derive(Clone, Copy)]
pub(super) struct Permit(());

/// Consecutive messages that are no longer, or not yet, in the runs of their queue.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Removed<'a> {
    /// A topic has stored them for the queue.
    Arriving(ReadyRun, Admission),
    /// They were ready or delayed, from this position on.
    Unleased(u64, ReadyRun),
    /// They were leased, from this position on.
    Leased(u64, Lease),
    Dead(&'a DeadRun),
}

impl Removed<'_> {
    pub(crate) fn messages(&self) -> ReadyRun {
        match *self {
            Self::Arriving(run, _) | Self::Unleased(_, run) | Self::Dead(&DeadRun { run, .. }) => run,
            Self::Leased(_, lease) => lease.to_ready(lease.attempt),
        }
    }

    fn death_reason(&self, cause: Cause) -> Option<DeathReason> {
        match (self, cause) {
            (Self::Dead(dead), _) => Some(dead.reason),
            (_, Cause::Expired) => Some(DeathReason::Expired),
            (_, Cause::OverLimit) => Some(DeathReason::BacklogFull),
            (_, Cause::Rejected) => Some(DeathReason::Rejected),
            (_, Cause::DeliveryLimit) => Some(DeathReason::MaxAttempts),
            _ => None,
        }
    }
}

impl Shard {
    /// Ends a queue's copies of some messages.
    pub(crate) fn remove(&mut self, id: QueueId, removed: Removed<'_>, cause: Cause, ctx: &mut Context) {
        let ReadyRun { topic: topic_id, offset, count, attempts, .. } = removed.messages();
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };

        // Only a forged row can name a topic that does not exist. Its messages have no payloads to protect.
        if let Some(topic) = self.topics.get_mut(&topic_id) {
            let Some(permit) = pass(cause, Holder::Queue(queue, topic, &removed), count, ctx) else {
                let reason = removed.death_reason(cause).unwrap_or(DeathReason::Rejected);
                return self.retain_dead_letters(id, removed, reason.into(), MoveState::Withheld, ctx);
            };
            topic.release(offset, count, permit, ctx);
        }

        queue.count_missed(cause, &removed, ctx);

        let consumer = match removed {
            Removed::Arriving(..) => return,
            Removed::Leased(_, lease) => Some(lease.consumer),
            Removed::Unleased(..) | Removed::Dead(_) => None,
        };
        let outcome = queue.count_removal(cause, removed.death_reason(cause), count, ctx);
        ctx.record_finished(FinishedRun {
            queue: id,
            topic: topic_id,
            offset,
            count,
            cause,
            outcome,
            attempts,
            consumer,
            at: ctx.now,
        });
    }
}

impl Queue {
    /// Whether the deletion of the queue may begin.
    pub(super) fn may_be_deleted(&self, ctx: &mut Context) -> bool {
        pass(Cause::QueueDeleted, Holder::WholeQueue(self), 0, ctx).is_some()
    }

    fn count_removal(
        &mut self,
        cause: Cause,
        reason: Option<DeathReason>,
        count: u64,
        ctx: &Context,
    ) -> Outcome {
        let counters = &mut self.counters;

        let (counter, outcome) = match (cause, reason) {
            (Cause::Acked, _) => (&mut counters.acked, Outcome::Acked),
            (Cause::Moved, Some(reason)) => (
                &mut counters.dead_lettered,
                Outcome::DeadLettered { reason, topic: ctx.receipt.topic, offset: ctx.receipt.offset },
            ),
            (Cause::Expired | Cause::Retention, _) => (&mut counters.expired, Outcome::Expired),
            (
                Cause::Moved
                | Cause::Purged
                | Cause::Sought
                | Cause::Cancelled
                | Cause::Discarded
                | Cause::QueueDeleted,
                _,
            ) => (&mut counters.purged, Outcome::Purged),
            _ => (&mut counters.dropped, Outcome::Dropped { reason }),
        };

        *counter += count;
        outcome
    }
}

impl Topic {
    /// Counts new messages that neither this topic nor any destination stores.
    pub(super) fn drop_unrouted(&mut self, count: u64, ctx: &mut Context) {
        if pass(Cause::Unrouted, Holder::Topic(self), count, ctx).is_some() {
            self.unrouted += count;
        }
    }

    /// Counts new messages whose IDs this topic knows.
    pub(crate) fn drop_duplicates(&self, count: u64, ctx: &mut Context) {
        pass(Cause::Duplicate, Holder::Topic(self), count, ctx);
    }

    /// Asks to remove the block at offset `first`, except for the messages that were copied into `parts`.
    pub(super) fn end_retention(&self, first: u64, parts: &[&Block], ctx: &mut Context) -> Option<Permit> {
        let block = self.blocks.get(first)?;
        let copied: u32 = parts.iter().map(|part| part.count).sum();

        // Without retention, the topic has only stored the copies of its queues, which have their own causes.
        let has_own_copies = self.has_retention() || self.is_compacted() || block.unsettled == 0;
        let count = if has_own_copies { block.count.saturating_sub(copied) } else { 0 };

        pass(Cause::Retention, Holder::Block { topic: self, first, block: &block, parts }, count.into(), ctx)
    }
}

fn pass(cause: Cause, holder: Holder<'_>, count: u64, ctx: &mut Context) -> Option<Permit> {
    if !rules::allows(cause, holder, ctx) {
        ctx.removals.forbidden += 1;
        ctx.forbidden_cause = Some(cause);
        return None;
    }

    if count > 0 {
        simulation::reached(cause.code());
        ctx.removals.count(cause, count);
    }
    Some(Permit(()))
}
