//! The model's rules for grants: which consumer may receive which message.

use crate::model::consumers::ModelConsumer;
use crate::model::queue::{Message, MessageState, check_key, is_grantable_by_key};
use crate::model::vhost::Model;
use quorate_machine::{ConsumerIdentity, LeaseRun};
use quorate_topology::QueueKind;
use quorate_types::{ConsumerId, TopicId};

impl Model {
    /// Checks a granted run and applies it to the model. Returns the queue and the run's last position.
    pub(crate) fn grant(&mut self, consumer: ConsumerId, run: &LeaseRun, now: u64) -> (&'static str, u64) {
        let holder =
            self.consumers.get_mut(&consumer).unwrap_or_else(|| panic!("{consumer} is not attached"));
        assert_eq!(run.granted_before, holder.granted);
        holder.granted += run.count;
        let config = self.queues[holder.queue].config.clone();
        let keyed = config.kind == QueueKind::KeyOrdered;
        let is_amqp = holder.identity.is_some_and(|identity| identity.epoch == ConsumerIdentity::LAST_EPOCH);
        let since = (!is_amqp).then_some(now);
        let messages = &mut self.queues.get_mut(holder.queue).unwrap().messages;
        for i in 0..run.count {
            if keyed {
                check_key(messages, usize::try_from(run.position + i).unwrap(), consumer);
            }
            let message = &mut messages[usize::try_from(run.position + i).unwrap()];
            assert_eq!((message.topic, message.offset), (run.topic, run.offset + i));
            assert_eq!(
                message.state,
                MessageState::Ready { attempts: run.attempt - 1 },
                "position {}",
                run.position + i
            );
            assert_eq!(message.revocations, run.revocations);
            let nth = run.granted_before + i;
            message.state = MessageState::Leased { consumer, attempt: run.attempt, nth, since };
        }
        let held = messages
            .iter()
            .filter(|m| matches!(m.state, MessageState::Leased { consumer: by, .. } if by == consumer));
        let held = held.count() as u64;
        assert!(held <= holder.credit || holder.is_passive(), "{consumer} got more than its credit");
        let (queue, last) = (holder.queue, run.position + run.count - 1);
        assert!(
            !self.queues[queue].is_held_back(usize::try_from(last).unwrap()),
            "position {last} overtook a message in backoff"
        );
        (queue, last)
    }

    /// Whether the queue's kind and the consumer priorities allow grants to this consumer, provided that it has
    /// credit. A paused queue allows none, and a passive consumer is granted none.
    pub(crate) fn may_be_granted(&self, id: ConsumerId) -> bool {
        let holder = &self.consumers[&id];
        if self.queues[holder.queue].is_paused || holder.is_passive() {
            return false;
        }
        let others = self.active_consumers(holder.queue).filter(|(other, _)| **other != id);
        let precedes =
            |h: &ModelConsumer| (-h.priority, h.attach_order) < (-holder.priority, holder.attach_order);
        let (mut first, mut higher_priorities_busy, mut others_hold_nothing) = (true, true, true);
        for (other, h) in others {
            let held = self.held(*other, h).len() as u64;
            first &= !precedes(h);
            higher_priorities_busy &= h.priority <= holder.priority || held >= h.credit;
            others_hold_nothing &= held == 0;
        }
        match self.queues[holder.queue].config.kind {
            QueueKind::Shared => higher_priorities_busy,
            QueueKind::Failover => first && others_hold_nothing,
            // Any consumer is eligible; `is_grantable_by_key` restricts the messages.
            QueueKind::KeyOrdered => true,
        }
    }

    /// The position of the ready message that this consumer can receive next.
    pub(crate) fn next_ready_for(&self, id: ConsumerId) -> Option<usize> {
        let queue = &self.queues[self.consumers[&id].queue];
        let keyed = queue.config.kind == QueueKind::KeyOrdered;
        let ready = |m: &Message| matches!(m.state, MessageState::Ready { .. });
        let ready = (0..queue.messages.len()).filter(|at| ready(&queue.messages[*at]));
        let next = ready
            .filter(|at| !keyed || is_grantable_by_key(&queue.messages, *at, id))
            .min_by_key(|at| queue.rank(*at));
        next.filter(|at| !queue.is_held_back(*at))
    }

    pub(crate) fn held(&self, id: ConsumerId, holder: &ModelConsumer) -> Vec<(u64, TopicId, u64, u32, u64)> {
        let messages = (0u64..).zip(&self.queues[holder.queue].messages);
        let held = messages.filter_map(|(position, m)| match m.state {
            MessageState::Leased { consumer, attempt, nth, .. } if consumer == id => {
                Some((position, m.topic, m.offset, attempt, nth))
            }
            _ => None,
        });
        held.collect()
    }
}
