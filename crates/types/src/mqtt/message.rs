//! An MQTT message, independent of the packet that carries it.

use super::TopicPath;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The quality of service: how often a message may arrive (§4.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Qos {
    /// QoS 0: the message is not acknowledged, and is not sent again.
    #[default]
    AtMostOnce,
    /// QoS 1: the message is sent again until it is acknowledged.
    AtLeastOnce,
    /// QoS 2: the receiver also recognizes a repeated message by its packet identifier.
    ExactlyOnce,
}

impl Qos {
    /// The QoS with this number. `None` above 2.
    pub fn from_number(number: u8) -> Option<Self> {
        [Self::AtMostOnce, Self::AtLeastOnce, Self::ExactlyOnce].get(usize::from(number)).copied()
    }

    /// 0, 1 or 2.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// An application message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic name.
    pub topic: TopicPath,
    /// The content.
    pub payload: Bytes,
    /// The quality of service.
    pub qos: Qos,
    /// From a publisher: whether the message replaces the retained message of its topic name. An empty one removes it.
    pub retain: bool,
    /// The properties. MQTT 3.1.1 has none.
    pub properties: Properties,
}

/// The properties that travel from a publisher to its subscribers (§3.3.2.3).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Properties {
    /// 1 if the payload is UTF-8, and 0 if it is unspecified.
    pub payload_format: Option<u8>,
    /// The remaining time in which the message may be delivered.
    pub expiry_secs: Option<u32>,
    /// The application's name for the type of the payload.
    pub content_type: Option<String>,
    /// The topic name for a response.
    pub response_topic: Option<String>,
    /// Matches a response with its request.
    pub correlation_data: Option<Bytes>,
    /// Names and values, in order. A name may occur more than once.
    pub user_properties: Vec<(String, String)>,
}

/// A message that the broker publishes for a client whose connection is lost (§3.1.2.5).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    /// The message.
    pub message: Message,
    /// How long the broker waits for the client to resume its session. The end of the session ends the wait.
    pub delay_secs: u32,
}
