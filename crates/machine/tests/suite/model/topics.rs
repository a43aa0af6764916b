//! Topics, publishing and forwarding in the model. Each message is forwarded individually to a set of topics.

use crate::common;
use crate::model::case::{FILTERS, QUEUES, TOPICS};
use crate::model::copies::Location;
use crate::model::queue::ModelQueue;
use crate::model::requeue::ExpectedProvenance;
use crate::model::vhost::{Model, static_name};
use quorate_machine::{Answer, Appended, Declare, Discarded, MessageOptions, PublishView, RunView};
use quorate_topology::{Routing, TopicConfig};
use quorate_types::{Filter, Reason, TopicId, TopicName};
use std::collections::BTreeSet;

fn selects(filter: &str, routing_key: &str) -> bool {
    common::filter(filter).matches(routing_key)
}

impl Model {
    pub(crate) fn create_topic(&mut self, topic: &TopicName, declare: &Declare) -> Result<Answer, Reason> {
        let config = &declare.declaration.topic_config();
        let name = static_name(&TOPICS, topic.as_str());
        let alternate = config.alternate_topic.as_ref().map(|to| static_name(&TOPICS, to.as_str()));
        if self.topics.contains_key(name) {
            declare.compare(&self.declarations[&declare.object], None).or(Err(Reason::TopicExists))?;
            return Ok(Answer::Created { is_new: false });
        }

        self.check_open()?;
        self.declarations.insert(declare.object.clone(), declare.declaration.clone());
        self.add_topic(name);
        self.routes_by_name.extend((config.routing == Routing::Name).then_some(name));
        self.delete_when_unused.extend(config.delete_when_unused.then_some(name));
        self.set_retained(name, config);
        self.alternates.extend(alternate.map(|to| (name, to)));
        self.set_window(name, config.message_id_window);
        Ok(Answer::Created { is_new: true })
    }

    pub(crate) fn configure_topic(
        &mut self,
        topic: &TopicName,
        config: &TopicConfig,
    ) -> Result<Answer, Reason> {
        let name = static_name(&TOPICS, topic.as_str());
        let alternate = config.alternate_topic.as_ref().map(|to| static_name(&TOPICS, to.as_str()));
        self.topics.get(name).ok_or(Reason::TopicNotFound)?;
        self.set_retained(name, config);
        self.delete_when_unused.remove(name);
        self.delete_when_unused.extend(config.delete_when_unused.then_some(name));
        self.alternates.remove(name);
        self.alternates.extend(alternate.map(|to| (name, to)));
        self.set_window(name, config.message_id_window);
        Ok(Answer::Done)
    }

    pub(crate) fn delete_topic(&mut self, name: &'static str, if_unused: bool) -> Result<Answer, Reason> {
        if if_unused && self.has_bindings(name) {
            return Err(Reason::TopicHasBindings);
        }

        let (id, messages) = self.topics.remove(name).ok_or(Reason::TopicNotFound)?;
        let end = messages.len() as u64;
        let backfill_name: &'static str = format!("{name} (deleted {id})").leak();
        self.deleted_topics.insert(id, DeletedTopic { name, backfill_name, messages });
        self.auto_created.remove(name);
        self.retained.remove(name);
        self.compacted.remove(name);
        self.routes_by_name.remove(name);
        self.delete_when_unused.remove(name);
        self.ids.windows.remove(name);
        self.ids.records.retain(|(topic, _), _| *topic != name);
        self.alternates.remove(name);

        for queue in self.queues.values_mut() {
            for filter in FILTERS {
                queue.unbind(name, filter, end);
            }
            queue.rename_topic(name, backfill_name);
        }
        for queue in QUEUES {
            self.backfill(queue, backfill_name);
        }

        let sources: Vec<&'static str> =
            self.topic_bindings.iter().filter(|(_, to, _)| *to == name).map(|(from, ..)| *from).collect();
        self.topic_bindings.retain(|(from, to, _)| *from != name && *to != name);
        sources.into_iter().for_each(|source| self.delete_if_unused(source));
        Ok(Answer::Done)
    }

    /// Deletes a topic that has just lost a binding, if that was its last and its settings ask for it.
    pub(crate) fn delete_if_unused(&mut self, name: &'static str) {
        if self.delete_when_unused.contains(name) && !self.has_bindings(name) {
            self.delete_topic(name, false).unwrap();
        }
    }

    fn has_bindings(&self, name: &str) -> bool {
        let mut bindings = self.queues.values().flat_map(|queue| queue.bindings.keys());
        bindings.any(|(topic, _)| *topic == name)
            || self.topic_bindings.iter().any(|(from, ..)| *from == name)
    }

