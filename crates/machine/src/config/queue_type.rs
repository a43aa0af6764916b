//! [`QueueType`]: what a queue was created as.

use serde::{Deserialize, Serialize};

/// The priority of the urgent messages in a quorum queue. All lower priorities count as 0.
pub(crate) const QUORUM_HIGH_PRIORITY: u8 = 5;

/// The type of a queue. All types are stored and replicated alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueType {
    /// The queue was created without an AMQP type.
    #[default]
    Native,
    /// RabbitMQ's classic queue. Its single active consumer does not depend on the priorities of the consumers.
    Classic,
    /// RabbitMQ's quorum queue. By default, it has two priorities and a limit on attempts
    /// (<https://www.rabbitmq.com/docs/4.2/quorum-queues>).
    Quorum,
    /// Receives the direct replies of one AMQP channel or gRPC stream.
    Reply,
    /// The position of one consumer in a stream. It delivers each retained message once and in order, and skips the others.
    StreamReader,
    /// Holds the messages of a topic that [has delays](crate::TopicConfig::has_delays).
    Delay,
    /// Holds the messages of an MQTT session.
    MqttSession,
    /// Holds the messages of a shared subscription of MQTT.
    MqttShare,
}

impl QueueType {
    /// Whether the broker has created the queue for itself. It then counts towards no limit of a user, and has no policy
    /// unless it [belongs to MQTT](Self::is_mqtt).
    pub fn is_internal(self) -> bool {
        matches!(self, Self::Reply | Self::StreamReader | Self::Delay) || self.is_mqtt()
    }

    /// Whether only MQTT clients receive the messages of the queue.
    pub fn is_mqtt(self) -> bool {
        matches!(self, Self::MqttSession | Self::MqttShare)
    }
}
