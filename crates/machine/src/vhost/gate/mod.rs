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
use crate::message::cause::Cause;
use crate::message::event::{Attempt, EventKind, MessageRef};
use crate::message::provenance::DeathReason;
use crate::vhost::{Admission, Block, DeadRun, Lease, MoveState, Queue, ReadyRun, Tables, Topic};
use quorate_types::simulation;
use rules::Holder;
use std::collections::BTreeMap;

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

        Attempt { number: self.messages().attempts, consumer, is_auto_acked: false }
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

impl Queue {
    /// Ends the queue's copies of some messages.
    pub(crate) fn remove(
        &mut self,
        removed: Removed<'_>,
        cause: Cause,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let ReadyRun { topic, offset, count, .. } = removed.messages();

        // Only a forged row can name a topic that does not exist. Its messages have no payloads to protect.
        if let Some(topic) = tables.topics.get_mut(&topic) {
            let Some(permit) = pass(cause, Holder::Queue(self, topic, &removed), count, ctx) else {
                let reason = removed.death_reason(cause).unwrap_or(DeathReason::Rejected);
                return self.retain_dead_letters(removed, reason.into(), MoveState::Withheld, tables, ctx);
            };
            topic.release(offset, count, permit, ctx);
        }

        self.record_removal(&removed, cause, Permit(()), ctx);
    }

    /// Whether the deletion of the queue may begin.
    pub(super) fn may_be_deleted(&self, ctx: &mut Context) -> bool {
        pass(Cause::QueueDeleted, Holder::WholeQueue(self), 0, ctx).is_some()
    }
}

impl Topic {
    /// Counts new messages that neither this topic nor any destination stores.
    pub(super) fn drop_unrouted(&mut self, offset: u64, count: u64, routing_key: &str, ctx: &mut Context) {
        if pass(Cause::Unrouted, Holder::Topic(self), count, ctx).is_none() {
            return;
        }
        self.record_unrouted(count, routing_key, ctx.now);
        self.report(self.message_at(offset), count, EventKind::Unrouted(routing_key.to_owned()), ctx);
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
        let (_, block) = self.block_at(first).filter(|(start, _)| *start == first)?;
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
