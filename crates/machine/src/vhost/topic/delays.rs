//! Topics that hold delayed messages, like RabbitMQ's `x-delayed-message` exchange.
//!
//! Such a topic has a queue of the type [`QueueType::Delay`], in which a message expires when it is due. The leader then
//! moves it back to the topic like a dead letter, but without a death. Only then do the bindings decide where it goes.

use quorate_topology::{QueueType, Settings};
use quorate_types::{QueueName, TopicName};

use super::Topic;
use crate::context::Context;
use crate::{Invalid, OpError, VhostState, delay_queue};

impl Topic {
    /// The queue that holds the delayed messages, if the topic has delays.
    pub(crate) fn delay_queue(&self) -> Option<QueueName> {
        self.config.has_delays.then(|| delay_queue(self.name.as_str()))?
    }
}

impl VhostState {
    /// Creates the queue for a topic that is about to be created.
    pub(crate) fn add_delay_queue(&mut self, topic: &TopicName, ctx: &mut Context) -> Result<(), OpError> {
        let name = delay_queue(topic.as_str()).ok_or(Invalid::TopicName)?;
        let settings = Settings::new().dead_letter_exchange(topic.as_str());
        self.declare_internal_queue(&name, QueueType::Delay, settings, ctx).map(drop)
    }
}
