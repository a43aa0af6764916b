//! The model of a virtual host: its state, and the operations that have no module of their own.

use crate::common;
use crate::model::case::{FILTERS, QUEUES, TOPICS};
use crate::model::consumers::ModelConsumer;
use crate::model::message_ids::MessageIds;
use crate::model::producers::Producers;
use crate::model::queue::{Message, MessageState, ModelQueue, is_held};
use crate::model::requeue::{ExpectedProvenance, completes};
use crate::model::topics::{DeletedTopic, StoredMessage};
use quorate_machine::{
    Answer, Appended, Commit, DeadLetterAction, DeadLetterSource, Declare, Deletion, Entity, LeaseRun,
    MessageOptions, Op, OpError, Reply, RunView, SessionOp, Settlement, Start, Verdict, VhostOp,
};
use quorate_topology::{Backoff, Declaration, Family, Settings};
use quorate_types::{ConsumerId, LogId, QueueId, Reason, Selector, SessionId, TopicId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Default)]
pub(crate) struct Model {
    /// The id and all messages of each topic.
    pub(crate) topics: BTreeMap<&'static str, (TopicId, Vec<StoredMessage>)>,
    /// Deleted topics, whose messages can still be in queues.
    pub(crate) deleted_topics: BTreeMap<TopicId, DeletedTopic>,
    /// Topics that route by the name of a queue.
    pub(crate) routes_by_name: BTreeSet<&'static str>,
    /// Topics that are deleted with their last binding.
    pub(crate) delete_when_unused: BTreeSet<&'static str>,
    /// The log id of the entry that is being applied.
    pub(crate) entry: LogId,
    pub(crate) ids: MessageIds,
    /// The (queue, position) of each keyed message requeued in this entry. Later leases of its key are revoked.
    pub(crate) requeued: Vec<(&'static str, usize)>,
    /// Bindings between topics: (source, target, filter).
    pub(crate) topic_bindings: BTreeSet<(&'static str, &'static str, &'static str)>,
    pub(crate) alternates: BTreeMap<&'static str, &'static str>,
    /// The declaration of the newest object with each name.
    pub(crate) declarations: BTreeMap<Entity, Declaration>,
    pub(crate) last_queue: u64,
    /// Positions that deleted queues have used.
    pub(crate) used_positions: usize,
    pub(crate) queues: BTreeMap<&'static str, ModelQueue>,
    pub(crate) consumers: BTreeMap<ConsumerId, ModelConsumer>,
    /// Deleted queues that still have pending dead letters.
    pub(crate) deleted_queues: Vec<ModelQueue>,
    /// The key, priority and size that each dead letter in a topic had in the queue that gave it up.
    pub(crate) before_death: BTreeMap<(TopicId, u64), (MessageOptions, u64)>,
    /// The delivery that a pull in this entry must cause.
    pub(crate) pulled: Option<(ConsumerId, Vec<LeaseRun>)>,
    pub(crate) replies: BTreeMap<SessionId, Vec<Reply>>,
    pub(crate) producers: Producers,
    pub(crate) last_topic: u64,
    /// Whether a commit is being applied. All its publishes count together against a backlog limit.
    pub(crate) committing: bool,
    /// Dead-letter topics that were created automatically, with special settings.
    pub(crate) auto_created: BTreeSet<&'static str>,
    /// Topics with retention, which also keep messages that no queue needs.
    pub(crate) retained: BTreeSet<&'static str>,
    /// Topics that keep the newest message of each key.
    pub(crate) compacted: BTreeSet<&'static str>,
    pub(crate) now: u64,
    /// The timestamp of each message.
    pub(crate) timestamps: BTreeMap<(TopicId, u64), u64>,
    /// Messages that their topic no longer retained at the time of a seek.
    pub(crate) unretained: BTreeSet<(TopicId, u64)>,
    /// Scheduled messages that were cancelled.
    pub(crate) cancelled: BTreeSet<(TopicId, u64)>,
    pub(crate) provenance: BTreeMap<(TopicId, u64), ExpectedProvenance>,
    /// The highest revision at which the virtual host was closed or opened, and whether it is closed.
    pub(crate) closing: (u64, bool),
}

pub(crate) fn static_name(names: &[&'static str], name: &str) -> &'static str {
    names.iter().find(|n| **n == name).copied().unwrap()
}

impl Model {
    pub(crate) fn perform(&mut self, op: &Op) -> Result<Answer, Reason> {
        match op {
            Op::Vhost(op) => self.perform_vhost_op(op),
            Op::Session(SessionOp::DeleteProducer { producer, .. }) => self.delete_producer(producer),
            other => panic!("not modelled: {other:?}"),
        }
    }

    fn perform_vhost_op(&mut self, op: &VhostOp) -> Result<Answer, Reason> {
        match op {
            VhostOp::Publish(publishes) => {
                let outcomes =
                    publishes.iter().map(|p| self.publish(&p).map_err(placeholder_error)).collect();
                Ok(Answer::Published { outcomes, log_id: LogId::default() })
            }
            VhostOp::Commit(commit) => self.commit(commit),
            VhostOp::Declare(declare) => match &declare.object {
                Entity::Topic(topic) => self.create_topic(topic, declare),
                Entity::Queue(queue) => self.create_queue(queue.as_str(), declare),
            },
            VhostOp::Configure { object: object @ Entity::Topic(topic), changes, .. } => {
                // The test cases name all settings, and never shorten a retention.
                self.configure_topic(topic, &Declaration::new(changes).topic_config())?;
                let declaration = self.declarations.entry(object.clone()).or_default();
                declaration.current = declaration.current.changed_by(changes);
                Ok(Answer::Configured(Deletion::default()))
            }
            VhostOp::BindTopic { from, to, selectors } => {
                self.bind_topic(from.as_str(), to.as_str(), &selectors[0].filter)
            }
            VhostOp::UnbindTopic { from, to, selector } => {
                self.unbind_topic(from.as_str(), to.as_str(), &selector.filter)
            }
            VhostOp::DeleteTopic { topic, if_unused } => {
                self.delete_topic(static_name(&TOPICS, topic.as_str()), *if_unused)
            }
            VhostOp::DeleteQueue { queue, conditions } => self.delete_queue(queue.as_str(), *conditions),
            VhostOp::RenewQueue { queue, .. } => self.renew(queue.as_str()).map(|()| Answer::Done),
            VhostOp::Bind { topic, queue, selectors, start, .. } => {
                self.bind(topic.as_str(), queue.as_str(), &selectors[0], *start)
            }
            VhostOp::Unbind { topic, queue, selector } => {
                let binding = self.binding(topic.as_str(), selector);
                self.queue_mut(queue.as_str())?;
                let (topic, filter) = binding?;
                let end = self.topics[topic].1.len() as u64;
                if !self.queue_mut(queue.as_str())?.unbind(topic, filter, end) {
                    return Err(Reason::BindingNotFound);
                }
                self.backfill(static_name(&QUEUES, queue.as_str()), topic);
                self.delete_if_unused(topic);
                Ok(Answer::Done)
            }
            &VhostOp::Attach { consumer, ref queue, credit, priority, identity, mode, ref held } => {
                let new =
                    ModelConsumer { credit: credit.into(), priority, identity, mode, ..Default::default() };
                self.attach(consumer, queue.as_str(), new, held)
            }
            VhostOp::MakePassive { consumer } => self.make_passive(*consumer),
            VhostOp::Pull { consumer } => self.pull(*consumer),
            VhostOp::SetCredit { consumer, credit } => {
                let holder = self.consumers.get_mut(consumer).ok_or(Reason::ConsumerNotFound)?;
                holder.credit = u64::from(*credit);
                Ok(Answer::Done)
            }
            VhostOp::ReportSent { consumer, .. } | VhostOp::ResizeWindow { consumer, .. } => {
                self.consumers.get(consumer).map(|_| Answer::Done).ok_or(Reason::ConsumerNotFound)
            }
            VhostOp::Detach { consumer, written, .. } => {
                self.detach(*consumer, *written);
                Ok(Answer::Done)
            }
            VhostOp::Settle { consumer, settlements } => {
                let queue = self.consumers.get(consumer).ok_or(Reason::ConsumerNotFound)?.queue;
                check_delays(settlements.iter())?;
                let settle = |s: &Settlement| {
                    if completes(s.verdict) {
                        self.revoke_out_of_order_leases();
                    }
                    self.settle(queue, *consumer, s)
                };
                let results = settlements.iter().map(settle).collect();
                Ok(Answer::Settled { results })
            }
            VhostOp::Purge { queue, before } => self.purge(queue.as_str(), before.unwrap_or(u64::MAX)),
            VhostOp::SetPaused { queue, paused, .. } => {
                self.queue_mut(queue.as_str())?.is_paused = *paused;
                Ok(Answer::Done)
            }
            VhostOp::ResolveDeadLetters { queue, source, action, ranges } => {
                let name = queue.as_str();
                match (source, action) {
                    (DeadLetterSource::Retained, DeadLetterAction::Redrive) => self.redrive(name, ranges),
                    (DeadLetterSource::Retained, DeadLetterAction::Discard) => self.discard(name, ranges),
                    (DeadLetterSource::Queued, DeadLetterAction::Redrive) => {
                        self.redrive_to_origin(name, ranges)
                    }
                    (DeadLetterSource::Queued, DeadLetterAction::Discard) => {
                        self.discard_queued(name, ranges)
                    }
                }
            }
            VhostOp::Cancel { topic, offset } => self.cancel(static_name(&TOPICS, topic.as_str()), *offset),
            VhostOp::Seek { queue, to } => self.seek(static_name(&QUEUES, queue.as_str()), *to),

            VhostOp::Close { revision } => self.close(*revision),
            VhostOp::Open { revision, .. } => self.open(*revision),
            other => panic!("not modelled: {other:?}"),
        }
    }

    /// Purges the ready and delayed messages below position `end`.
    fn purge(&mut self, name: &str, end: u64) -> Result<Answer, Reason> {
        let mut purged = 0;
        for (_, message) in (0..end).zip(&mut self.queue_mut(name)?.messages) {
            if matches!(message.state, MessageState::Ready { .. } | MessageState::Delayed { .. }) {
                message.state = MessageState::Purged;
                purged += 1;
            }
        }
        Ok(Answer::Purged { messages: purged })
    }

    pub(crate) fn queue_mut(&mut self, name: &str) -> Result<&mut ModelQueue, Reason> {
        self.queues.get_mut(name).ok_or(Reason::QueueNotFound)
    }

    fn binding(&self, topic: &str, selector: &Selector) -> Result<(&'static str, &'static str), Reason> {
        let topic = static_name(&TOPICS, topic);
        let filter = FILTERS.into_iter().find(|text| common::selector(text) == *selector).unwrap();
        self.topics.get(topic).map(|_| (topic, filter)).ok_or(Reason::TopicNotFound)
    }

    fn bind(&mut self, topic: &str, name: &str, selector: &Selector, start: Start) -> Result<Answer, Reason> {
        let binding = self.binding(topic, selector);
        self.queue_mut(name)?;
        let (topic, filter) = binding?;
        if self.routes_by_name.contains(topic) {
            return Err(Reason::InvalidArgument);
        }

        let next = self.topics[topic].1.len() as u64;
        let queue = self.queue_mut(name)?;
        if queue.bindings.contains_key(&(topic, filter)) {
            return Ok(Answer::Done);
        }
        let first = !queue.bindings.keys().any(|(t, _)| *t == topic);
        let from = match start {
            Start::Offset(_) if !first => return Err(Reason::BindingExists),
            Start::Offset(offset) if offset > next => return Err(Reason::OffsetOutOfRange),
            Start::Offset(offset) => offset,
            Start::Latest | Start::Time(_) => next,
        };
        queue.bindings.insert((topic, filter), from);
        if first {
            queue.rewind(topic, from);
        }
        self.backfill(static_name(&QUEUES, name), topic);
        Ok(Answer::Done)
    }

    /// Advances a backfill cursor until it reaches the end or a message that the leader must scan.
    pub(crate) fn backfill(&mut self, name: &'static str, topic: &'static str) {
        let Some((id, stored)) = self.backfill_source(topic) else { return };
        let stored = stored.to_vec();
        let now = self.now;
        let Some(queue) = self.queues.get_mut(name) else { return };
        while let Some(at) = queue.cursors.get(topic).copied() {
            if at >= stored.len() as u64 {
                queue.cursors.remove(topic);
                return;
            }
            if self.unretained.contains(&(id, at)) {
                queue.cursors.insert(topic, at + 1);
                continue;
            }
            let filters: Vec<&str> = queue.filters_at(topic, at).collect();
            let next = &stored[usize::try_from(at).unwrap()];
            let needs_scan = next.timed || queue.needs_options();
            let matches_all = filters.iter().any(|filter| common::selector(filter).matches_all());
            if !filters.is_empty() && (needs_scan || !matches_all) {
                return;
            }
            queue.advance_cursor(id, topic, next, now);
        }
    }

    /// Applies the leader's scan of the offsets `from..to`.
    pub(crate) fn apply_scan(&mut self, topic: TopicId, queue: QueueId, (from, to): (u64, u64)) {
        let name = self.backfill_name(topic);
        let stored = self.backfill_source(name).unwrap().1.to_vec();
        let now = self.now;
        let (found, state) = self.queues.iter_mut().find(|(_, q)| q.id == queue).unwrap();
        assert_eq!(state.cursors[name], from);
        for offset in from..to {
            if self.unretained.contains(&(topic, offset)) || self.cancelled.contains(&(topic, offset)) {
                state.cursors.insert(name, offset + 1);
            } else {
                state.advance_cursor(topic, name, &stored[usize::try_from(offset).unwrap()], now);
            }
        }
        let found = *found;
        self.backfill(found, name);
    }

    pub(crate) fn message(&self, topic: TopicId, offset: u64) -> &StoredMessage {
        let (_, stored) = self.all_topics().find(|(id, _)| *id == topic).unwrap();
        &stored[usize::try_from(offset).unwrap()]
    }

    /// Whether a backfill is waiting for a scan by the leader.
    pub(crate) fn has_scan(&self) -> bool {
        let end = |topic: &str| self.backfill_source(topic).unwrap().1.len() as u64;
        self.queues.values().any(|queue| queue.cursors.iter().any(|(topic, at)| *at < end(topic)))
    }

    pub(crate) fn append(&mut self, name: &str, messages: &[StoredMessage]) -> Result<Appended, Reason> {
        let name = static_name(&TOPICS, name);
        let (topic, stored) = self.topics.get_mut(name).ok_or(Reason::TopicNotFound)?;
        let (topic, first_offset) = (*topic, stored.len() as u64);
        stored.extend_from_slice(messages);
        let offsets = first_offset..first_offset + messages.len() as u64;
        self.timestamps.extend(offsets.map(|offset| ((topic, offset), self.now)));
        let now = self.now;
        let routes_by_name = self.routes_by_name.contains(name);
        let credits = BTreeMap::from_iter(self.queues.keys().map(|name| (*name, self.free_credit(name))));
        let mut routed = 0;
        for queue in self.queues.values_mut() {
            let before = queue.messages.len();
            for (offset, message) in (first_offset..).zip(messages) {
                if queue.skips(name, offset, message) {
                    continue;
                }
                let is_named = routes_by_name && message.routing_key == queue.name;
                if !queue.cursors.contains_key(name) && (is_named || queue.wants(name, offset, message)) {
                    queue.make_room(credits[queue.name]);
                    queue.messages.push(message.to_message((topic, offset), queue.config.ttl, now));
                    queue.was_published_to |= !message.is_dead_letter;
                }
            }
            routed += u32::from(queue.messages.len() > before);
        }
        let count = u32::try_from(messages.len()).unwrap();
        Ok(Appended { first_offset, count, routed, ..Appended::default() })
    }

    /// Removes a scheduled message from every queue in which it waits for its first delivery.
    fn cancel(&mut self, name: &str, offset: u64) -> Result<Answer, Reason> {
        let topic = self.topics.get(name).ok_or(Reason::TopicNotFound)?.0;
        if self.compacted.contains(name) {
            return Err(Reason::InvalidArgument);
        }

        let mut queues = 0;
        for queue in self.queues.values_mut() {
            let scheduled = |m: &&mut Message| {
                (m.topic, m.offset) == (topic, offset)
                    && matches!(m.state, MessageState::Delayed { attempts: 0, .. })
            };
            let mut copies: Vec<&mut Message> = queue.messages.iter_mut().filter(scheduled).collect();
            queues += u32::from(!copies.is_empty());
            copies.iter_mut().for_each(|message| message.state = MessageState::Purged);
        }
        self.cancelled.extend((queues > 0).then_some((topic, offset)));
        if queues > 0 { Ok(Answer::Cancelled { queues }) } else { Err(Reason::NotScheduled) }
    }

    /// Applies a commit. Each settled message must be held by the named consumer and be named only once.
    fn commit(&mut self, commit: &Commit) -> Result<Answer, Reason> {
        if commit.settles.is_empty() && commit.publishes.count() == 0 {
            return Err(Reason::InvalidArgument);
        }
        let mut parts = Vec::new();
        for settle in &commit.settles {
            let name = static_name(&QUEUES, settle.queue.as_str());
            self.queue_mut(name)?;
            let same =
                |h: &ModelConsumer| h.queue == name && h.identity.is_some_and(|i| i.token == settle.token);
            let (id, _) = self.consumers.iter().find(|(_, h)| same(h)).ok_or(Reason::StaleLease)?;
            parts.extend(settle.settlements.iter().map(|s| (name, *id, s)));
        }
        check_delays(parts.iter().map(|(_, _, s)| *s))?;
        let mut named = BTreeSet::new();
        for (name, id, s) in &parts {
            for position in s.first..=s.last {
                let message = self.queues[name].messages.get(usize::try_from(position).unwrap());
                let held = message.is_some_and(|m| is_held(m, *id, s.attempt));
                if !held || !named.insert((*name, position)) {
                    return Err(Reason::StaleLease);
                }
            }
        }
        self.check_key_order(&parts)?;
        let mut ids = BTreeSet::new();
        let mut new = Vec::new();
        for publish in commit.publishes.iter() {
            self.topics.get(publish.topic).ok_or(Reason::TopicNotFound)?;
            let is_duplicate =
                self.published_before(&publish)?.is_some() || !self.is_new_id(&publish, &mut ids);
            if !is_duplicate {
                self.check_routable(&publish)?;
            }
            if commit.must_store {
                let mut runs = publish.runs;
                let stored = |run: RunView<'_>| {
                    self.would_store(
                        publish.topic,
                        run.routing_key,
                        run.options.key.is_some(),
                        &BTreeSet::new(),
                    )
                };
                if is_duplicate {
                    return Err(Reason::AlreadyPublished);
                }
                if !runs.all(stored) {
                    return Err(Reason::Unroutable);
                }
            }
            new.extend((!is_duplicate).then_some(publish));
        }
        self.check_backlogs(&new)?;

        // If a publish is still refused, everything is rolled back.
        let before = self.clone();
        self.committing = true;
        for (name, id, s) in parts {
            self.settle(name, id, s);
        }
        let appended: Result<_, Reason> = commit.publishes.iter().map(|p| self.publish(&p)).collect();
        let appended = appended.inspect_err(|_| *self = before)?;
        self.committing = false;
        Ok(Answer::Committed { appended, log_id: LogId::default() })
    }

    pub(crate) fn add_topic(&mut self, name: &'static str) {
        self.last_topic += 1;
        self.topics.insert(name, (TopicId::new(self.last_topic), Vec::new()));
    }

    fn create_queue(&mut self, name: &str, declare: &Declare) -> Result<Answer, Reason> {
        let name = static_name(&QUEUES, name);
        let mut config = declare.declaration.queue_config();
        config.lifetime.owner = declare.owner;
        self.check_lifetime(config.lifetime)?;
        declare.declaration.check(Family::Queue).or(Err(Reason::InvalidArgument))?;

        if let Some(queue) = self.queues.get(name) {
            declare
                .compare(&self.declarations[&declare.object], queue.config.lifetime.owner)
                .or(Err(Reason::QueueExists))?;
            self.renew(name)?;
            return Ok(Answer::Created { is_new: false });
        }
        self.check_open()?;
        if let Some(topic) = config.dead_letter_topic.as_ref().map(|t| static_name(&TOPICS, t.as_str()))
            && !self.topics.contains_key(topic)
            && declare.create_topics
        {
            self.add_topic(topic);
            let week = Settings::new().retention_age(Duration::from_secs(7 * 24 * 60 * 60));
            self.declarations.insert(Entity::Topic(common::topic(topic)), Declaration::new(&week));
            self.auto_created.insert(topic);
            self.retained.insert(topic);
        }
        self.declarations.insert(declare.object.clone(), declare.declaration.clone());
        self.last_queue += 1;
        let id = QueueId::new(self.last_queue);
        let messages = vec![Message::vacant(); self.used_positions];
        self.queues.insert(name, ModelQueue { name, id, messages, config, ..ModelQueue::default() });
        self.renew(name)?;
        Ok(Answer::Created { is_new: true })
    }

    pub(crate) fn check_open(&self) -> Result<(), Reason> {
        if self.closing.1 { Err(Reason::VhostNotFound) } else { Ok(()) }
    }

    fn close(&mut self, revision: u64) -> Result<Answer, Reason> {
        if revision < self.closing.0 {
            return Err(Reason::VhostChanged);
        }
        if !self.topics.is_empty() || !self.queues.is_empty() {
            return Err(Reason::VhostNotEmpty);
        }
        if !self.deleted_queues.is_empty() {
            return Err(OpError::VhostCleanupPending.reason());
        }
        self.closing = (revision, true);
        Ok(Answer::Done)
    }

    fn open(&mut self, revision: u64) -> Result<Answer, Reason> {
        if self.closing.1 && revision <= self.closing.0 {
            return Err(Reason::VhostChanged);
        }
        self.closing = (revision.max(self.closing.0), false);
        Ok(Answer::Done)
    }
}

pub(crate) fn check_credit(credit: u32) -> Result<(), Reason> {
    if credit <= 65_535 { Ok(()) } else { Err(Reason::InvalidArgument) }
}

fn check_delays<'a>(mut settlements: impl Iterator<Item = &'a Settlement>) -> Result<(), Reason> {
    let too_long = |ms: u32| u128::from(ms) > Backoff::DELAY_MAX.as_millis();
    if settlements.any(|s| matches!(s.verdict, Verdict::NackAfter { delay_ms } if too_long(delay_ms))) {
        Err(Reason::InvalidArgument)
    } else {
        Ok(())
    }
}

/// An error that only records `reason`. The model predicts the reason of an error but not its arguments, so both sides of
/// a comparison use this placeholder.
pub(crate) fn placeholder_error(reason: Reason) -> OpError {
    OpError::TopicNotFound(reason.code().to_owned())
}
