//! How many messages and bytes the queues hold. Unlike views, these queries cost little for each queue.

use crate::message::counters::MessageCounters;
use quorate_types::QueueName;
use serde::{Deserialize, Serialize};

/// The counts of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLength<'a> {
    /// The queue's name.
    pub name: &'a QueueName,
    /// Message counts by state and outcome.
    pub counters: &'a MessageCounters,
    /// See [`crate::DeadLettersView::unmoved`].
    pub unmoved: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: usize,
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
