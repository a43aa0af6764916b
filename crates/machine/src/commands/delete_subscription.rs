//! Deletes a subscription; its consumers are closed.

use crate::op::applied::{Answer, Effect, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::{Context, Shard};
use quorate_types::SubscriptionName;

impl Shard {
    /// The name is freed and the consumers are closed immediately. The messages are removed within the work budget of
    /// this log entry and of later ticks.
    pub(crate) fn delete_subscription(&mut self, name: &SubscriptionName, ctx: &mut Context<'_>) -> Reply {
        let id = self.subscription_id(name)?;
        self.subscription_names.remove(name);
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return Ok(Answer::Done) };
        subscription.deleting = true;
        self.first_position = self.first_position.max(subscription.next_position);
        self.backlog_limits.remove(&subscription.config);
        subscription.with_credit.clear();
        subscription.standby_order.clear();
        subscription.identities.clear();
        for mark in std::mem::take(&mut subscription.marks).into_values() {
            ctx.touch(RowKey::Mark(id, mark.number));
        }
        let consumers = std::mem::take(&mut subscription.consumers);
        for topic in subscription.topics.clone() {
            self.unbind_all(topic, id, ctx);
        }
        let refusal = OpError::SubscriptionDeleted(name.clone());
        for consumer in consumers {
            let Some(removed) = self.consumers.remove(&consumer) else { continue };
            ctx.touch(removed.row_key());
            ctx.cancel_deliveries(consumer);
            ctx.effects.push(Effect::CloseConsumer {
                node: removed.node,
                consumer,
                refusal: refusal.clone(),
            });
        }
        self.remove_closed_consumers(id, ctx);
        self.start_purge(id, ctx);
        Ok(Answer::Done)
    }
}
