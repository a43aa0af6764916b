//! Queries on topics, and on the messages that they store.

use crate::message::block_slice::BlockSlice;
use crate::message::event::MessageRef;
use crate::vhost::{Queue, Topic, TopicView, TraceRoute, VhostState};
use quorate_topology::{Destination, TopicConfig};
use quorate_types::{Millis, QueueName, Selector, TopicId, TopicName};
use std::ops::Bound::{Excluded, Unbounded};

/// The most runs (ranges of messages in one state) that one trace visits across all queues, to bound its cost.
const TRACED_RUNS_MAX: u32 = 100_000;

impl VhostState {
    /// The selectors of the bindings from a topic to a queue, or to another topic. Empty if one of the two does not exist.
    pub fn selectors_between(&self, source: &str, destination: &Destination) -> Vec<&Selector> {
        let Some(source) = self.find_topic(source) else { return Vec::new() };

        match destination {
            Destination::Queue(name) => self
                .find_queue(name.as_str())
                .into_iter()
                .flat_map(|queue| source.selectors_for(queue.id()))
                .collect(),
            Destination::Exchange(name) => self
                .find_topic(name.as_str())
                .into_iter()
                .flat_map(|topic| source.selectors_for_topic(topic.id()))
                .collect(),
        }
    }

    /// Whether a topic exists.
    pub fn has_topic(&self, name: &TopicName) -> bool {
        self.topic_names.get(name.as_str()).is_some()
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &TopicName) -> Option<TopicView> {
        self.find_topic(name.as_str()).map(|topic| self.view_topic(topic))
    }

    /// The place of the next message that a topic will receive.
    pub fn topic_end(&self, name: &str) -> Option<MessageRef> {
        self.find_topic(name).map(|topic| topic.message_at(topic.next_offset()))
    }

    /// The settings of a topic. Unlike [`Self::topic`], it takes no time for the topic's bindings.
    pub fn topic_config(&self, name: &str) -> Option<&TopicConfig> {
        self.find_topic(name).map(|topic| topic.config())
    }

    /// The name of a topic, even if it was deleted and only its unsettled messages remain.
    pub fn topic_name(&self, id: TopicId) -> Option<&TopicName> {
        self.topics.get(&id).map(|t| t.name())
    }

    /// All topics, ordered by name.
    pub fn topics(&self) -> Vec<TopicView> {
        self.topic_names
            .ids()
            .filter_map(|id| self.topics.get(&id))
            .map(|topic| self.view_topic(topic))
            .collect()
    }

    /// The names of all topics, in order of creation.
    pub fn topic_names(&self) -> impl Iterator<Item = &TopicName> {
        self.live_topics().map(|topic| topic.name())
    }

    /// The topics that were created after the one with this ID, in order of creation.
    pub fn topics_after(&self, id: TopicId) -> impl Iterator<Item = (TopicId, &TopicName)> {
        let later = self.topics.range((Excluded(id), Unbounded));

        later.filter(|(_, topic)| topic.is_listed()).map(|(id, topic)| (*id, topic.name()))
    }

    /// The queues whose deletion would leave a topic unused, and so delete it. Empty if the topic would stay.
    ///
    /// The search stops after `bindings_max` bindings, so the result can be a sample.
    pub fn queues_that_keep(&self, topic: &str, bindings_max: usize) -> Vec<&QueueName> {
        let mut topics = Vec::from_iter(self.find_topic(topic));
        let mut names = Vec::new();
        let mut remaining = bindings_max;

        while let Some(topic) = topics.pop() {
            if !topic.config().delete_when_unused {
                return Vec::new();
            }

            let bound = topic.bound_queues().take(remaining);
            remaining -= bound.len();
            names.extend(bound.filter_map(|id| self.queues.get(&id).map(Queue::name)));

            let targets = topic.bound_topics().take(remaining);
            remaining -= targets.len();
            topics.extend(targets.filter_map(|id| self.topics.get(&id)));
        }
        names
    }

    /// Locations of the retained messages in `offset..offset + count`, in order of offset.
    pub fn locate(&self, topic: TopicId, offset: u64, count: u64) -> Vec<BlockSlice> {
        self.topics.get(&topic).map_or_else(Vec::new, |topic| topic.locate(offset, count))
    }

    /// The first retained offset with a timestamp at or after `time`, or else the next offset.
    pub fn offset_at(&self, topic: TopicId, time: Millis) -> u64 {
        self.topics.get(&topic).map_or(0, |topic| topic.offset_at(time))
    }

    /// The first offset from `from` on at which a topic stores a message.
    pub fn next_stored_offset(&self, topic: TopicId, from: u64) -> Option<u64> {
        self.topics.get(&topic)?.next_stored_offset(from)
    }

    /// Offset of the oldest of a topic's newest `count` retained messages. Searches at most 10,000 blocks.
    pub fn offset_of_newest(&self, topic: TopicId, count: u64) -> u64 {
        self.topics.get(&topic).map_or(0, |topic| topic.offset_of_newest(count))
    }

    /// Identifies the virtual host's timeline. Log indexes and offsets of another timeline name other messages.
    pub fn timeline(&self) -> u64 {
        self.first_offset
    }

    /// Whether a topic keeps this message for its readers, regardless of any queue.
    pub fn is_retained(&self, message: MessageRef) -> bool {
        if self.mqtt.retained.topic == Some(message.topic) {
            return self.mqtt.retained.get(message.offset).is_some();
        }

        self.topics.get(&message.topic).is_some_and(|topic| {
            (topic.has_retention() || topic.is_compacted()) && topic.block_at(message.offset).is_some()
        })
    }

    /// The queues that hold a message or may still receive it, in order of creation. Visits up to 100,000 runs, and also lists the
    /// queues that it could not search completely.
    pub fn trace(&self, message: MessageRef) -> Vec<TraceRoute> {
        let Some(topic) = self.topics.get(&message.topic) else { return Vec::new() };
        if !topic.may_be_queued(message.offset) {
            return Vec::new();
        }

        let mut visits_left = TRACED_RUNS_MAX;
        let routes = self.live_queues().filter_map(|queue| {
            let (occurrences, is_complete) =
                queue.find_occurrences(message, &mut visits_left, &self.topics, &self.consumers);
            let awaits_backfill =
                topic.backfill(queue.id()).is_some_and(|backfill| backfill.cursor <= message.offset);

            (awaits_backfill || !occurrences.is_empty() || !is_complete).then(|| TraceRoute {
                queue: queue.name().clone(),
                awaits_backfill,
                occurrences,
                is_complete,
            })
        });
        routes.collect()
    }

    pub(super) fn view_topic(&self, topic: &Topic) -> TopicView {
        topic.view(self.dead_letters_in_topic(topic), &self.topics, &self.queues)
    }
}
