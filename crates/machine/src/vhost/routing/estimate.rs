//! Answers questions about the routing of a topic's messages before the messages are known.

use super::Router;
use super::messages::STEPS_PER_HEADER;
use crate::message::provenance::Address;
use crate::vhost::Topic;
use quorate_types::TopicId;
use std::collections::BTreeSet;

/// The steps that are reserved for the content of a message. Few messages have more than 64 headers.
pub(crate) const STEPS_PER_CONTENT: u64 = 64 * STEPS_PER_HEADER;

impl<'a> Router<'a> {
    /// Estimates the steps for `count` messages that each match as many bindings as one message can.
    pub(crate) fn routing_steps_bound(&self, source: TopicId, count: u64) -> u64 {
        let steps: u64 = self.reachable_topics(source).map(Topic::steps_per_run_bound).sum();
        let in_stream = self.reachable_streams(source).map(Topic::steps_per_run_bound).max().unwrap_or(0);

        (steps + in_stream).saturating_mul(count.max(1))
    }

    /// Whether a message with this address may reach more than one queue.
    pub(crate) fn may_multiply(&self, address: &Address) -> bool {
        let topics = self
            .topic_names
            .get(address.topic.as_str())
            .into_iter()
            .flat_map(|topic| self.reachable_topics(topic));
        // A message can have several routing keys, unless its queue replaces them.
        let by_name = if address.routing_key.is_some() { 1 } else { self.queue_names.len() };

        let queues =
            topics.map(|topic| if topic.routes_by_name() { by_name } else { topic.bound_queues().len() });
        queues.sum::<usize>() > 1
    }

    /// Whether the headers or properties of a message in this topic can decide where it goes.
    pub(crate) fn may_route_by_content(&self, source: TopicId) -> bool {
        self.reachable_topics(source).any(Topic::needs_content)
            || self.reachable_streams(source).any(|stream| stream.needs_content() || self.forwards(stream))
    }

    /// The streams, if a message in this topic can reach one of them by its name.
    fn reachable_streams(self, source: TopicId) -> impl Iterator<Item = &'a Topic> {
        let streams = self
            .reachable_topics(source)
            .any(Topic::routes_by_name)
            .then(|| self.topic_names.streams().values());

        streams.into_iter().flatten().filter_map(move |id| self.topics.get(id))
    }

    /// A topic, and all topics to which a chain of bindings and alternate topics leads from there.
    pub(crate) fn reachable_topics(self, source: TopicId) -> impl Iterator<Item = &'a Topic> {
        let mut found = BTreeSet::from([source]);
        let mut pending = vec![source];

        std::iter::from_fn(move || {
            let topic = self.topics.get(&pending.pop()?)?;
            let next = topic.bound_topics().chain(self.alternate_topic_id(topic.config()));

            pending.extend(next.filter(|id| found.insert(*id)));
            Some(topic)
        })
    }
}
