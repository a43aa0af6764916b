//! Queries on consumers, their leases and their demand.

use crate::WindowSize;
use crate::op::applied::LeaseRun;
use crate::vhost::{Consumer, ConsumerView, Queue, VhostState};
use quorate_types::{ConsumerId, Millis, NodeId, QueueName, SessionId};

impl VhostState {
    /// Whether a node has any consumer, including consumers of ended sessions that still hold leases.
    pub fn has_consumers_on_node(&self, node: NodeId) -> bool {
        self.consumers.values().any(|consumer| consumer.node == node)
    }

    /// Whether any consumer is attached.
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// The consumers that are attached to a node, ordered by ID. Excludes consumers of ended sessions.
    pub fn consumers_on_node(&self, node: NodeId) -> Vec<ConsumerView> {
        let on_node = self.consumers.values().filter(|c| c.node == node);
        let view = |c: &Consumer| {
            let queue = self.queues.get(&c.queue)?;
            queue.is_attached(c.id).then(|| queue.view_consumer(c))
        };
        on_node.filter_map(view).collect()
    }

    /// The consumers that are attached to a queue: ordered by rank if only one is active at a time, otherwise by
    /// ID. Excludes passive consumers.
    pub fn consumers_of_queue(&self, name: &QueueName) -> Vec<ConsumerView> {
        self.find_queue(name.as_str()).map_or_else(Vec::new, |queue| queue.view_consumers(&self.consumers))
    }

    /// The node sessions of a queue's consumers that are not passive, without duplicates.
    pub fn sessions_of_consumers(&self, name: &str) -> Vec<SessionId> {
        self.find_queue(name).map_or_else(Vec::new, Queue::sessions_of_consumers)
    }

    /// A consumer's leases, in order of position.
    pub fn leases_of(&self, consumer: ConsumerId) -> Vec<LeaseRun> {
        let Some(consumer) = self.consumers.get(&consumer) else { return Vec::new() };

        self.queues.get(&consumer.queue).map_or_else(Vec::new, |queue| queue.leases_of(consumer))
    }

    /// The parts of a granted run that the consumer still holds in the same attempt, in order of position. Empty if a
    /// seek has revoked the leases.
    pub fn still_leased(&self, consumer: ConsumerId, run: &LeaseRun) -> Vec<LeaseRun> {
        let Some(consumer) = self.consumers.get(&consumer) else { return Vec::new() };

        self.queues.get(&consumer.queue).map_or_else(Vec::new, |queue| queue.still_leased(consumer, run))
    }

    /// The consumer timeout of a consumer's queue. `None` if it has none, or if the consumer is not attached.
    pub fn consumer_timeout(&self, consumer: ConsumerId) -> Option<std::time::Duration> {
        let queue = self.queues.get(&self.consumers.get(&consumer)?.queue)?;
        queue.config().consumer_timeout
    }

    /// The number of messages that a consumer holds. 0 if the consumer does not exist.
    pub fn outstanding_of(&self, consumer: ConsumerId) -> u64 {
        self.consumers.get(&consumer).map_or(0, |consumer| consumer.outstanding)
    }

    /// Whether a node that has sent the first `sent` messages of a consumer must now submit [`crate::VhostOp::ReportSent`].
    /// `reported` is the number in its last report, and `size` the last size that it has asked for. Neither need be applied yet.
    pub fn needs_sent_report(
        &self,
        consumer: ConsumerId,
        reported: u64,
        sent: u64,
        size: WindowSize,
    ) -> bool {
        self.consumers
            .get(&consumer)
            .is_some_and(|consumer| consumer.send_window.needs_report(reported, sent, size.messages.into()))
    }

    /// Whether a consumer has received all messages that its queue can give it now. `sent` counts the granted messages that it has
    /// received, from the first. A consumer whose credit is used up is taken to wait for a higher one.
    pub fn is_drained(&self, consumer: ConsumerId, sent: u64, now: Millis) -> bool {
        let Some(consumer) = self.consumers.get(&consumer) else { return false };
        let Some(queue) = self.queues.get(&consumer.queue) else { return false };

        !queue.will_grant_more(consumer, &self.topics, now)
            && queue.leases_of(consumer).iter().all(|lease| lease.granted_before + lease.count <= sent)
    }

    /// Whether a message of a consumer's queue ends if it fails after this many attempts.
    pub fn is_last_attempt(&self, consumer: ConsumerId, attempts: u32) -> bool {
        let config = self.consumers.get(&consumer).and_then(|consumer| self.queue_config(consumer.queue));

        config.is_some_and(|config| config.is_last_attempt(attempts))
    }

    /// Number of small messages that the consumers of a queue would take at once, up to about `max`.
    pub fn free_credit_of(&self, name: &str, max: u64, now: Millis) -> u64 {
        self.find_queue(name).map_or(0, |queue| queue.free_credit(&self.consumers, max, 0, now))
    }

    /// Whether a queue has a consumer that wants messages from other brokers. As in RabbitMQ, a consumer with a negative priority
    /// does not, so that two federated queues do not pass messages back and forth.
    /// A worker that polls counts too.
    pub fn has_demand(&self, name: &str, now: Millis) -> bool {
        self.find_queue(name).is_some_and(|queue| queue.has_demand(&self.consumers, now))
    }

    /// Whether a pull from an empty queue must be written to the log, so that a link learns of the demand.
    pub fn must_record_poll(&self, name: &str, now: Millis) -> bool {
        !self.links.is_empty() && self.find_queue(name).is_some_and(|queue| queue.is_poll_outdated(now))
    }
}
