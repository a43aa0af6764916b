//! Finds the purpose and the health of a queue. Both depend on other queues: the ones to which its messages expire, and the ones
//! in which they have failed.

use crate::op::publishes::{RunView, Runs};
use crate::vhost::queue::purpose::EXAMINED_MAX;
use crate::vhost::{Content, Messages, Queue, QueueHealth, QueuePurpose, Topic, VhostState};
use crate::{Death, DeathReason, MessageOptions};
use quorate_topology::QueueType;
use quorate_types::{QueueId, TopicId};

/// The most steps for routing one imagined message. A few dozen bindings on its way fit.
const ROUTING_STEPS_MAX: u64 = 1_000;

/// The receivers of a message.
#[derive(Default)]
struct Destinations {
    queues: Vec<QueueId>,
    streams: Vec<TopicId>,
    /// A topic retains the message.
    is_retained: bool,
}

impl VhostState {
    /// Whether a message with this address would reach a queue or a stream. Bindings that select by headers are assumed to
    /// match.
    pub fn may_route_to(&self, topic: &str, routing_key: &str, name: &str) -> bool {
        let Some(topic) = self.find_topic(topic) else { return false };
        let queue = self.find_queue(name).map(|queue| queue.id());
        let stream = self.topic_names.streams().get(name).copied();

        let destinations = self.destinations(topic, routing_key).unwrap_or_else(|| Destinations {
            queues: Vec::from_iter(queue.filter(|id| topic.is_bound_to(*id))),
            streams: Vec::from_iter(stream.filter(|id| topic.is_bound_to_topic(*id))),
            is_retained: false,
        });
        queue.is_some_and(|id| destinations.queues.contains(&id))
            || stream.is_some_and(|id| destinations.streams.contains(&id))
    }

    pub(crate) fn health_of(&self, queue: &Queue) -> QueueHealth {
        queue.health(self.purpose_of(queue), &self.topics, |death| self.is_failure(death, Some(queue)))
    }

    /// Whether a death was a failure. `holder` has the message now, and is `None` if only a topic retains it.
    ///
    /// A message that expires has failed only if a consumer should have taken it. If its queue no longer exists, that was
    /// probably a temporary delay queue.
    pub(crate) fn is_failure(&self, death: &Death, holder: Option<&Queue>) -> bool {
        if death.reason != DeathReason::Expired {
            return true;
        }

        let origin = self.find_queue(death.queue.as_str());
        origin.is_some_and(|origin| {
            origin.was_consumed() || holder.is_none_or(Queue::only_collects_dead_letters)
        })
    }

    /// Number of failed messages that a topic retains although it has no binding. No queue counts them.
    pub(crate) fn dead_letters_in_topic(&self, topic: &Topic) -> u64 {
        let is_last_stop = topic.has_retention()
            && !topic.has_bindings()
            && self.config_counts.dead_letter_users.is_used(topic.name());
        let starts_with_failure =
            is_last_stop && topic.starts_with_death(|death| self.is_failure(death, None));

        if starts_with_failure { topic.messages() } else { 0 }
    }

    /// The purpose of a queue, except that a queue with dead letters is still a work queue here.
    fn purpose_of(&self, queue: &Queue) -> QueuePurpose {
        match queue.config().queue_type {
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
                if visited.iter().any(|earlier| earlier.id() == destination.id()) {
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
        let topic = self.dead_letter_topic(queue.id()).and_then(|id| self.topics.get(&id));
        let Some(topic) = topic else { return Some(Destinations::default()) };

        let routing_key = queue.routing_key_of_expired();
        routing_key.and_then(|routing_key| self.destinations(topic, routing_key)).or_else(|| {
            let has_only_bindings = !topic.routes_by_name() && !self.router().forwards(topic);
            let queues = topic.bound_queues().take(EXAMINED_MAX + 1).collect();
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
        let routing = self.router().route_within(topic.id(), messages, &mut steps_left)?;

        let topics = routing.topics.iter().map(|reached| reached.topic);
        let routes = routing.topics.iter().flat_map(|reached| &reached.routes);

        (!routing.depends_on_content).then(|| Destinations {
            queues: routes.map(|route| route.queue).collect(),
            streams: topics.clone().filter(|id| self.is_stream(*id)).collect(),
            is_retained: topics.filter_map(|id| self.topics.get(&id)).any(Topic::has_retention),
        })
    }
}
