//! A cheap look at one queue, for requests that need only its settings and two counts.

use quorate_topology::QueueConfig;
use quorate_types::QueueId;

/// The settings of a queue, and how much it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueState<'a> {
    /// The queue's ID.
    pub id: QueueId,
    /// The queue's settings.
    pub config: &'a QueueConfig,
    /// Number of ready messages that no unfinished purge covers.
    pub ready: u64,
    /// Number of messages that were ever acked.
    pub acked: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: u32,
}

/// How far the messages of a queue are settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueProgress {
    /// No message below this position is delivered again.
    pub lowest_unsettled: u64,
    /// Number of messages that are ready, or leased to the consumer that asks.
    pub waiting: u64,
}
