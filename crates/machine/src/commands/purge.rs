//! Removes the ready and delayed messages of a subscription. Leased messages stay with their consumers.

use crate::op::applied::{Answer, Reply};
use crate::shard::{Context, Shard};
use quorate_types::SubscriptionName;

impl Shard {
    /// The subscription grants no leases until the purge is complete. A leased message that is requeued before then is
    /// purged too.
    pub(crate) fn purge(&mut self, name: &SubscriptionName, ctx: &mut Context<'_>) -> Reply {
        let id = self.subscription_id(name)?;
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return Ok(Answer::Done) };
        let messages = subscription.counters.ready + subscription.counters.delayed;
        if messages > 0 {
            subscription.purge_below = subscription.next_position;
            self.start_purge(id, ctx);
        }
        Ok(Answer::Purged { messages })
    }
}
