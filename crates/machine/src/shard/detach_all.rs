//! Detaching all consumers from a shard, because a backup contains no consumers.

use super::{Context, LeasePart, Shard};

impl Shard {
    /// Removes all consumers and makes their leased messages ready. Each message keeps its attempt count, even if that
    /// was its last attempt. Does not grant, dead-letter or schedule anything.
    pub(crate) fn detach_all_consumers(&mut self, ctx: &mut Context<'_>) {
        for subscription in self.subscriptions.values_mut() {
            subscription.last_served = None;
            while let Some(&position) = subscription.leases.keys().next()
                && let Some(LeasePart { lease, .. }) = subscription.take_lease(position, ctx)
            {
                subscription.counters.redelivered += lease.count;
                subscription.put_ready(position, lease.to_ready(lease.attempt), ctx);
            }
        }
        self.consumers.clear();
        self.ending_sessions.clear();
    }
}
