//! Tells a delay queue from a work queue.
//!
//! Both can have a time to live, a dead-letter topic and no consumer. A queue *delays* messages if no application takes
//! them from it, and an application uses the queue to which they expire. If neither queue is used, a consumer is missing.

use super::Queue;
use quorate_types::Millis;
use serde::{Deserialize, Serialize};

/// The most runs, and the most destinations, that are examined for one queue. It bounds the cost of its statistics.
pub(crate) const EXAMINED_MAX: usize = 16;
/// The purpose of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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

impl Queue {
    /// Whether applications take messages from the queue. An operator who moves messages or fetches a few does not count.
    pub(crate) fn was_consumed(&self) -> bool {
        self.attach_count > 0 || self.usage.pulled > self.usage.expired
    }

    /// Whether the queue has only ever received dead letters, which neither a consumer nor an expiry passes on.
    pub(crate) fn only_collects_dead_letters(&self) -> bool {
        !self.is_used() && self.config.dead_letter_topic.is_none()
    }

    /// Whether applications have consumed from the queue, or published to it.
    pub(crate) fn is_used(&self) -> bool {
        self.was_consumed() || self.usage.was_published_to
    }

    /// Whether the messages leave only by expiring into the dead-letter topic.
    pub(crate) fn waits_for_expiry(&self) -> bool {
        if self.was_consumed() || !self.consumers.is_empty() || self.config.dead_letter_topic.is_none() {
            return false;
        }
        if self.backlog() == 0 {
            // Each message can bring its own time to live.
            return self.config.ttl.is_some() || self.usage.expired > 0;
        }

        let mut runs = self.runs_from(0).take(EXAMINED_MAX);
        runs.all(|(_, run)| run.messages().label.expires > Millis::default())
    }

    /// The routing key with which every expired message enters the dead-letter topic, if they all have the same.
    pub(crate) fn routing_key_of_expired(&self) -> Option<&str> {
        // Without a binding, a queue receives only the messages that have its name as their routing key.
        let own_name = (self.binding_count == 0).then(|| self.name.as_str());

        self.config.dead_letter_routing_key.as_ref().map(|routing_key| routing_key.as_str()).or(own_name)
    }
}
