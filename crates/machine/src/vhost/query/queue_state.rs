//! A cheap look at one queue, for requests that need only its settings and two counts.

use crate::vhost::VhostState;
use quorate_topology::QueueConfig;
use quorate_types::{ConsumerId, Limits, Millis, QueueId, QueueName, SessionId};
use std::time::Duration;

/// The shortest time between two records of pulls from an empty queue.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of a queue, and how much it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueState<'a> {
    /// The queue's ID.
    pub id: QueueId,
    /// The queue's settings.
    pub config: &'a QueueConfig,
    /// Number of ready messages that no unfinished purge covers.
    pub ready: u64,
    /// Number of messages that were ever acked.
    pub acked: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: u32,
}

/// How far the messages of a queue are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueProgress {
    /// No message below this position is delivered again.
    pub lowest_unsettled: u64,
    /// Number of messages that are ready, or leased to the consumer that asks.
    pub waiting: u64,
}

impl VhostState {
    /// The progress of a queue, as one of its consumers sees it.
    pub fn queue_progress(&self, name: &str, consumer: Option<ConsumerId>) -> Option<QueueProgress> {
        let queue = self.find_queue(name)?;
        let held = consumer.and_then(|id| self.consumers.get(&id)).map_or(0, |consumer| consumer.outstanding);

        Some(QueueProgress {
            lowest_unsettled: queue.first_run().map_or(queue.next_position, |(position, _)| position),
            waiting: queue.ready_after_purge() + held,
        })
    }

    /// Whether a queue has a consumer that wants messages from other brokers. As in RabbitMQ, a consumer with a negative priority
    /// does not, so that two federated queues do not pass messages back and forth.
    /// A worker that polls counts too.
    pub fn has_demand(&self, name: &str, now: Millis) -> bool {
        let Some(queue) = self.find_queue(name) else { return false };

        now < queue.polled_at.after(2 * POLL_INTERVAL)
            || queue
                .consumers
                .iter()
                .any(|id| self.consumers.get(id).is_some_and(|consumer| consumer.priority >= 0))
    }

    /// Number of small messages that the consumers of a queue would take at once, up to about `max`.
    pub fn free_credit_of(&self, name: &str, max: u64, now: Millis) -> u64 {
        self.find_queue(name).map_or(0, |queue| self.free_credit(queue, max, 0, now))
    }

    /// Whether a message of a consumer's queue ends if it fails after this many attempts.
    pub fn is_last_attempt(&self, consumer: ConsumerId, attempts: u32) -> bool {
        let config = self.consumers.get(&consumer).and_then(|consumer| self.queue_config(consumer.queue));

        config.is_some_and(|config| config.is_last_attempt(attempts))
    }

    /// Whether a pull from an empty queue must be written to the log, so that a link learns of the demand.
    pub fn must_record_poll(&self, name: &str, now: Millis) -> bool {
        !self.links.is_empty()
            && self.find_queue(name).is_some_and(|queue| queue.polled_at.after(POLL_INTERVAL) <= now)
    }

    /// Whether a queue exists and has a binding.
    pub fn is_bound(&self, name: &str) -> bool {
        self.find_queue(name).is_some_and(|queue| queue.binding_count > 0)
    }

    /// Looks up a queue by name. Unlike [`Self::queue`], this allocates nothing and visits no bindings.
    pub fn queue_state(&self, name: &str) -> Option<QueueState<'_>> {
        let queue = self.find_queue(name)?;

        Some(QueueState {
            id: queue.id,
            config: &queue.config,
            ready: queue.ready_after_purge(),
            acked: queue.counters.acked,
            consumers: u32::try_from(queue.consumers.len()).unwrap_or(u32::MAX),
        })
    }

    /// The node sessions of a queue's consumers that are not passive, without duplicates.
    pub fn sessions_of_consumers(&self, name: &str) -> Vec<SessionId> {
        let consumers = self.find_queue(name).into_iter().flat_map(|queue| &queue.consumers);
        let mut sessions: Vec<SessionId> = consumers.map(|consumer| consumer.session).collect();

        sessions.dedup();
        sessions
    }

    /// The queues whose deletion would leave a topic unused, and so delete it. Empty if the topic would stay.
    ///
    /// The search stops after `bindings_max` bindings, so the result can be a sample.
    pub fn queues_that_keep(&self, topic: &str, bindings_max: usize) -> Vec<&QueueName> {
        let mut topics = Vec::from_iter(self.find_topic(topic));
        let mut names = Vec::new();
        let mut remaining = bindings_max;

        while let Some(topic) = topics.pop() {
            if !topic.config.delete_when_unused {
                return Vec::new();
            }

            let bound = topic.bindings.keys().take(remaining);
            remaining -= bound.len();
            names.extend(bound.filter_map(|id| Some(&self.queues.get(id)?.name)));

            let targets = topic.topic_bindings.keys().take(remaining);
            remaining -= targets.len();
            topics.extend(targets.filter_map(|id| self.topics.get(id)));
        }
        names
    }

    /// The settings of a queue, even if it was deleted and only its dead letters remain.
    pub fn queue_config(&self, id: QueueId) -> Option<&QueueConfig> {
        self.queues.get(&id).map(|queue| &queue.config)
    }

    /// Whether a key-ordered queue has ready messages for which its key window has no room.
    pub fn is_key_window_full(&self, name: &str, limits: &Limits) -> bool {
        self.find_queue(name).is_some_and(|queue| queue.is_key_window_full(limits))
    }
}
