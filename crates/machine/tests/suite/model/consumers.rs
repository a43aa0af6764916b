//! The consumers of the model: attaching them, their modes, and pulling.

use crate::model::case::QUEUES;
use crate::model::queue::MessageState;
use crate::model::vhost::{Model, check_credit, static_name};
use quorate_machine::{Answer, ConsumerIdentity, ConsumerMode, LeaseRange, LeaseRun};
use quorate_types::{ConsumerId, Reason, SessionId};

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelConsumer {
    pub(crate) queue: &'static str,
    pub(crate) credit: u64,
    pub(crate) granted: u64,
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
    /// The consumers of a queue that are not passive.
    pub(crate) fn active_consumers(&self, name: &str) -> impl Iterator<Item = (&ConsumerId, &ModelConsumer)> {
        self.consumers.iter().filter(move |(_, consumer)| consumer.queue == name && !consumer.is_passive())
    }

    /// Attaches `new`, whose queue and order are filled in here.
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
        let queue = static_name(&QUEUES, name);
        let kind = self.queue_mut(queue)?.config.kind;
        if self.consumers.contains_key(&id) {
            return Err(Reason::InvalidArgument);
        }

        let former = self.former_self(queue, new.identity)?;
        let is_exclusive = |consumer: &ModelConsumer| consumer.mode == ConsumerMode::Exclusive;
        let is_refused = self
            .active_consumers(queue)
            .filter(|(other, _)| Some(**other) != former && !new.is_passive())
            .any(|(_, other)| is_exclusive(other) || is_exclusive(&new));
        if is_refused {
            return Err(Reason::QueueExclusive);
        }

        let former_order = former.map(|former| self.consumers[&former].attach_order);
        if let Some(former) = former {
            let becomes_rival = kind.has_single_active_consumer()
                && self.consumers[&former].is_passive()
                && !new.is_passive();
            new.granted = if becomes_rival { 0 } else { self.move_leases((former, id), held) };
            self.detach(former, u64::MAX);
        }

        let state = self.queue_mut(queue)?;
        state.attach_count += u64::from(!new.is_passive());
        let attach_order = former_order.unwrap_or(state.attach_count);
        let kept = new.granted;
        self.consumers.insert(id, ModelConsumer { queue, attach_order, ..new });
        Ok(if kept == 0 { Answer::Done } else { Answer::Resumed { kept } })
    }

    /// Gives the leases in `held` to another consumer, and returns their number.
    fn move_leases(&mut self, (from, to): (ConsumerId, ConsumerId), held: &[LeaseRange]) -> u64 {
        let messages = &mut self.queues.get_mut(self.consumers[&from].queue).unwrap().messages;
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

    /// The consumer of the queue that has the same identity. Refuses an outdated epoch.
    fn former_self(
        &self,
        name: &str,
        identity: Option<ConsumerIdentity>,
    ) -> Result<Option<ConsumerId>, Reason> {
        let Some(identity) = identity else { return Ok(None) };

        for (id, consumer) in self.consumers.iter().filter(|(_, consumer)| consumer.queue == name) {
            let Some(known) = consumer.identity.filter(|known| known.token == identity.token) else {
                continue;
            };
            return if known.epoch > identity.epoch { Err(Reason::InvalidArgument) } else { Ok(Some(*id)) };
        }
        Ok(None)
    }

    pub(crate) fn make_passive(&mut self, id: ConsumerId) -> Result<Answer, Reason> {
        let consumer = self.consumers.get_mut(&id).ok_or(Reason::ConsumerNotFound)?;
        let name = consumer.queue;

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
        self.renew(consumer.queue)?;

        let queue = &self.queues[consumer.queue];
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
        Ok(Answer::Pulled { run: Some(run), remaining: self.queues[consumer.queue].ready() })
    }

    pub(crate) fn end_session(&mut self, session: SessionId) {
        self.replies.remove(&session);
        let of_session: Vec<ConsumerId> =
            self.consumers.keys().filter(|c| c.session == session).copied().collect();
        of_session.into_iter().for_each(|c| self.detach_with(c, u64::MAX, true));
    }
}