    /// The messages of each topic, including the deleted ones.
    pub(crate) fn all_topics(&self) -> impl Iterator<Item = (TopicId, &Vec<StoredMessage>)> {
        let live = self.topics.values().map(|(id, messages)| (*id, messages));
        live.chain(self.deleted_topics.iter().map(|(id, topic)| (*id, &topic.messages)))
    }

    /// The name under which queues record their backfills from a topic, which may be deleted.
    pub(crate) fn backfill_name(&self, topic: TopicId) -> &'static str {
        let live = self.topics.iter().find(|(_, (id, _))| *id == topic);
        live.map_or_else(|| self.deleted_topics[&topic].backfill_name, |(name, _)| name)
    }

    /// The id and the messages of the topic with this [`Self::backfill_name`].
    pub(crate) fn backfill_source(&self, name: &str) -> Option<(TopicId, &[StoredMessage])> {
        let mut topics = self.all_topics().map(|(id, messages)| (id, messages.as_slice()));
        topics.find(|(id, _)| self.backfill_name(*id) == name)
    }

    fn set_retained(&mut self, name: &'static str, config: &TopicConfig) {
        self.retained.remove(name);
        let retained = config.retention_age.is_some() || config.retention_bytes.is_some();
        self.retained.extend(retained.then_some(name));
        self.compacted.remove(name);
        self.compacted.extend(config.compacted.then_some(name));
    }

    pub(crate) fn bind_topic(&mut self, from: &str, to: &str, filter: &Filter) -> Result<Answer, Reason> {
        let binding = self.topic_binding(from, to, filter)?;

        self.topic_bindings.insert(binding);
        Ok(Answer::Done)
    }

    pub(crate) fn unbind_topic(&mut self, from: &str, to: &str, filter: &Filter) -> Result<Answer, Reason> {
        let binding = self.topic_binding(from, to, filter)?;
        if !self.topic_bindings.remove(&binding) {
            return Err(Reason::BindingNotFound);
        }

        self.delete_if_unused(binding.0);
        Ok(Answer::Done)
    }

    fn topic_binding(
        &self,
        from: &str,
        to: &str,
        filter: &Filter,
    ) -> Result<(&'static str, &'static str, &'static str), Reason> {
        let (from, to) = (static_name(&TOPICS, from), static_name(&TOPICS, to));
        let both_exist = self.topics.contains_key(from) && self.topics.contains_key(to);
        if both_exist {
            Ok((from, to, static_name(&FILTERS, filter.as_str())))
        } else {
            Err(Reason::TopicNotFound)
        }
    }

    /// Whether the topic routes by name, and the routing key names this queue.
    pub(crate) fn is_named(&self, queue: &ModelQueue, topic: &str, routing_key: &str) -> bool {
        self.routes_by_name.contains(topic) && queue.name == routing_key
    }

    /// Whether the topic selects the queue by its name or by a binding.
    pub(crate) fn selects(&self, queue: &ModelQueue, topic: &str, routing_key: &str) -> bool {
        self.is_named(queue, topic, routing_key) || queue.selects(topic, routing_key)
    }

    /// Whether the topic selects any queue for the routing key.
    fn is_selected(&self, topic: &str, routing_key: &str) -> bool {
        self.queues.values().any(|queue| self.selects(queue, topic, routing_key))
    }

    /// The topics that receive a message that is published to `first` with this routing key.
    pub(crate) fn reached(&self, first: &'static str, routing_key: &str) -> BTreeSet<&'static str> {
        let (mut reached, mut remaining) = (BTreeSet::new(), vec![first]);
        while let Some(topic) = remaining.pop() {
            if !reached.insert(topic) {
                continue;
            }
            let bound = self
                .topic_bindings
                .iter()
                .filter(|(from, _, filter)| *from == topic && selects(filter, routing_key));
            let mut next: Vec<&'static str> = bound.map(|(_, to, _)| *to).collect();
            if next.is_empty() && !self.is_selected(topic, routing_key) {
                next.extend(self.alternates.get(topic).filter(|to| self.topics.contains_key(**to)));
            }
            remaining.extend(next);
        }
        reached
    }

    /// Whether the topic would retain this message.
    fn retains(&self, topic: &str, message: &StoredMessage) -> bool {
        self.retained.contains(topic)
            || (self.compacted.contains(topic) && message.options.key.is_some())
            || self.is_selected(topic, &message.routing_key)
    }

    pub(crate) fn check_routable(&self, publish: &PublishView<'_>) -> Result<(), Reason> {
        let name = static_name(&TOPICS, publish.topic);
        let subscribed = |routing_key: &str| {
            self.reached(name, routing_key).iter().any(|topic| self.is_selected(topic, routing_key))
        };
        let mut runs = publish.runs;
        let routable = !publish.mandatory || runs.all(|run| subscribed(run.routing_key));
        if routable { Ok(()) } else { Err(Reason::Unroutable) }
    }

    /// Appends one message to the topics that it reaches. Returns the queues that its own topic routes it to.
    fn append_everywhere(
        &mut self,
        source: Location,
        message: &StoredMessage,
        reached: BTreeSet<&'static str>,
    ) -> Vec<&'static str> {
        let mut locations: Vec<Location> = reached
            .into_iter()
            .map(|topic| Location { topic, offset: self.topics[topic].1.len() as u64 })
            .collect();
        locations.sort_by_key(|location| (*location != source, self.topics[location.topic].0));
        self.choose_copies(&message.routing_key, &locations);

        for Location { topic, offset } in locations {
            self.append(topic, std::slice::from_ref(message)).unwrap();

            if topic != source.topic {
                let origin = ExpectedProvenance {
                    topic: source.topic.to_owned(),
                    offset: source.offset,
                    stored: self.now,
                    deaths: Vec::new(),
                    failure: None,
                };
                self.provenance.insert((self.topics[topic].0, offset), origin);
            }
        }

        let published = (self.topics[source.topic].0, source.offset);
        let receivers = self
            .queues
            .values()
            .filter(|queue| queue.messages.last().is_some_and(|last| (last.topic, last.offset) == published));
        receivers.map(|queue| queue.name).collect()
    }

    /// Appends a publish to every topic that it reaches.
    pub(crate) fn publish(&mut self, publish: &PublishView<'_>) -> Result<Appended, Reason> {
        let name = static_name(&TOPICS, publish.topic);
        let (_, stored) = self.topics.get(name).ok_or(Reason::TopicNotFound)?;
        if let Some(first) = self.published_before(publish)? {
            return Ok(first);
        }
        self.check_routable(publish)?;
        if !self.committing {
            self.check_backlogs(std::slice::from_ref(publish))?;
        }
        let first = stored.len() as u64;
        let each = publish.runs.flat_map(|run| (0..run.count).map(move |_| run));
        let (timed, at) = (publish.runs.into_iter().any(|run| run.options.has_timing()), self.now);
        let store = |run: RunView<'_>| {
            let (routing_key, options) = (run.routing_key.to_owned(), run.options);
            StoredMessage {
                routing_key,
                options,
                at,
                timed,
                is_dead_letter: false,
                excluded: BTreeSet::new(),
            }
        };
        let messages: Vec<StoredMessage> = each.map(store).collect();
        let reached_topics: Vec<BTreeSet<&'static str>> =
            messages.iter().map(|message| self.reached(name, &message.routing_key)).collect();
        let stored = |(message, reached_topics): (&StoredMessage, &BTreeSet<&'static str>)| {
            reached_topics.iter().any(|topic| self.retains(topic, message))
        };
        let mut discarded: Vec<Discarded> = Vec::new();
        for (number, _) in
            (0u32..).zip(messages.iter().zip(&reached_topics)).filter(|(_, message)| !stored(*message))
        {
            match discarded.last_mut() {
                Some(range) if range.first + range.count == number => range.count += 1,
                _ => discarded.push(Discarded { first: number, count: 1 }),
            }
        }

        let mut routed = BTreeSet::new();
        for (offset, (message, reached)) in (first..).zip(messages.iter().zip(reached_topics)) {
            routed.extend(self.append_everywhere(Location { topic: name, offset }, message, reached));
        }

        let appended = Appended {
            first_offset: first,
            count: messages.len().try_into().unwrap(),
            routed: routed.len().try_into().unwrap(),
            discarded,
            duplicate_of: None,
            refused: Vec::new(),
        };
        self.remember(publish, &appended);
        Ok(appended)
    }
}

/// The name and the messages of a deleted topic.
#[derive(Clone, Debug)]
pub(crate) struct DeletedTopic {
    pub(crate) name: &'static str,
    backfill_name: &'static str,
    messages: Vec<StoredMessage>,
}

/// A message in a topic.
#[derive(Clone, Debug)]
pub(crate) struct StoredMessage {
    pub(crate) routing_key: String,
    pub(crate) options: MessageOptions,
    pub(crate) at: u64,
    /// Whether a message of the same publish has its own TTL, delay or delivery time.
    pub(crate) timed: bool,
    /// Whether the message is a dead letter.
    pub(crate) is_dead_letter: bool,
    /// Queues that must not receive the message although they are bound. This prevents dead-letter cycles.
    pub(crate) excluded: BTreeSet<&'static str>,
}
