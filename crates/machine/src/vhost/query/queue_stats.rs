//! The statistics of one queue, and the rule that decides when it is *behind*.

use crate::message::counters::MessageCounters;
use crate::vhost::{DeadLettersView, Pause, QueueHealth};
use quorate_types::{BEHIND_AFTER, Millis, QueueName, RECENT_LOSS};
use serde::{Deserialize, Serialize};

/// The values of a queue that are cheap enough to read for all queues, in order to filter, sort and add them up.
///
/// Their size is fixed, and their cost does not depend on the length of the queue. [`crate::QueueView`] adds the rest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStats {
    /// The queue's name.
    pub name: QueueName,
    /// Number of attached consumers that are not passive.
    pub consumers: u32,
    /// Number of messages that the consumers can hold together. Consumers on standby do not count.
    pub credit: u64,
    /// Set while deliveries are paused.
    pub pause: Option<Pause>,
    /// Message counts by state and outcome.
    pub counters: MessageCounters,
    /// Bytes of all unsettled messages, if the backlog has a byte limit.
    pub backlog_bytes: Option<u64>,
    /// Log time at which the oldest ready or leased message became due: when it was stored, reached its scheduled time, or
    /// was redriven. A retry does not reset it, and priorities do not affect it. `None` in a queue that delays messages
    /// or holds only dead letters. For the reader of a stream, it is the time since which the reader has had no credit.
    ///
    /// Only the front of the queue is examined. A replayed message, or a message behind many scheduled messages, may be
    /// older than this time. Among consecutive messages with different delays, the time can be too late by the longest
    /// of the delays.
    pub oldest_due: Option<Millis>,
    /// Log time at which the queue last [dropped](crate::Cause::is_drop) a message.
    pub last_drop: Option<Millis>,
    /// The purpose of the queue, and its failed messages.
    pub health: QueueHealth,
    /// The dead letters retained in the queue.
    pub dead_letters: DeadLettersView,
}

impl QueueStats {
    /// The statistics of an empty queue that was never used.
    pub fn new(name: QueueName) -> Self {
        Self {
            name,
            consumers: 0,
            credit: 0,
            pause: None,
            counters: MessageCounters::default(),
            backlog_bytes: None,
            oldest_due: None,
            last_drop: None,
            health: QueueHealth::default(),
            dead_letters: DeadLettersView::default(),
        }
    }

    /// Number of ready and delayed messages that are not dead letters.
    pub fn waiting(&self) -> u64 {
        self.counters.ready + self.counters.delayed - self.health.queued_dead_letters
    }

    /// Whether a message has been due for longer than [`BEHIND_AFTER`]. A parked queue is not behind.
    pub fn is_behind(&self, now: Millis) -> bool {
        self.behind_key(now).after(BEHIND_AFTER) < now
    }

    /// A sort key that is lowest for the queue that is furthest behind. It is highest if no message is due, and for a parked
    /// queue.
    pub fn behind_key(&self, now: Millis) -> Millis {
        self.oldest_due.filter(|_| !self.health.is_parked(now)).unwrap_or(Millis::new(u64::MAX))
    }

    /// Whether a message was dropped within [`RECENT_LOSS`].
    pub fn has_recent_drop(&self, now: Millis) -> bool {
        self.last_drop.is_some_and(|at| now < at.after(RECENT_LOSS))
    }
}
