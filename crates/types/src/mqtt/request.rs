//! The requests that a connection passes to its session.

use super::{ClientId, Message, Qos, TopicFilter, Will};
use serde::{Deserialize, Serialize};

/// Opens a session, and ends any other connection that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// The name of the session.
    pub client_id: ClientId,
    /// Whether an existing session is discarded.
    pub clean_start: bool,
    /// How long the session outlives the connection. `u32::MAX` means forever.
    pub expiry_secs: u32,
    /// The will of this connection.
    pub will: Option<Will>,
    /// The most deliveries with QoS 1 and 2 that may be incomplete at a time, at least 1.
    pub receive_maximum: u16,
    /// How many of them may have QoS 2.
    pub qos_2_maximum: u16,
    /// Whether a refused message with QoS 1 or 2 ends the connection. MQTT 3.1.1 has no other way to report it. The messages
    /// behind it are then not stored, because the client will send them again.
    pub closes_on_refusal: bool,
}

/// Ends a connection. The default stands for a lost connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disconnect {
    /// Whether the will is not published.
    pub discards_will: bool,
    /// Replaces [`Connect::expiry_secs`].
    pub expiry_secs: Option<u32>,
}

/// A message from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish {
    /// The message.
    pub message: Message,
    /// Identifies a message with QoS 2 until the client releases it. 0 for QoS 0.
    pub packet_id: u16,
    /// The flag DUP: the client may have sent the message before.
    pub is_duplicate: bool,
}

/// Adds a filter to a session, or replaces the options of the filter with the same text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The filter.
    pub filter: TopicFilter,
    /// The options that the session keeps.
    pub options: SubscriptionOptions,
    /// Whether the session receives the matching retained messages. A shared subscription never does.
    pub retain_handling: RetainHandling,
}

/// The options of a subscription (§3.8.3.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionOptions {
    /// The highest QoS of a delivery.
    pub qos: Qos,
    /// Whether the client's own messages are left out.
    pub no_local: bool,
    /// Whether a delivery has the publisher's retain flag.
    pub retain_as_published: bool,
    /// The number that each delivery for this subscription carries.
    pub identifier: Option<u32>,
}

/// When a subscription begins with the retained messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetainHandling {
    /// Each time that the client subscribes.
    #[default]
    Always,
    /// Only if the session does not have the filter yet.
    IfNew,
    /// Never.
    Never,
}

/// An acknowledgement from the client, with its packet identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ack {
    /// `PUBACK`, or `PUBREC` with an error: a delivery is complete.
    Accepted(u16),
    /// `PUBREC`: the client has a delivery with QoS 2.
    Received(u16),
    /// `PUBCOMP`: the client has forgotten the identifier of a delivery.
    Completed(u16),
    /// `PUBREL`: the client will not repeat a message that it has published.
    Released(u16),
}
