//! Estimates the steps of the grants and deletions that an operation causes in one queue.

use super::Queue;
use super::delivery::consumer::Consumer;
use super::tables::Consumers;
use crate::context::STEPS_PER_LEASE;
use crate::op::ConsumerIdentity;
use quorate_types::{ConsumerId, Limits};

impl Queue {
    /// The steps of granting ready messages to one consumer. Each lease takes a ready run or a part of it, and needs credit.
    pub(crate) fn steps_of_grants(&self, credit: u32) -> u64 {
        (self.ready.len() as u64).min(credit.into()) * STEPS_PER_LEASE
    }

    /// The steps of granting messages to a new consumer. A takeover requeues leases first, which are granted again.
    pub(crate) fn steps_of_attach(
        &self,
        consumers: &Consumers,
        credit: u32,
        identity: Option<ConsumerIdentity>,
    ) -> u64 {
        let former = identity.and_then(|identity| consumers.get(self.identities.get(&identity.token)?));
        let takeover = former.map_or(0, |former| 2 * former.steps_of_requeue());

        takeover + self.steps_of_grants(credit)
    }

    /// The steps of granting ready messages to all consumers when a pause ends.
    pub(crate) fn steps_of_resuming(&self, limits: &Limits) -> u64 {
        // Each new lease takes the rest of a ready run or completes a consumer's share, and needs credit.
        let consumers = self.consumers.len() as u64;
        let leases = (self.ready.len() as u64 + consumers).min(consumers * u64::from(limits.credit_max));

        leases * STEPS_PER_LEASE
    }

    /// The steps of a new connection to the queue's MQTT session. The former connection ends, and the session is either
    /// deleted or leased to the new one.
    pub(crate) fn steps_of_reconnecting(&self, credit: u32) -> u64 {
        let leases = 2 * self.leases.len() as u64 * STEPS_PER_LEASE;

        leases + self.deletion_steps().max(self.steps_of_grants(credit))
    }

    /// The steps of deleting the queue, if the consumer's departure causes that.
    pub(crate) fn steps_of_leaving(&self, id: ConsumerId) -> u64 {
        let is_last = self.consumers.len() == 1 && self.consumers.contains(&id);

        if is_last && self.config.lifetime.delete_when_unused { self.deletion_steps() } else { 0 }
    }
}

impl Consumer {
    /// The steps of requeuing all its leases.
    pub(crate) fn steps_of_requeue(&self) -> u64 {
        self.lease_starts.len() as u64 * STEPS_PER_LEASE
    }
}
