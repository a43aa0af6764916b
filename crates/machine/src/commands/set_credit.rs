//! Replaces a consumer's credit: the most unsettled messages that it may hold.

use super::check_credit;
use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::shard::{Context, Shard};
use quorate_types::ConsumerId;

impl Shard {
    /// Lowering the credit below the number of messages that the consumer holds revokes no leases. The consumer
    /// receives no more messages until it has settled enough.
    pub(crate) fn set_credit(&mut self, id: ConsumerId, credit: u32, ctx: &mut Context<'_>) -> Reply {
        if credit > 0 {
            check_credit(credit, ctx.limits.credit_max)?;
        }
        let consumer = self.consumers.get_mut(&id).ok_or(OpError::ConsumerNotFound(id))?;
        consumer.credit = credit;
        ctx.touch(consumer.row_key());
        if let Some(subscription) = self.subscriptions.get_mut(&consumer.subscription) {
            if consumer.available_credit() > 0 {
                subscription.with_credit.insert(consumer);
            } else {
                subscription.with_credit.remove(consumer);
            }
            ctx.touch_subscription(subscription.id);
        }
        Ok(Answer::Done)
    }
}
