//! The deletion of queues in the model: on request, and at the end of their lifetime.

use crate::model::queue::MessageState;
use crate::model::vhost::Model;
use quorate_machine::{Answer, DeleteConditions};
use quorate_topology::Lifetime;
use quorate_types::{Reason, SessionId};

impl Model {
    pub(crate) fn delete_queue(
        &mut self,
        name: &str,
        conditions: DeleteConditions,
    ) -> Result<Answer, Reason> {
        let queue = self.queue_mut(name)?;
        let states = queue.messages.iter().map(|message| message.state);
        let waiting =
            states.filter(|state| matches!(state, MessageState::Ready { .. } | MessageState::Delayed { .. }));
        let messages = waiting.count() as u64;

        if conditions.owner.is_some_and(|owner| queue.config.lifetime.owner != Some(owner)) {
            return Err(Reason::WrongOwner);
        }
        let has_kept =
            queue.messages.iter().any(|message| message.state.is_dead() && !message.state.is_pending());
        if conditions.if_empty && (messages > 0 || has_kept) {
            return Err(Reason::QueueNotEmpty);
        }
        if conditions.if_unused && self.active_consumers(name).next().is_some() {
            return Err(Reason::QueueInUse);
        }

        self.remove_queue(name);
        Ok(Answer::Purged { messages })
    }

    /// Checks the lifetime of a queue that is being created.
    pub(crate) fn check_lifetime(&self, lifetime: Lifetime) -> Result<(), Reason> {
        if lifetime.owner.is_some_and(|owner| !self.replies.contains_key(&owner.session)) {
            return Err(Reason::OwnerNotFound);
        }
        if lifetime.expires_after.is_some_and(|time| time.is_zero()) {
            return Err(Reason::InvalidArgument);
        }
        Ok(())
    }

    pub(crate) fn renew(&mut self, name: &str) -> Result<(), Reason> {
        self.queue_mut(name)?.last_used = self.now;
        Ok(())
    }

    /// Sets the time of the next entry. If the virtual host has missed a tick, the time since that tick is an outage.
    pub(crate) fn advance_to(&mut self, now: u64) {
        let tick_at =
            self.time_to_next_expiry().map(|remaining| self.now + (remaining / 10).max(250).min(remaining));
        let outage = now.saturating_sub(tick_at.unwrap_or(now));

        if outage > 500 {
            self.queues.values_mut().for_each(|queue| queue.last_used += outage);
        }
        self.now = now;
    }

    pub(crate) fn time_to_next_expiry(&self) -> Option<u64> {
        let unused = self.queues.iter().filter(|(name, _)| self.active_consumers(name).next().is_none());
        let expiries = unused.filter_map(|(_, queue)| {
            Some(queue.last_used + u64::try_from(queue.expires_after()?.as_millis()).unwrap())
        });
        expiries.min().map(|at| at.saturating_sub(self.now))
    }

    /// Records that a consumer which is not passive has left the queue.
    pub(crate) fn record_departure(&mut self, name: &str) {
        self.renew(name).unwrap();
        self.queue_mut(name).unwrap().has_lost_consumer = true;
        self.queue_mut(name).unwrap().awaits_consumer = false;
    }

    /// Deletes the queues whose lifetime has ended.
    pub(crate) fn delete_ended_queues(&mut self) {
        let ended: Vec<&str> = self.queues.keys().copied().filter(|name| self.has_ended(name)).collect();
        for name in ended {
            self.remove_queue(name);
        }
    }

    fn has_ended(&self, name: &str) -> bool {
        let queue = &self.queues[name];
        let Lifetime { owner, delete_when_unused, .. } = queue.config.lifetime;
        let is_open = |session: SessionId| self.replies.contains_key(&session);

        let is_unused = self.active_consumers(name).next().is_none();
        let is_abandoned = delete_when_unused && queue.has_lost_consumer && !queue.awaits_consumer;
        let has_expired = queue
            .expires_after()
            .is_some_and(|time| u128::from(self.now - queue.last_used) >= time.as_millis());

        owner.is_some_and(|owner| !is_open(owner.session)) || (is_unused && (is_abandoned || has_expired))
    }

    fn remove_queue(&mut self, name: &str) {
        let queue = self.queues.remove(name).unwrap();
        self.consumers.retain(|_, consumer| consumer.queue != name);
        self.used_positions = self.used_positions.max(queue.messages.len());
        queue.bindings.keys().for_each(|(topic, _)| self.delete_if_unused(topic));

        if queue.first_pending().is_some() {
            self.deleted_queues.push(queue);
        }
    }
}
