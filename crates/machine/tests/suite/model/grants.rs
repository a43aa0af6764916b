//! The model's rules for grants: which consumer may receive which message.

use crate::model::queue::{Message, Place, check_key, may_have};
use crate::model::shard::{Holder, Model};
use quorate_machine::{LeaseRun, SubscriptionKind};
use quorate_types::{ConsumerId, TopicId};

impl Model {
    /// Takes a granted run over; says where and up to which position.
    pub(crate) fn grant(&mut self, consumer: ConsumerId, run: &LeaseRun, until: u64) -> (&'static str, u64) {
        let holder = self.holders.get_mut(&consumer).unwrap_or_else(|| panic!("{consumer} is not attached"));
        assert_eq!(run.granted_before, holder.granted);
        holder.granted += run.count;
        let keyed = self.queues[holder.queue].config.kind == SubscriptionKind::KeyShared;
        let messages = &mut self.queues.get_mut(holder.queue).unwrap().messages;
        for i in 0..run.count {
            if keyed {
                check_key(messages, usize::try_from(run.position + i).unwrap(), consumer);
            }
            let message = &mut messages[usize::try_from(run.position + i).unwrap()];
            assert_eq!((message.topic, message.offset), (run.topic, run.offset + i));
            assert_eq!(
                message.place,
                Place::Ready { attempts: run.attempt - 1 },
                "position {}",
                run.position + i
            );
            let nth = run.granted_before + i;
            message.place = Place::Leased { consumer, attempt: run.attempt, nth, until };
        }
        let held = messages
            .iter()
            .filter(|m| matches!(m.place, Place::Leased { consumer: by, .. } if by == consumer));
        let held = held.count() as u64;
        assert!(held <= holder.credit, "{consumer} got more than its credit");
        holder.held_several = held > 1;
        let (queue, last) = (holder.queue, run.position + run.count - 1);
        assert!(
            held == 1 || !self.is_isolated(consumer),
            "{consumer} holds a message without attempts left, and others"
        );
        assert!(
            !self.queues[queue].is_held_back(usize::try_from(last).unwrap()),
            "{last} overtook a backoff"
        );
        (queue, last)
    }

    /// Whether a consumer holds a message that must be delivered alone.
    fn is_isolated(&self, id: ConsumerId) -> bool {
        let holder = &self.holders[&id];
        let max = self.queues[holder.queue].config.max_attempts.unwrap_or(u32::MAX);
        self.held(id, holder).iter().any(|(_, _, _, attempt, _)| *attempt > max)
    }

    /// Whether a consumer is one that ready messages go to, if it has credit.
    pub(crate) fn may_be_granted(&self, id: ConsumerId) -> bool {
        let holder = &self.holders[&id];
        let others = self.holders.iter().filter(|(other, h)| h.queue == holder.queue && **other != id);
        let before = |h: &Holder| (-h.priority, h.place) < (-holder.priority, holder.place);
        let (mut first, mut full, mut alone) = (true, true, true);
        for (other, h) in others {
            let held = self.held(*other, h).len() as u64;
            first &= !before(h);
            full &= h.priority <= holder.priority
                || held >= h.credit
                || self.is_isolated(*other)
                || (held > 0 && self.is_isolated(id));
            alone &= held == 0;
        }
        match self.queues[holder.queue].config.kind {
            SubscriptionKind::Shared => full,
            SubscriptionKind::Exclusive => alone,
            SubscriptionKind::Failover => first && alone,
            // Whoever may have something of what is ready.
            SubscriptionKind::KeyShared => true,
        }
    }

    /// Whether something is ready that a consumer may have.
    pub(crate) fn is_ready_for(&self, id: ConsumerId) -> bool {
        let queue = &self.queues[self.holders[&id].queue];
        let keyed = queue.config.kind == SubscriptionKind::KeyShared;
        let ready = |m: &Message| matches!(m.place, Place::Ready { .. });
        let ready = (0..queue.messages.len()).filter(|at| ready(&queue.messages[*at]));
        let next =
            ready.filter(|at| !keyed || may_have(&queue.messages, *at, id)).min_by_key(|at| queue.rank(*at));
        let Some(next) = next.filter(|at| !queue.is_held_back(*at) && !self.is_isolated(id)) else {
            return false;
        };
        let max = queue.config.max_attempts.unwrap_or(u32::MAX);
        let alone = matches!(queue.messages[next].place, Place::Ready { attempts } if attempts >= max);
        !alone || self.held(id, &self.holders[&id]).is_empty()
    }

    pub(crate) fn held(&self, id: ConsumerId, holder: &Holder) -> Vec<(u64, TopicId, u64, u32, u64)> {
        let messages = (0u64..).zip(&self.queues[holder.queue].messages);
        let held = messages.filter_map(|(position, m)| match m.place {
            Place::Leased { consumer, attempt, nth, .. } if consumer == id => {
                Some((position, m.topic, m.offset, attempt, nth))
            }
            _ => None,
        });
        held.collect()
    }
}
