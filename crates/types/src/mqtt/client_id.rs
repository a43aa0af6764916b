//! [`ClientId`]: the name of an MQTT session.

use super::topic_path::check_text;
use super::{MqttNameError, SESSION_PREFIX};
use crate::{NAME_BYTES_MAX, QueueName};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The end of the name of a session's queue, as in RabbitMQ. The queue holds the messages of every QoS.
const SUFFIX: &str = "qos1";

/// The identifier that a client chooses for its session (§3.1.3.1). Ordered by [`Self::queue_name`], and cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientId(QueueName);

impl ClientId {
    /// The longest identifier, which still fits into the name of a queue.
    pub const BYTES_MAX: usize = NAME_BYTES_MAX - SESSION_PREFIX.len() - SUFFIX.len();

    /// Checks and wraps an identifier.
    ///
    /// # Errors
    /// [`MqttNameError`] if it is empty, too long, or has a control character.
    pub fn parse(text: &str) -> Result<Self, MqttNameError> {
        check_text(text, Self::BYTES_MAX)?;

        let queue = QueueName::parse(&format!("{SESSION_PREFIX}{text}{SUFFIX}"));
        queue.map(Self).map_err(|_| MqttNameError::TooLong { bytes_max: Self::BYTES_MAX })
    }

    /// The client whose session has this queue. `None` for other queues.
    pub fn of_queue(name: &str) -> Option<Self> {
        Self::parse(name.strip_prefix(SESSION_PREFIX)?.strip_suffix(SUFFIX)?).ok()
    }

    /// The identifier as text.
    pub fn as_str(&self) -> &str {
        let name = self.0.as_str();

        &name[SESSION_PREFIX.len()..name.len() - SUFFIX.len()]
    }

    /// The queue of the client's session.
    pub fn queue_name(&self) -> QueueName {
        self.0.clone()
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl TryFrom<String> for ClientId {
    type Error = MqttNameError;

    fn try_from(text: String) -> Result<Self, MqttNameError> {
        Self::parse(&text)
    }
}

impl From<ClientId> for String {
    fn from(id: ClientId) -> Self {
        id.as_str().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_identifier_fits_into_a_queue_name() {
        let text = "x".repeat(233);
        let id = ClientId::parse(&text).unwrap();

        assert_eq!(id.as_str(), text);
        assert_eq!(ClientId::of_queue(id.queue_name().as_str()), Some(id));
        assert_eq!(ClientId::parse(&"x".repeat(234)), Err(MqttNameError::TooLong { bytes_max: 233 }));
        assert_eq!(ClientId::of_queue("mqtt-subscription-qos1"), None);
    }
}
