//! The input of routing by hash, and its name in settings.

use quorate_types::HeaderMatch;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The part of a message whose hash selects its destination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashInput {
    /// The routing key.
    #[default]
    RoutingKey,
    /// The text of the header with this name.
    Header(Box<str>),
    /// The ID that the publisher gave the message.
    MessageId,
    /// The AMQP property `correlation_id`.
    CorrelationId,
    /// The AMQP property `timestamp`.
    Timestamp,
}

/// The text is not a [`HashInput`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a hash needs routing_key, message_id, correlation_id, timestamp, or header:NAME with a name of 1 to 255 bytes"
)]
pub struct InvalidHashInput;

impl FromStr for HashInput {
    type Err = InvalidHashInput;

    fn from_str(text: &str) -> Result<Self, InvalidHashInput> {
        let header =
            text.strip_prefix("header:").filter(|name| (1..=HeaderMatch::BYTES_MAX).contains(&name.len()));
        let mut others =
            [Self::RoutingKey, Self::MessageId, Self::CorrelationId, Self::Timestamp].into_iter();

        match header {
            Some(name) => Ok(Self::Header(name.into())),
            None => others.find(|input| input.to_string() == text).ok_or(InvalidHashInput),
        }
    }
}

impl fmt::Display for HashInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RoutingKey => f.write_str("routing_key"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::MessageId => f.write_str("message_id"),
            Self::CorrelationId => f.write_str("correlation_id"),
            Self::Timestamp => f.write_str("timestamp"),
        }
    }
}
