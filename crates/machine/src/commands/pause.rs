//! Pauses and resumes subscriptions.
//!
//! A pause only stops new leases. Routing, settlements, timeouts and backlog limits work as before.

use crate::op::applied::{Answer, Reply};
use crate::shard::{Context, Pause, Shard};
use quorate_types::{SubscriptionName, UserName};

impl Shard {
    /// Pauses a subscription. A subscription that is already paused keeps the user and the time of its first pause.
    pub(crate) fn pause(
        &mut self,
        name: &SubscriptionName,
        user: Option<&UserName>,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.subscription_id(name)?;
        if let Some(subscription) = self.subscriptions.get_mut(&id).filter(|s| s.pause.is_none()) {
            subscription.pause = Some(Pause { user: user.cloned(), at: ctx.now });
            ctx.touch_subscription(id);
        }
        Ok(Answer::Done)
    }

    /// Resumes a subscription. Its ready messages are granted at the end of this log entry, and in later ticks if
    /// they exceed the entry's grant budget.
    pub(crate) fn resume(&mut self, name: &SubscriptionName, ctx: &mut Context) -> Reply {
        let id = self.subscription_id(name)?;
        if self.subscriptions.get_mut(&id).and_then(|s| s.pause.take()).is_some() {
            ctx.touch_subscription(id);
        }
        Ok(Answer::Done)
    }
}
