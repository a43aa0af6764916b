//! [`MqttOp`]: the operations on MQTT sessions, wills and retained messages.

use super::publishes::Publishes;
use super::{Op, VhostOp};
use crate::message::options::MessageOptions;
use bytes::Bytes;
use quorate_types::ConsumerId;
use quorate_types::mqtt::{ClientId, Subscription, TopicFilter, TopicPath};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An operation of MQTT.
///
/// A connection is the only consumer of its session's queue. It acks with [`VhostOp::Settle`], and ends with
/// [`VhostOp::Detach`].
///
/// An operation that names a consumer is refused (`CONSUMER_NOT_FOUND`) after that connection has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "`VhostOp` already keeps it in a box")]
pub enum MqttOp {
    /// Ends the former connection of a session. Resumes, replaces or creates the session, and attaches a consumer.
    ///
    /// Refused (`PERMISSION_DENIED`) if the session belongs to another user. Answer: [`crate::Answer::Connected`].
    Connect(MqttConnect),
    /// Changes what happens after the connection.
    Configure {
        /// The connection.
        consumer: ConsumerId,
        /// Whether the will is removed.
        discards_will: bool,
        /// Replaces [`MqttConnect::expiry_secs`].
        expiry_secs: Option<u32>,
    },
    /// Adds or replaces a filter, and enqueues the matching retained messages.
    Subscribe {
        /// The connection.
        consumer: ConsumerId,
        /// The filter and its options.
        subscription: Subscription,
    },
    /// Removes a filter. Refused (`BINDING_NOT_FOUND`) if the
    /// session does not have it.
    Unsubscribe {
        /// The connection.
        consumer: ConsumerId,
        /// The text of the filter.
        filter: TopicFilter,
    },
    /// Publishes messages with their [`crate::MqttOptions`]. Only messages with QoS 0 that are not retained may share a publish.
    ///
    /// A message with QoS 0 is stored wherever it fits. Any other is refused as a whole if a queue is full, because its publisher may
    /// send it again. A full session only misses the message. Answer: [`crate::Answer::Published`].
    Publish {
        /// The connection.
        consumer: ConsumerId,
        /// The messages.
        publishes: Publishes,
        /// See [`quorate_types::mqtt::Connect::closes_on_refusal`].
        closes_on_refusal: bool,
    },
    /// Advances exchanges with QoS 2. Repeating a step has no effect.
    Handshake {
        /// The connection.
        consumer: ConsumerId,
        /// At most [`crate::Settlement::PER_OP_MAX`] steps, in order.
        steps: Vec<HandshakeStep>,
    },
    /// Publishes and removes a will that is [due](crate::VhostState::due_wills), whatever the limits of its queues. Does nothing
    /// if the will is gone, or if its client has an earlier one.
    PublishWill {
        /// The number of the will.
        number: u64,
        /// Its message. Without one, the will is only removed.
        publishes: Publishes,
    },
    /// Removes retained messages. No subscriber is informed. Answer: [`crate::Answer::Purged`].
    DeleteRetained {
        /// Selects the messages by their topic names.
        filter: TopicFilter,
    },
    /// Asks a connection to submit the packets that it has received, because its client has connected again. A takeover would
    /// refuse its last messages, and would publish the will although the client has sent `DISCONNECT`.
    ///
    /// Does nothing if that connection has ended. See [`crate::VhostState::awaits_flush`].
    RequestFlush {
        /// The former connection.
        former: ConsumerId,
    },
    /// Answers [`Self::RequestFlush`].
    ConfirmFlush {
        /// The connection.
        consumer: ConsumerId,
    },
    /// Makes the oldest [parked](crate::Verdict::Park) messages ready, within the budget of the entry. The connection repeats this until
    /// none is left.
    Unpark {
        /// The connection.
        consumer: ConsumerId,
        /// Whether the messages get new positions. [`crate::VhostState::mqtt_unpark`] says when they must.
        to_end: bool,
    },
}

/// The arguments of [`MqttOp::Connect`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttConnect {
    /// The new connection.
    pub consumer: ConsumerId,
    /// The name of the session.
    pub client_id: ClientId,
    /// `None` if authentication is disabled.
    pub user: Option<MqttUser>,
    /// The user of the existing session, if that has no claim to it. The session then passes to `user`.
    pub replaces: Option<MqttUser>,
    /// Whether wills wait for the end of a shortage. A client that keeps reconnecting then keeps only its latest ones.
    pub limits_due_wills: bool,
    /// Whether an existing session is discarded.
    pub clean_start: bool,
    /// How long the session outlives the connection. `u32::MAX` means forever.
    pub expiry_secs: u32,
    /// How long the client may be absent after the connection, before its session misses new messages while it is far behind.
    /// `None` means forever.
    pub absence_max: Option<Duration>,
    /// The will of this connection.
    pub will: Option<MqttWill>,
    /// The credit of the consumer.
    pub credit: u32,
}

/// The user for which a session or a will acts, also while its client is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttUser {
    /// The user's name.
    pub name: String,
    /// The roles that the client's token has named. They replace the permissions of a stored user.
    pub roles: Option<Vec<String>>,
}

impl From<&str> for MqttUser {
    fn from(name: &str) -> Self {
        Self { name: name.to_owned(), roles: None }
    }
}

/// A will, in the form in which it is published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MqttWill {
    /// The topic name.
    pub topic: TopicPath,
    /// An encoded `quorate.v1.Message`.
    pub message: Bytes,
    /// The options of the message.
    pub options: MessageOptions,
    /// The time from the end of the connection until the will is due.
    pub delay: Duration,
}

/// One step of an exchange with QoS 2 (MQTT 5 §4.3.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandshakeStep {
    /// `PUBREC`: acks the message at this position. Its packet identifier stays in use.
    Received(u64),
    /// `PUBCOMP`: frees the packet identifier of this position.
    Completed(u64),
    /// `PUBREL`: forgets this packet identifier of a published message.
    Released(u16),
    /// Like `Received`, for a message that is not sent again, but whose identifier the client may still know.
    Skipped(u64),
    /// The connection is about to release a block of [`crate::UnknownIds`].
    Clearing,
    /// The client has answered the release of the block with this identifier.
    Cleared(u16),
    /// Like `Skipped`, for a message that the user may no longer read.
    Denied(u64),
}

impl MqttOp {
    /// The connection that sends the operation.
    pub fn consumer(&self) -> Option<ConsumerId> {
        match self {
            Self::Connect(MqttConnect { consumer, .. })
            | Self::Configure { consumer, .. }
            | Self::Subscribe { consumer, .. }
            | Self::Unsubscribe { consumer, .. }
            | Self::Publish { consumer, .. }
            | Self::Handshake { consumer, .. }
            | Self::Unpark { consumer, .. }
            | Self::ConfirmFlush { consumer } => Some(*consumer),
            Self::PublishWill { .. } | Self::DeleteRetained { .. } | Self::RequestFlush { .. } => None,
        }
    }
}

impl From<MqttOp> for VhostOp {
    fn from(op: MqttOp) -> Self {
        Self::Mqtt(Box::new(op))
    }
}

impl From<MqttOp> for Op {
    fn from(op: MqttOp) -> Self {
        Self::Vhost(op.into())
    }
}
