//! The input of routing by hash.

use super::Values;
use crate::table::{HASH_HEADER, HASH_PROPERTY};
use serde::{Deserialize, Serialize};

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

impl HashInput {
    pub(super) fn derive(values: &Values) -> Self {
        match values.text(HASH_PROPERTY) {
            "message_id" => Self::MessageId,
            "correlation_id" => Self::CorrelationId,
            "timestamp" => Self::Timestamp,
            _ => values.given.text(HASH_HEADER).map_or(Self::RoutingKey, |name| Self::Header(name.into())),
        }
    }
}
