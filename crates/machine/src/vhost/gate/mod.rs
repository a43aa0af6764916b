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
use crate::message::event::{Attempt, EventKind, MessageRef};
use crate::message::provenance::DeathReason;
use crate::vhost::{Admission, Block, DeadRun, Lease, Loss, MoveState, Queue, ReadyRun, Topic, VhostState};
use quorate_types::{Millis, QueueId, simulation};
use rules::Holder;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A topic remembers this many different keys. One mistake rarely has more.
const UNROUTED_KEYS_MAX: usize = 5;

/// A routing key for which a topic has dropped a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnroutedKey {
    /// The key.
    pub routing_key: String,
    /// The log time of its last message.
    pub at: Millis,
}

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

    pub(crate) fn attempt(&self) -> Attempt {
        let consumer = if let Self::Leased(_, lease) = self { Some(lease.consumer) } else { None };

        Attempt { number: self.messages().attempts, consumer }
    }

    /// The cause with which the messages end if they fail for this reason, and do not become dead letters.
    pub(crate) fn cause_of(&self, reason: DeathReason) -> Cause {
        match reason {
            DeathReason::Expired => Cause::Expired,
            DeathReason::Rejected => Cause::Rejected,
            DeathReason::MaxAttempts => Cause::DeliveryLimit,
            DeathReason::BacklogFull if matches!(self, Self::Arriving(..)) => Cause::Refused,
            DeathReason::BacklogFull => Cause::OverLimit,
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

impl VhostState {
    /// Ends a queue's copies of some messages.
    pub(crate) fn remove(&mut self, id: QueueId, removed: Removed<'_>, cause: Cause, ctx: &mut Context) {
        let run @ ReadyRun { topic: topic_id, offset, count, .. } = removed.messages();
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

        if !matches!(cause, Cause::Acked | Cause::Moved) {
            queue.record_loss(Loss { cause, is_dead_letter: false, count, last_at: ctx.now }, ctx);
        }

        if matches!(removed, Removed::Arriving(..)) {
            return queue.report(&run, EventKind::Declined(cause), ctx);
        }
        *queue.counter_of(cause, &removed) += count;

        if cause == Cause::Acked || !simulation::bug_enabled("a removal is not reported") {
            queue.report(&run, EventKind::Removed(cause, removed.attempt()), ctx);
        }
    }
}

impl Queue {
    /// Whether the deletion of the queue may begin.
    pub(super) fn may_be_deleted(&self, ctx: &mut Context) -> bool {
        pass(Cause::QueueDeleted, Holder::WholeQueue(self), 0, ctx).is_some()
    }

    fn counter_of(&mut self, cause: Cause, removed: &Removed<'_>) -> &mut u64 {
        let counters = &mut self.counters;

        match cause {
            Cause::Acked => &mut counters.acked,
            Cause::Moved if matches!(removed, Removed::Dead(_)) => &mut counters.dead_lettered,
            Cause::Expired | Cause::Retention => &mut counters.expired,
            _ if cause.is_drop() => &mut counters.dropped,
            _ => &mut counters.purged,
        }
    }
}

impl Topic {
    /// Counts new messages that neither this topic nor any destination stores.
    pub(super) fn drop_unrouted(&mut self, offset: u64, count: u64, routing_key: &str, ctx: &mut Context) {
        if pass(Cause::Unrouted, Holder::Topic(self), count, ctx).is_none() {
            return;
        }
        self.unrouted += count;
        self.report(self.message_at(offset), count, EventKind::Unrouted(routing_key.to_owned()), ctx);

        self.unrouted_keys.retain(|known| known.routing_key != routing_key);
        self.unrouted_keys.truncate(UNROUTED_KEYS_MAX - 1);
        self.unrouted_keys.insert(0, UnroutedKey { routing_key: routing_key.to_owned(), at: ctx.now });
    }

    /// Counts new messages whose IDs this topic knows.
    pub(crate) fn drop_duplicates(&self, first: MessageRef, count: u64, event: EventKind, ctx: &mut Context) {
        pass(Cause::Duplicate, Holder::Topic(self), count, ctx);
        self.report(first, count, event, ctx);
    }

    /// Asks to remove the block at offset `first`, except for the messages that were copied into new blocks, which are listed by offset.
    pub(super) fn end_retention(
        &self,
        first: u64,
        copies: &BTreeMap<u64, Block>,
        ctx: &mut Context,
    ) -> Option<Permit> {
        let block = self.blocks.get(first)?;
        let parts = &Vec::from_iter(copies.values());
        let copied: u32 = parts.iter().map(|part| part.count).sum();

        // Without retention, the topic has only stored the copies of its queues, which have their own causes.
        let has_own_copies = self.has_retention() || self.is_compacted() || block.unsettled == 0;
        let count = if has_own_copies { block.count.saturating_sub(copied) } else { 0 };

        let permit = pass(
            Cause::Retention,
            Holder::Block { topic: self, first, block: &block, parts },
            count.into(),
            ctx,
        )?;

        if count > 0 {
            let starts = copies.iter().map(|(start, part)| start + u64::from(part.count));
            let ends = copies.keys().copied().chain([first + u64::from(block.count)]);

            for (start, end) in [first].into_iter().chain(starts).zip(ends) {
                let kind = EventKind::Removed(Cause::Retention, Attempt::default());
                self.report(self.message_at(start), end.saturating_sub(start), kind, ctx);
            }
        }
        Some(permit)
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
