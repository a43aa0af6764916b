//! The arguments of [`crate::VhostOp::ResolveDeadLetters`] and [`crate::VhostOp::MoveDeadLetters`].

use crate::message::options::MessageOptions;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Where dead letters are in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterSource {
    /// The queue gave up on the messages, and retains them itself. They are selected by their numbers.
    Retained,
    /// The messages came from a dead-letter topic, and wait in the queue. They are selected by their positions.
    Queued,
}

/// An action on dead letters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterAction {
    /// Moves each message to the end of the queue that gave up on it, with an attempt count of 0
    /// and no time to live. Skips the message if that queue no longer exists, or is a *delay queue*: it lets
    /// messages expire into a dead-letter topic, and has no consumer.
    Redrive,
    /// Deletes the messages. Skips messages that have only passed through a delay queue.
    Discard,
}

/// An inclusive range of dead-letter numbers, or of positions. Numbers without a dead letter are ignored, because a
/// dead letter may have been removed since it was listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRange {
    /// The first number.
    pub first: u64,
    /// The last number (inclusive).
    pub last: u64,
}

impl DeadLetterRange {
    /// All dead letters.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };
    /// The most ranges in one operation.
    pub const PER_OP_MAX: usize = 10_000;
}

/// Pending dead letters with consecutive numbers, and the routing key and options with which they were published.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRun {
    /// The first number.
    pub first: u64,
    /// Number of dead letters.
    pub count: u64,
    /// The routing key, or a [list of routing keys](quorate_types::ROUTING_KEY_SEPARATOR).
    pub routing_key: String,
    /// A dead letter keeps only its key and its priority. A message whose delay has ended keeps all options.
    pub options: MessageOptions,
    /// The encoded message without its payload, and with the headers of its death. If routing needs it and it is missing, the
    /// dead letters stay pending.
    pub content: Option<Bytes>,
    /// The size of each payload. The leader leaves it out unless a queue has a limit in bytes.
    pub payload_bytes: Option<u32>,
}
