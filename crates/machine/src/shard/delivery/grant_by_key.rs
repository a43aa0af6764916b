//! Granting (leasing messages to consumers) in key-shared subscriptions. While a consumer holds a message, all other
//! messages with the same key go only to that consumer. Messages are granted in *runs*: consecutive messages with the
//! same key.

use super::grant::lease_run;
use crate::shard::{Context, Shard, Subscription};
use quorate_types::{ConsumerId, SubscriptionId};

impl Shard {
    /// Leases ready messages to the consumers that have credit and are eligible for them. Higher priorities are served
    /// first; consumers with equal priority take turns, one run at a time.
    pub(crate) fn grant_by_key(&mut self, id: SubscriptionId, ctx: &mut Context) {
        while let Some(subscription) = self.subscriptions.get(&id) {
            let ready_before = subscription.counters.ready;
            for mut same_priority in subscription.with_credit.priority_groups(subscription.last_served) {
                while !same_priority.is_empty() {
                    let consumer_count = same_priority.len() as u64;
                    same_priority
                        .retain(|consumer| self.grant_run_by_key(id, *consumer, consumer_count, ctx));
                }
            }
            // Busy consumers stop at a message that must be delivered alone. They continue once an idle consumer has taken it.
            let may_continue =
                |s: &Subscription| s.config.max_attempts.is_some() && s.counters.ready < ready_before;
            if !self.subscriptions.get(&id).is_some_and(may_continue) {
                return;
            }
        }
    }

    /// Grants a consumer one run, limited by its credit. A run without a key is divided among `consumer_count`
    /// consumers. Returns whether the consumer may be granted more.
    fn grant_run_by_key(
        &mut self,
        id: SubscriptionId,
        consumer_id: ConsumerId,
        consumer_count: u64,
        ctx: &mut Context,
    ) -> bool {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return false };
        let Some(position) = subscription.indexes.keys.next_grantable(consumer_id) else { return false };
        let Some(run) = subscription.ready.get(&position).copied() else { return false };
        let Some(consumer) = self.consumers.get_mut(&consumer_id) else { return false };

        let max = if subscription.must_isolate(position) {
            u64::from(consumer.outstanding == 0)
        } else if run.label.key.is_some() {
            consumer.available_credit()
        } else {
            run.count.div_ceil(consumer_count).min(consumer.available_credit())
        };

        max > 0
            && lease_run(subscription, consumer, position, max, ctx) > 0
            && consumer.available_credit() > 0
    }

    /// Whether a consumer with credit could be granted a message now.
    pub(crate) fn can_grant_by_key(&self, subscription: &Subscription) -> bool {
        subscription.with_credit.priority_groups(None).into_iter().flatten().any(|consumer| {
            let position = subscription.indexes.keys.next_grantable(consumer);
            position.is_some_and(|next| !subscription.must_isolate(next) || self.is_idle(consumer))
        })
    }
}
