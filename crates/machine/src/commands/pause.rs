//! Pauses and resumes subscriptions.
//!
//! A pause only stops new leases. Routing, settlements, timeouts and backlog limits work as before.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::shard::{Pause, Shard};
use quorate_types::{SubscriptionName, UserName};

impl Shard {
    /// Pauses or resumes a subscription.
    ///
    /// A subscription that is already paused keeps the user and the time of its first pause. After a resume, the ready
    /// messages are granted at the end of this log entry, and in later ticks if they exceed the entry's grant budget.
    pub(crate) fn set_paused(
        &mut self,
        name: &SubscriptionName,
        paused: bool,
        user: Option<&UserName>,
        ctx: &mut Context,
    ) -> Reply {
        let id = self.subscription_id(name)?;

        if let Some(subscription) = self.subscriptions.get_mut(&id)
            && subscription.pause.is_some() != paused
        {
            subscription.pause = paused.then(|| Pause { user: user.cloned(), at: ctx.now });
            ctx.touch_subscription(id);
        }
        Ok(Answer::Done)
    }
}
