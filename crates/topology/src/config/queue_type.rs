//! [`QueueType`]: what a queue was created as.

use crate::ObjectType;
use serde::{Deserialize, Serialize};

/// The priority of the urgent messages in a quorum queue. All lower priorities count as 0.
pub const QUORUM_HIGH_PRIORITY: u8 = 5;

/// The type of a queue. All types are stored and replicated alike.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueType {
    /// By default, it delays retries, keeps rejected messages, and refuses publishes when it is full.
    #[default]
    Standard,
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
    /// The value of the setting `type`. Clients cannot choose an [internal](Self::is_internal) one.
    pub fn name(self) -> &'static str {
        match self {
            Self::Standard => "standard",
            Self::Classic => "classic",
            Self::Quorum => "quorum",
            Self::Reply => "direct-reply",
            Self::StreamReader => "stream-reader",
            Self::Delay => "delayed-message",
            Self::MqttSession => "mqtt-session",
            Self::MqttShare => "mqtt-share",
        }
    }

    /// The inverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        let all = [
            Self::Standard,
            Self::Classic,
            Self::Quorum,
            Self::Reply,
            Self::StreamReader,
            Self::Delay,
            Self::MqttSession,
            Self::MqttShare,
        ];
        all.into_iter().find(|one| one.name() == name)
    }

    /// The type whose defaults and policies apply.
    pub(crate) fn object_type(self) -> ObjectType {
        match self {
            Self::Standard | Self::Delay => ObjectType::Standard,
            Self::Quorum => ObjectType::Quorum,
            Self::Classic | Self::Reply | Self::StreamReader | Self::MqttSession | Self::MqttShare => {
                ObjectType::Classic
            }
        }
    }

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
