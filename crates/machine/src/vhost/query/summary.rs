//! Summaries of queues: the few values that are needed to filter, sort and add up all of them. This module also
//! defines when a queue is *behind*.

use quorate_types::{BEHIND_AFTER, Millis, QueueName};

/// A small description of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSummary {
    /// The queue's name.
    pub name: QueueName,
    /// Number of messages that were ever routed to the queue.
    pub routed: u64,
    /// See [`crate::MessageCounters::delivered`].
    pub delivered: u64,
    /// Number of ready and delayed messages.
    pub unleased: u64,
    /// Number of leased messages.
    pub leased: u64,
    /// Number of dead letters that are stored in the queue.
    pub dead: u64,
    /// See [`crate::QueueView::oldest_due`]. `None` for a parked queue.
    pub oldest_due: Option<Millis>,
    /// Number of ready and delayed messages that are not dead letters.
    pub waiting: u64,
    /// See [`crate::QueueHealth::dead_letters`].
    pub dead_letters: u64,
    /// Whether a consumer is attached.
    pub has_consumers: bool,
    /// Whether deliveries are paused.
    pub is_paused: bool,
    /// See [`crate::QueueActivity::has_recent_drop`].
    pub has_recent_drop: bool,
}

impl QueueSummary {
    /// Number of ready, leased and delayed messages.
    pub fn unsettled(&self) -> u64 {
        self.unleased + self.leased
    }

    /// Whether a message has been due for longer than [`BEHIND_AFTER`].
    pub fn is_behind(&self, now: Millis) -> bool {
        self.behind_key().after(BEHIND_AFTER) < now
    }

    /// A sort key that is lowest for the queue that is furthest behind. It is highest if no message is due.
    pub fn behind_key(&self) -> Millis {
        self.oldest_due.unwrap_or(Millis::new(u64::MAX))
    }
}
