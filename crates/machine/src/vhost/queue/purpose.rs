//! Tells a delay queue from a work queue.
//!
//! Both can have a time to live, a dead-letter topic and no consumer. A queue *delays* messages if no application takes
//! them from it, and an application uses the queue to which they expire. If neither queue is used, a consumer is missing.

use crate::MessageOptions;
use crate::op::publishes::{RunView, Runs};
use crate::vhost::{Content, Messages, Queue, Topic, VhostState};
use quorate_topology::QueueType;
use quorate_types::{Millis, QueueId, TopicId};
use serde::{Deserialize, Serialize};

/// The most runs, and the most destinations, that are examined for one queue. It bounds the cost of a summary.
const EXAMINED_MAX: usize = 16;
/// The most steps for routing one imagined message. A few dozen bindings on its way fit.
const ROUTING_STEPS_MAX: u64 = 1_000;

/// The purpose of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueuePurpose {
    /// Its messages wait for consumers.
    #[default]
    Work,
    /// It has no consumer, and its waiting messages have failed in other queues. They wait for an operator.
    DeadLetters,
    /// Its messages wait until they expire into a queue that an application uses.
    Delay,
    /// It is the position of one consumer in a stream. That consumer may read old messages on purpose.
    StreamReader,
    /// Its messages wait until they expire, but its dead-letter topic is missing or routes them to no other queue.
    DeadEnd,
    /// It is an MQTT session. Its messages may wait for a device that sleeps.
    Session,
}

/// How applications have used a queue, apart from attaching consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// The queue has been offered a message that was not a dead letter.
    pub(crate) was_published_to: bool,
    /// Number of messages that passive consumers have acked or rejected.
    pub(crate) pulled: u64,
    /// Number of messages whose time to live ended.
    pub(crate) expired: u64,
}

/// The receivers of a message.
#[derive(Default)]
struct Destinations {
    queues: Vec<QueueId>,
    streams: Vec<TopicId>,
    /// A topic retains the message.
    is_retained: bool,
}

impl Queue {
    /// Whether applications take messages from the queue. An operator who moves messages or fetches a few does not count.
    pub(super) fn was_consumed(&self) -> bool {
        self.attach_count > 0 || self.usage.pulled > self.usage.expired
    }

    /// Whether the queue has only ever received dead letters, which neither a consumer nor an expiry passes on.
    pub(super) fn only_collects_dead_letters(&self) -> bool {
        !self.is_used() && !self.passes_on_expired_messages()
    }

    fn is_used(&self) -> bool {
        self.was_consumed() || self.usage.was_published_to
    }

    fn passes_on_expired_messages(&self) -> bool {
        self.config.dead_letter_expired && self.config.dead_letter_topic.is_some()
    }

    /// Whether the messages leave only by expiring into the dead-letter topic.
    fn waits_for_expiry(&self) -> bool {
        if self.was_consumed() || !self.consumers.is_empty() || !self.passes_on_expired_messages() {
            return false;
        }
        if self.backlog() == 0 {
            // Each message can bring its own time to live.
            return self.config.ttl.is_some() || self.usage.expired > 0;
        }

        let mut runs = self.runs_from(0).take(EXAMINED_MAX);
        runs.all(|(_, run)| run.messages().label.expires > Millis::default())
    }
}

impl VhostState {
    /// Whether a message with this address would reach a queue or a stream. Bindings that select by headers are assumed to
    /// match.
    pub fn may_route_to(&self, topic: &str, routing_key: &str, name: &str) -> bool {
        let Some(topic) = self.find_topic(topic) else { return false };
        let queue = self.find_queue(name).map(|queue| queue.id);
        let stream = self.topic_names.streams().get(name).copied();

        let destinations = self.destinations(topic, routing_key).unwrap_or_else(|| Destinations {
            queues: Vec::from_iter(queue.filter(|id| topic.bindings.contains_key(id))),
            streams: Vec::from_iter(stream.filter(|id| topic.topic_bindings.contains_key(id))),
            is_retained: false,
        });
        queue.is_some_and(|id| destinations.queues.contains(&id))
            || stream.is_some_and(|id| destinations.streams.contains(&id))
    }

