//! How messages leave a subscription for good: all of them do it here.

use super::{Context, Lease, Ready, Shard, Subscription};
use crate::ended::{Ended, Outcome};
use crate::options::Label;
use quorate_types::{ConsumerId, SubscriptionId, TopicId};

/// Consecutive messages that were taken out of a subscription's queue, and will not come back to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gone {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    /// How often they had been sent.
    pub(crate) attempts: u32,
    /// Who had them.
    pub(crate) consumer: Option<ConsumerId>,
    pub(crate) label: Label,
}

impl Gone {
    /// The `count` messages behind the first `skipped`.
    pub(super) fn part(&self, skipped: u64, count: u64) -> Self {
        Self { offset: self.offset + skipped, count, ..*self }
    }

    /// The messages as they wait, without a time to live.
    pub(super) fn run(&self) -> Ready {
        let Self { topic, offset, count, attempts, label, .. } = *self;
        Ready { topic, offset, count, attempts, label: label.without_expiry() }
    }
}

impl From<&Ready> for Gone {
    fn from(run: &Ready) -> Self {
        let Ready { topic, offset, count, attempts, label } = *run;
        Self { topic, offset, count, attempts, consumer: None, label }
    }
}

impl From<&Lease> for Gone {
    fn from(lease: &Lease) -> Self {
        let Lease { topic, offset, count, attempt, consumer, label, .. } = *lease;
        Self { topic, offset, count, attempts: attempt, consumer: Some(consumer), label }
    }
}

impl Shard {
    /// The messages are counted where they went, let go of their blocks, and are told of.
    pub(crate) fn conclude(
        &mut self,
        id: SubscriptionId,
        gone: impl Into<Gone>,
        outcome: Outcome,
        ctx: &mut Context<'_>,
    ) {
        self.conclude_some(id, gone.into(), outcome, u32::MAX, ctx);
    }

    /// The same for as many of the first messages as lie in `blocks_max` blocks. Answers how many messages, and how many blocks
    /// that were.
    pub(crate) fn conclude_some(
        &mut self,
        id: SubscriptionId,
        gone: Gone,
        outcome: Outcome,
        blocks_max: u32,
        ctx: &mut Context<'_>,
    ) -> (u64, u32) {
        let is_seeking = |s: &Subscription| {
            s.purge_leases && !s.doomed && s.keeps_dead_letters() && !s.topics.contains(&gone.topic)
        };
        if outcome == Outcome::Purged
            && self.subscriptions.get(&id).is_some_and(is_seeking)
            && !self.is_doomed(gone.topic)
        {
            return self.purge_unbound(id, gone, blocks_max, ctx);
        }
        self.leave_backlog((id, gone), outcome, blocks_max, ctx)
    }

    /// A seek takes out messages of a topic that is not bound, so it cannot deliver them again. Messages that had returned from a
    /// dead-letter topic become dead letters of the subscription.
    fn purge_unbound(
        &mut self,
        id: SubscriptionId,
        gone: Gone,
        blocks_max: u32,
        ctx: &mut Context<'_>,
    ) -> (u64, u32) {
        let (mut done, mut blocks) = (0, 0);
        while done < gone.count && blocks < blocks_max {
            let (Some(subscription), Some(topic)) =
                (self.subscriptions.get(&id), self.topics.get(&gone.topic))
            else {
                break;
            };
            let (offset, end) = (gone.offset + done, gone.offset + gone.count);
            let Some((first, block)) = topic.blocks_of(offset, end).next() else { break };
            let part = gone.part(done, end.min(first + u64::from(block.count)) - offset);
            let death = block.origin.as_deref().and_then(|origin| origin.provenance.death());
            match death.filter(|death| death.subscription == subscription.name).map(|death| death.reason) {
                Some(reason) => self.keep_dead(id, &part, reason, ctx),
                None => _ = self.leave_backlog((id, part), Outcome::Purged, u32::MAX, ctx),
            }
            (done, blocks) = (done + part.count, blocks + 1);
        }
        (done, blocks)
    }

    fn leave_backlog(
        &mut self,
        (id, gone): (SubscriptionId, Gone),
        outcome: Outcome,
        blocks_max: u32,
        ctx: &mut Context<'_>,
    ) -> (u64, u32) {
        // A block that nobody needs any more is not there to be weighed afterwards.
        if let Some(subscription) = self.subscriptions.get_mut(&id).filter(|s| s.weighs())
            && let Some(topic) = self.topics.get(&gone.topic)
        {
            let bytes = topic.weigh(gone.offset, gone.count, blocks_max);
            subscription.backlog_bytes = subscription.backlog_bytes.saturating_sub(bytes);
        }
        self.let_go_of((id, gone), outcome, blocks_max, ctx)
    }

    /// The same for messages that do not count in the backlog: dead letters.
    pub(super) fn let_go_of(
        &mut self,
        (id, gone): (SubscriptionId, Gone),
        outcome: Outcome,
        blocks_max: u32,
        ctx: &mut Context<'_>,
    ) -> (u64, u32) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return (0, 0) };
        let Gone { topic, offset, count, attempts, consumer, .. } = gone;
        let (mut done, mut blocks) = (count, 0);
        if let Some(state) = self.topics.get_mut(&topic) {
            (done, blocks) = state.release(offset, count, blocks_max, ctx);
        }
        let ledger = &mut subscription.ledger;
        let place = match outcome {
            Outcome::Acked => &mut ledger.acked,
            Outcome::Expired => &mut ledger.expired,
            Outcome::DeadLettered { .. } => &mut ledger.dead_lettered,
            Outcome::Dropped { .. } => &mut ledger.dropped,
            Outcome::Purged => &mut ledger.purged,
        };
        *place += done;
        if done > 0 {
            let at = ctx.now;
            ctx.ended(Ended {
                subscription: id,
                topic,
                offset,
                count: done,
                outcome,
                attempts,
                consumer,
                at,
            });
        }
        (done, blocks)
    }
}
