//! The answers and messages that a session passes to its connection.

use super::{Message, Qos};
use crate::Refusal;

/// An answer to a request, or the news that messages are ready. Answers arrive in the order of their requests, when a
/// majority has the result on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The result of each message. A refused message with QoS 1 or 2 was stored nowhere.
    Published(Vec<Result<(), Refusal>>),
    /// The granted QoS of each filter.
    Subscribed(Vec<Result<Qos, Refusal>>),
    /// For each filter, whether the session had it.
    Unsubscribed(Vec<Result<bool, Refusal>>),
    /// The next packets of exchanges with QoS 2.
    Acknowledged(Vec<AckReply>),
    /// Deliveries can be read.
    Deliverable,
}

/// A packet that continues an exchange with QoS 2, with its packet identifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckReply {
    /// `PUBREL`: the delivery will not be repeated.
    Release(u16),
    /// `PUBCOMP`: the identifier is free for another message.
    Complete(u16),
}

/// A message for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The message with the QoS, the retain flag and the remaining time that apply to this client. Its properties are valid
    /// in a packet, whichever protocol has published it.
    pub message: Message,
    /// 0 for QoS 0. A message of the session has the same identifier on every connection.
    pub packet_id: u16,
    /// Whether the message may have been sent before.
    pub is_duplicate: bool,
    /// The identifiers of the matching subscriptions.
    pub subscription_ids: Vec<u32>,
}
