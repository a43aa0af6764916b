//! Topics that hold delayed messages, like RabbitMQ's `x-delayed-message` exchange.
//!
//! Such a topic has a queue of the type [`QueueType::Delay`], in which a message expires when it is due. The leader then
//! moves it back to the topic like a dead letter, but without a death. Only then do the bindings decide where it goes.

use quorate_types::{QueueName, TopicName};

use super::Topic;
use crate::context::Context;
use crate::op_error::refuse_if;
use crate::{Annotations, Invalid, OpError, QueueConfig, QueueType, Shard, delay_queue};

impl Topic {
    /// The queue that holds the delayed messages, if the topic has delays.
    pub(crate) fn delay_queue(&self) -> Option<QueueName> {
        self.config.has_delays.then(|| delay_queue(self.name.as_str()))?
    }
}

impl Shard {
    /// Creates the queue for a topic that is about to be created.
    pub(crate) fn add_delay_queue(&mut self, topic: &TopicName, ctx: &mut Context) -> Result<(), OpError> {
        refuse_if!(self.place.shards.is_sharded(), Invalid::DelaysWithShards(topic.clone()));

        let name = delay_queue(topic.as_str()).ok_or(Invalid::TopicName)?;
        let config = QueueConfig {
            queue_type: QueueType::Delay,
            dead_letter_topic: Some(topic.clone()),
            dead_letter_expired: true,
            ..QueueConfig::default()
        };
        self.create_queue(&name, &config, &Annotations::new(), false, ctx).map(drop)
    }
}
