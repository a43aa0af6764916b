//! The consumers of the model: attaching them, their modes, and pulling.

use crate::model::case::SUBSCRIPTIONS;
use crate::model::shard::{Model, check_credit, static_name};
use crate::model::subscription::MessageState;
use quorate_machine::{Answer, ConsumerIdentity, ConsumerMode, LeaseRange, LeaseRun, SubscriptionKind};
use quorate_types::{ConsumerId, Reason, SessionId};

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelConsumer {
    pub(crate) subscription: &'static str,
    pub(crate) credit: u64,
    pub(crate) granted: u64,
    /// Whether it has held more than one message since it last held none. Always false without isolation.
    pub(crate) held_several: bool,
    pub(crate) identity: Option<ConsumerIdentity>,
    pub(crate) priority: i32,
    /// The consumer's rank in the order of attaching. A takeover keeps the rank.
    pub(crate) attach_order: u64,
    pub(crate) mode: ConsumerMode,
}

impl ModelConsumer {
    pub(crate) fn is_passive(&self) -> bool {
        self.mode == ConsumerMode::Passive
    }
}

impl Model {
    /// The consumers of a subscription that are not passive.
    pub(crate) fn active_consumers(&self, name: &str) -> impl Iterator<Item = (&ConsumerId, &ModelConsumer)> {
        self.consumers
            .iter()
            .filter(move |(_, consumer)| consumer.subscription == name && !consumer.is_passive())
    }

    /// Attaches `new`, whose subscription and order are filled in here.
    pub(crate) fn attach(
        &mut self,
        id: ConsumerId,
        name: &str,
        mut new: ModelConsumer,
        held: &[LeaseRange],
    ) -> Result<Answer, Reason> {
        if !new.is_passive() {
            check_credit(u32::try_from(new.credit).unwrap())?;
        }
        let subscription = static_name(&SUBSCRIPTIONS, name);
        let kind = self.subscription_mut(subscription)?.config.kind;
        if self.consumers.contains_key(&id) {
            return Err(Reason::InvalidArgument);
        }

        let former = self.former_self(subscription, new.identity)?;
        let is_exclusive = |consumer: &ModelConsumer| consumer.mode == ConsumerMode::Exclusive;
        let is_refused = self
            .active_consumers(subscription)
            .filter(|(other, _)| Some(**other) != former && !new.is_passive())
            .any(|(_, other)| {
                kind == SubscriptionKind::Exclusive || is_exclusive(other) || is_exclusive(&new)
            });
        if is_refused {
            return Err(Reason::SubscriptionExclusive);
        }

        let former_order = former.map(|former| self.consumers[&former].attach_order);
        if let Some(former) = former {
            new.granted = self.move_leases((former, id), held);
            new.held_several = new.granted > 0 && self.consumers[&former].held_several;
            self.detach(former, u64::MAX);
        }

        let queue = self.subscription_mut(subscription)?;
        queue.attach_count += 1;
        let attach_order = former_order.unwrap_or(queue.attach_count);
        let kept = new.granted;
        self.consumers.insert(id, ModelConsumer { subscription, attach_order, ..new });
        Ok(if kept == 0 { Answer::Done } else { Answer::Resumed { kept } })
    }

    /// Gives the leases in `held` to another consumer, and returns their number.
    fn move_leases(&mut self, (from, to): (ConsumerId, ConsumerId), held: &[LeaseRange]) -> u64 {
        let messages = &mut self.subscriptions.get_mut(self.consumers[&from].subscription).unwrap().messages;
        let mut moved = 0;
        for range in held {
            for (position, message) in (0..).zip(messages.iter_mut()) {
                if let MessageState::Leased { consumer, attempt, nth, .. } = &mut message.state
                    && (*consumer, *attempt) == (from, range.attempt)
                    && (range.first..=range.last).contains(&position)
                {
                    (*consumer, *nth) = (to, moved);
                    moved += 1;
                }
            }
        }
        moved
    }

    /// The consumer of the subscription that has the same identity. Refuses an outdated epoch.
    fn former_self(
        &self,
        name: &str,
        identity: Option<ConsumerIdentity>,
    ) -> Result<Option<ConsumerId>, Reason> {
        let Some(identity) = identity else { return Ok(None) };

        for (id, consumer) in self.consumers.iter().filter(|(_, consumer)| consumer.subscription == name) {
            let Some(known) = consumer.identity.filter(|known| known.token == identity.token) else {
                continue;
            };
            return if known.epoch > identity.epoch { Err(Reason::InvalidArgument) } else { Ok(Some(*id)) };
        }
        Ok(None)
    }

    pub(crate) fn make_passive(&mut self, id: ConsumerId) -> Result<Answer, Reason> {
        let consumer = self.consumers.get_mut(&id).ok_or(Reason::ConsumerNotFound)?;
        let name = consumer.subscription;

        if !consumer.is_passive() {
            consumer.mode = ConsumerMode::Passive;
            self.record_departure(name);
        }
        Ok(Answer::Done)
    }

    pub(crate) fn pull(&mut self, id: ConsumerId) -> Result<Answer, Reason> {
        let consumer = self.consumers.get(&id).ok_or(Reason::ConsumerNotFound)?.clone();
        if !consumer.is_passive() {
            return Err(Reason::InvalidArgument);
        }
        self.renew(consumer.subscription)?;

        let queue = &self.subscriptions[consumer.subscription];
        let Some(position) = self.next_ready_for(id).filter(|_| !queue.is_paused) else {
            return Ok(Answer::Pulled { run: None, remaining: 0 });
        };
        let message = &queue.messages[position];
        let MessageState::Ready { attempts } = message.state else { panic!("{message:?} is not ready") };
        let run = LeaseRun {
            position: position as u64,
            topic: message.topic,
            offset: message.offset,
            count: 1,
            attempt: attempts + 1,
            revocations: message.revocations,
            granted_before: consumer.granted,
            is_redriven: message.redriven.is_some(),
        };

        self.grant(id, &run, self.now);
        self.pulled = Some((id, vec![run]));
        Ok(Answer::Pulled { run: Some(run), remaining: self.subscriptions[consumer.subscription].ready() })
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        self.replies.remove(&session);
        let of_session: Vec<ConsumerId> =
            self.consumers.keys().filter(|c| c.session == session).copied().collect();
        of_session.into_iter().for_each(|c| self.detach(c, u64::MAX));
    }
}
