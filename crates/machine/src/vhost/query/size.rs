//! How many messages and bytes the queues hold. Unlike views, these queries cost little for each queue.

use quorate_types::Millis;
use serde::{Deserialize, Serialize};

/// The length of a queue as RabbitMQ counts it, or the sum over several queues.
///
/// Unlike [`crate::QueueStats`], it is read without examining messages or routes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueLength {
    /// See [`crate::MessageCounters::messages`].
    pub messages: u64,
    /// Number of ready messages.
    pub ready: u64,
    /// Number of leased messages.
    pub unacked: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: u64,
    /// See [`crate::QueueView::oldest_stored`]. It takes a search, so it is set only on request.
    pub oldest_stored: Option<Millis>,
}

impl QueueLength {
    /// Adds another queue.
    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.ready += other.ready;
        self.unacked += other.unacked;
        self.consumers += other.consumers;
        self.oldest_stored = self.oldest_stored.into_iter().chain(other.oldest_stored).min();
    }
}

/// The size of a queue's messages in each state.
///
/// A queue with a limit in bytes knows the exact size of its payloads. For other queues, this is the stored size, which
/// includes the properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBytes {
    /// Bytes of the ready messages.
    pub ready: u64,
    /// Bytes of the leased messages.
    pub leased: u64,
    /// Bytes of all messages, including delayed messages and dead letters.
    pub total: u64,
}
