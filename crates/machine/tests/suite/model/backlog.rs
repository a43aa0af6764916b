//! Backlog limits in the model. Only ready and delayed messages count.

use crate::common::PAYLOAD_BYTES;
use crate::model::case::TOPICS;
use crate::model::queue::{Message, MessageState, ModelQueue};
use crate::model::vhost::{Model, static_name};
use quorate_machine::{DeathReason, PublishView};
use quorate_topology::{QueueKind, WhenFull};
use quorate_types::{ConsumerId, Reason};

/// The bodies of the first and of the other messages of a publish. Both have the header `k=v`.
pub(crate) const BODIES: [&[u8]; 2] = [b"\x1a\x06\x0a\x01k\x12\x01v\x22\x08abcdefgh\x12\x06filler"; 2];
/// The stored size of every message.
pub(crate) const MESSAGE_BYTES: u64 = 30;

impl ModelQueue {
    /// Whether the waiting messages would exceed the limit with `added` further messages of this size.
    pub(crate) fn exceeds_limit(&self, added: u64, size: u64) -> bool {
        let limit = self.config.backlog;
        let waiting = self.messages.iter().filter(|message| attempts_if_waiting(message).is_some());
        let count = waiting.clone().count() as u64 - self.granted_early;
        let bytes: u64 = waiting.filter_map(|message| message.size).sum();
        let bytes = bytes.saturating_sub(self.granted_early * u64::from(PAYLOAD_BYTES));

        limit.messages_max.is_some_and(|max| count + added > max)
            || limit.bytes_max.is_some_and(|max| bytes + added * size > max)
    }

    /// Lets consumers with this credit take the ready messages, if the next message would otherwise not fit.
    pub(crate) fn make_room(&mut self, credit: u64) {
        if self.exceeds_limit(1, PAYLOAD_BYTES.into()) {
            self.granted_early = self.ready().min(credit);
        }
    }

    /// Whether a redrive must skip a message that has died for this reason, apart from the consumers.
    pub(crate) fn expires_into_topic(&self, reason: DeathReason) -> bool {
        self.config.dead_letter_topic.is_some()
            && (reason == DeathReason::Expired
                || (reason == DeathReason::BacklogFull && self.config.ttl.is_some()))
    }
}

fn attempts_if_waiting(message: &Message) -> Option<u32> {
    match message.state {
        MessageState::Ready { attempts } | MessageState::Delayed { attempts, .. } => Some(attempts),
        _ => None,
    }
}

impl Model {
    /// Number of new messages that the consumers of a queue are certain to take at once.
    pub(crate) fn free_credit(&self, name: &str) -> u64 {
        let queue = &self.queues[name];
        let has_delayed = queue.messages.iter().any(|m| matches!(m.state, MessageState::Delayed { .. }));
        let may_take = |id: ConsumerId| match queue.config.kind {
            QueueKind::Shared => !queue.is_paused,
            QueueKind::Failover => !has_delayed && self.may_be_granted(id),
            QueueKind::KeyOrdered => false,
        };

        let takers = self.active_consumers(name).filter(|(id, _)| may_take(**id));
        takers.map(|(id, holder)| holder.credit.saturating_sub(self.held(*id, holder).len() as u64)).sum()
    }

    /// Refuses publishes that would together exceed the limit of a queue that rejects publishes when it is full.
    pub(crate) fn check_backlogs(&self, publishes: &[PublishView<'_>]) -> Result<(), Reason> {
        for (name, queue) in self.queues.iter().filter(|(_, queue)| queue.config.backlog.rejects_publishes())
        {
            let has_ready = queue.ready() > queue.granted_early;
            let mut credit =
                if has_ready { 0 } else { self.free_credit(name).saturating_sub(queue.granted_early) };
            let mut staying = 0;

            for publish in publishes {
                for run in publish.runs {
                    let topic = static_name(&TOPICS, publish.topic);
                    let is_due = run.options.delay_ms == 0 && run.options.deliver_at.get() <= self.now;

                    for _ in 0..self.expected_copies(queue, topic, run.routing_key) * u64::from(run.count) {
                        if queue.exceeds_limit(staying + 1, PAYLOAD_BYTES.into()) {
                            return Err(Reason::BacklogFull);
                        } else if is_due && credit > 0 {
                            credit -= 1;
                        } else {
                            staying += 1;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Evicts the messages beyond the limits. The grants of the entry must be applied first.
    pub(crate) fn evict(&mut self) {
        for name in Vec::from_iter(self.queues.keys().copied()) {
            while self.evict_oldest(name) {}
        }
    }

    /// Evicts the oldest message if the backlog exceeds its limit. Returns whether it did.
    fn evict_oldest(&mut self, name: &'static str) -> bool {
        let queue = &self.queues[name];
        let when_full = queue.config.backlog.when_full;
        if when_full == WhenFull::RejectPublish || !queue.exceeds_limit(0, 0) {
            return false;
        }
        let waiting = |(position, message)| Some((position, attempts_if_waiting(message)?));
        let (oldest, attempts) = queue.messages.iter().enumerate().find_map(waiting).unwrap();
        self.dead_letter_or_drop(name, oldest, attempts, DeathReason::BacklogFull);
        true
    }
}
