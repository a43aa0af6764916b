//! Topics that hold delayed messages, like RabbitMQ's `x-delayed-message` exchange.
//!
//! Such a topic has a queue of the type [`Delay`](quorate_topology::QueueType::Delay), in which a message expires when it
//! is due. The leader then moves it back to the topic like a dead letter, but without a death. Only then do the bindings
//! decide where it goes.

use super::Topic;
use crate::delay_queue;
use quorate_types::QueueName;

impl Topic {
    /// The queue that holds the delayed messages, if the topic has delays.
    pub(crate) fn delay_queue(&self) -> Option<QueueName> {
        self.config.has_delays.then(|| delay_queue(self.name.as_str()))?
    }
}