    /// The purpose of a queue, except that a queue with dead letters is still a work queue here.
    pub(super) fn purpose_of(&self, queue: &Queue) -> QueuePurpose {
        match queue.config.queue_type {
            QueueType::StreamReader => QueuePurpose::StreamReader,
            QueueType::Delay => QueuePurpose::Delay,
            QueueType::MqttSession => QueuePurpose::Session,
            _ if queue.waits_for_expiry() => self.follow_expired_messages(queue),
            _ => QueuePurpose::Work,
        }
    }

    /// Follows the messages through further delay queues. If their route is unknown, they are assumed to arrive.
    fn follow_expired_messages(&self, origin: &Queue) -> QueuePurpose {
        let mut visited = vec![origin];
        let mut is_retained = false;

        let mut next = 0;
        while let Some(&queue) = visited.get(next) {
            // A stream counts as used, because its readers exist only while they are attached.
            let destinations = self.destinations_of_expired(queue).filter(|found| found.streams.is_empty());
            let Some(destinations) = destinations else { return QueuePurpose::Delay };
            is_retained |= destinations.is_retained;

            for destination in destinations.queues.iter().filter_map(|id| self.queues.get(id)) {
                // A cycle of expiries drops the message.
                if visited.iter().any(|earlier| earlier.id == destination.id) {
                    continue;
                }
                if destination.is_used() || visited.len() == EXAMINED_MAX {
                    return QueuePurpose::Delay;
                }
                visited.push(destination);
            }
            next += 1;
        }

        if visited.len() > 1 || is_retained { QueuePurpose::Work } else { QueuePurpose::DeadEnd }
    }

    /// `None` if the destinations are unknown.
    fn destinations_of_expired(&self, queue: &Queue) -> Option<Destinations> {
        let topic = self.dead_letter_topic(queue.id).and_then(|id| self.topics.get(&id));
        let Some(topic) = topic.filter(|_| queue.config.dead_letter_expired) else {
            return Some(Destinations::default());
        };

        // Without a binding, a queue receives only the messages that have its name as their routing key.
        let own_name = (queue.binding_count == 0).then(|| queue.name.as_str());
        let routing_key = queue
            .config
            .dead_letter_routing_key
            .as_ref()
            .map(|routing_key| routing_key.as_str())
            .or(own_name);

        routing_key.and_then(|routing_key| self.destinations(topic, routing_key)).or_else(|| {
            let has_only_bindings = !topic.routes_by_name() && !self.forwards(topic);
            let queues = topic.bindings.keys().copied().take(EXAMINED_MAX + 1).collect();
            has_only_bindings.then(|| Destinations {
                queues,
                streams: Vec::new(),
                is_retained: topic.has_retention(),
            })
        })
    }

    /// `None` if the destinations depend on the headers of the message.
    fn destinations(&self, topic: &Topic, routing_key: &str) -> Option<Destinations> {
        let runs = [RunView { routing_key, count: 1, options: MessageOptions::default() }];
        let messages = Messages::new(Runs::Listed(&runs), Content::UNKNOWN);
        let mut steps_left = ROUTING_STEPS_MAX;
        let routing = self.route_within(topic.id, messages, &mut steps_left)?;

        let topics = routing.topics.iter().map(|reached| reached.topic);
        let routes = routing.topics.iter().flat_map(|reached| &reached.routes);

        (!routing.depends_on_content).then(|| Destinations {
            queues: routes.map(|route| route.queue).collect(),
            streams: topics.clone().filter(|id| self.is_stream(*id)).collect(),
            is_retained: topics.filter_map(|id| self.topics.get(&id)).any(Topic::has_retention),
        })
    }
}
