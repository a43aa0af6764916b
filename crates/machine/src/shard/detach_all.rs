//! Detaching all consumers from a shard, because a backup contains no consumers.

use super::{Context, Shard, Subscription, to_ready_run};

impl Shard {
    /// Removes all consumers and makes their leased messages ready. Each message keeps its attempt count, even if that
    /// was its last attempt. Does not grant, dead-letter or schedule anything.
    pub(crate) fn detach_all_consumers(&mut self, ctx: &mut Context<'_>) {
        self.subscriptions.values_mut().for_each(|subscription| subscription.requeue_all_leases(ctx));
        self.consumers.clear();
        self.ending_sessions.clear();
    }
}

impl Subscription {
    fn requeue_all_leases(&mut self, ctx: &mut Context<'_>) {
        self.last_served = None;
        for position in self.leases.keys().copied().collect::<Vec<_>>() {
            if let Some(lease) = self.remove_lease(position, ctx) {
                self.counters.redelivered += lease.count;
                self.put_ready(position, to_ready_run(&lease, lease.attempt), ctx);
            }
        }
    }
}
