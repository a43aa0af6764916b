//! The message counters of a queue, which account for every message that was ever routed to it.

use serde::{Deserialize, Serialize};

/// Exact message counts of one queue. After every log entry, each routed message is counted in exactly one state
/// (see [`Self::is_conserved`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCounters {
    /// All messages that were ever routed to the queue.
    pub routed: u64,
    /// Messages that are waiting for a consumer.
    pub ready: u64,
    /// Messages that are leased to a consumer.
    pub leased: u64,
    /// Messages that are waiting for their scheduled time, or for redelivery after a failed attempt.
    pub delayed: u64,
    /// Dead letters that the queue retains until they are redriven, are discarded or reach their maximum age.
    pub dead: u64,
    /// Messages that a consumer acked.
    pub acked: u64,
    /// Messages whose time to live ended, and that did not become dead letters.
    pub expired: u64,
    /// Messages that were moved to a dead-letter topic.
    pub dead_lettered: u64,
    /// Messages that failed or overflowed the backlog without becoming dead letters, and dead letters that exceeded
    /// their limits.
    pub dropped: u64,
    /// Messages that were removed by a purge, a seek or a cancel, discarded, or deleted with their topic.
    pub purged: u64,
    /// Deliveries that counted as an attempt and ended with the message being requeued. Not a state, so
    /// [`Self::is_conserved`] ignores it.
    pub redelivered: u64,
    /// All messages that were ever leased, once for each lease. Not a state either.
    pub delivered: u64,
}

impl MessageCounters {
    /// Number of ready, leased and delayed messages.
    pub fn unsettled(&self) -> u64 {
        self.ready + self.leased + self.delayed
    }

    /// RabbitMQ's figure `messages`, for a queue with this many dead letters that await their move. The other dead letters are no
    /// work for a consumer, and would keep an autoscaler from reaching zero.
    pub fn messages(&self, unmoved: u64) -> u64 {
        self.unsettled() + unmoved
    }

    /// Whether the counts of all states add up to `routed`.
    pub fn is_conserved(&self) -> bool {
        let states = [
            self.ready,
            self.leased,
            self.delayed,
            self.dead,
            self.acked,
            self.expired,
            self.dead_lettered,
            self.dropped,
            self.purged,
        ];
        states.iter().try_fold(0u64, |sum, n| sum.checked_add(*n)) == Some(self.routed)
    }
}
