//! Grants where keys stick to consumers: to each what it may have, whoever else could have it.

use super::grant::lease;
use super::{Context, Shard, Subscription};
use quorate_types::{ConsumerId, SubscriptionId};

impl Shard {
    /// Leases what is ready to whoever has credit and may have it. Those of the highest priority come first; equal ones take
    /// turns, a run at a time.
    pub(super) fn grant_by_key(&mut self, id: SubscriptionId, ctx: &mut Context<'_>) {
        while let Some(subscription) = self.subscriptions.get(&id) {
            let ready_before = subscription.ledger.ready;
            for mut equals in subscription.free.levels(subscription.served) {
                while !equals.is_empty() {
                    let share = equals.len() as u64;
                    equals.retain(|consumer| self.grant_one(id, *consumer, share, ctx));
                }
            }
            // Busy consumers stop at a message that must be delivered alone. They continue once an idle consumer has taken it.
            let may_continue =
                |s: &Subscription| s.config.max_attempts.is_some() && s.ledger.ready < ready_before;
            if !self.subscriptions.get(&id).is_some_and(may_continue) {
                return;
            }
        }
    }

    /// A run, or what the consumer's credit allows of it; of messages without a key its share. Answers whether it may
    /// have more.
    fn grant_one(&mut self, id: SubscriptionId, next: ConsumerId, share: u64, ctx: &mut Context<'_>) -> bool {
        loop {
            let Some(subscription) = self.subscriptions.get_mut(&id) else { return false };
            let Some(position) = subscription.keys.next(next) else { return false };
            let Some(run) = subscription.ready.get(&position).copied() else { return false };
            if self.doomed.contains(&run.topic) {
                if !self.purge_ready(id, position, run.count, ctx) {
                    return false;
                }
                continue;
            }
            let Some(consumer) = self.consumers.get_mut(&next) else { return false };
            let max = if subscription.must_isolate(position) {
                u64::from(consumer.outstanding == 0)
            } else if run.label.key.is_some() {
                consumer.free()
            } else {
                run.count.div_ceil(share).min(consumer.free())
            };
            return max > 0 && lease(subscription, consumer, (position, max), ctx) > 0 && consumer.free() > 0;
        }
    }

    /// Whether a consumer with credit could be granted a message now.
    pub(super) fn can_grant_by_key(&self, subscription: &Subscription) -> bool {
        subscription.free.levels(None).into_iter().flatten().any(|consumer| {
            let next = subscription.keys.next(consumer);
            next.is_some_and(|next| !subscription.must_isolate(next) || self.is_idle(consumer))
        })
    }
}
