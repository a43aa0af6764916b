//! Answers questions about the routing of a topic's messages before the messages are known.

use super::STEPS_PER_ROUTE;
use super::messages::STEPS_PER_HEADER;
use crate::message::provenance::Address;
use crate::vhost::{Topic, VhostState};
use quorate_types::TopicId;
use std::collections::BTreeSet;

/// The steps that are reserved for the content of a message. Few messages have more than 64 headers.
pub(crate) const STEPS_PER_CONTENT: u64 = 64 * STEPS_PER_HEADER;

impl VhostState {
    /// The most steps that one more message can add to a publish to this topic. A caller that combines messages into one
    /// publish stays within [`quorate_types::Limits::steps_max`] by adding up these bounds.
    ///
    /// Takes time for each topic to which this one forwards, but not for bindings to queues. A message can take more steps
    /// if it has very many headers. Add [`Self::publish_steps_per_word_bound`] for each word of its routing keys.
    pub fn publish_steps_per_message_bound(&self, topic: &str) -> u64 {
        self.topic_names.get(topic).map_or(STEPS_PER_ROUTE, |id| self.routing_steps_bound(id, 1))
    }

    /// The most steps that each word of a routing key can add to a publish to this topic.
    pub fn publish_steps_per_word_bound(&self, topic: &str) -> u64 {
        self.topic_names
            .get(topic)
            .map_or(0, |id| self.reachable_topics(id).map(Topic::steps_per_word_bound).sum())
    }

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

        topics.map(|topic| if topic.routes_by_name() { by_name } else { topic.bindings.len() }).sum::<usize>()
            > 1
    }

    /// Whether the headers or properties of a message in this topic can decide where it goes.
    pub(crate) fn may_route_by_content(&self, source: TopicId) -> bool {
        self.reachable_topics(source).any(Topic::needs_content)
            || self.reachable_streams(source).any(|stream| stream.needs_content() || self.forwards(stream))
    }

    /// The streams, if a message in this topic can reach one of them by its name.
    fn reachable_streams(&self, source: TopicId) -> impl Iterator<Item = &Topic> {
        let streams = self
            .reachable_topics(source)
            .any(Topic::routes_by_name)
            .then(|| self.topic_names.streams().values());

        streams.into_iter().flatten().filter_map(|id| self.topics.get(id))
    }

    /// A topic, and all topics to which a chain of bindings and alternate topics leads from there.
    pub(crate) fn reachable_topics(&self, source: TopicId) -> impl Iterator<Item = &Topic> {
        let mut found = BTreeSet::from([source]);
        let mut pending = vec![source];

        std::iter::from_fn(move || {
            let topic = self.topics.get(&pending.pop()?)?;
            let next = topic.topic_bindings.keys().copied().chain(self.alternate_topic_id(&topic.config));

            pending.extend(next.filter(|id| found.insert(*id)));
            Some(topic)
        })
    }
}

impl Topic {
    /// The most queues that this topic's bindings select for one routing key.
    pub(crate) fn fan_out(&self) -> u64 {
        (self.index.without_headers().matches_max() + self.index.header_count())
            .min(self.bindings.len() as u64)
    }

    /// The most steps in this topic for messages that are all routed alike.
    pub(crate) fn steps_per_run_bound(&self) -> u64 {
        let index = self.index.without_headers();
        let targets = index.matches_max() + self.index.header_count() + u64::from(self.routes_by_name());
        // The topic stores the run too. Each target is matched, compared with its other copies, and routed.
        let routing = (1 + targets + u64::from(self.deduplicates())) * (3 + STEPS_PER_ROUTE);

        let buckets = if self.routes_by_hash() { self.bindings.len() + self.topic_bindings.len() } else { 0 };
        let content = if self.needs_content() { STEPS_PER_CONTENT + self.index.header_count() } else { 0 };

        routing + buckets as u64 + content + self.index.cost.fixed_words + index.shapes().fixed_words
    }

    /// The most steps in this topic for each word of a routing key.
    pub(crate) fn steps_per_word_bound(&self) -> u64 {
        let cost = self.index.cost;
        let shapes = self.index.without_headers().shapes();
        let floating_words = cost.floating_words + shapes.floating_words;

        floating_words + u64::from(cost.fixed_words + shapes.fixed_words + floating_words > 0)
    }
}
