//! Describes the messages that new settings remove from a queue.

use crate::v1;
use quorate_topology::QueueConfig;

impl v1::QueueRemoval {
    /// The `messages` that a queue loses when its configuration changes from `old` to `new`.
    pub fn new(queue: &str, messages: u64, old: &QueueConfig, new: &QueueConfig) -> Self {
        let exchange = new.topic_for_removed_after(old);

        Self {
            queue: queue.to_owned(),
            messages,
            dead_letter_exchange: exchange.map(ToString::to_string),
            dead_letter_routing_key: exchange
                .and(new.dead_letter_routing_key.as_ref())
                .map(|key| key.as_str().to_owned()),
        }
    }
}
