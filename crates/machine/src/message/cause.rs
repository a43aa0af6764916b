//! The causes for which a copy of a message ends. `docs/reference/guarantees.md` says which setting or request allows each.

use serde::{Deserialize, Serialize};

/// Why a queue or a topic has given up its copy of a message, or has not taken it.
///
/// A message that becomes a dead letter has not ended, so it has no cause yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// A consumer acked it, or was sent it without acks.
    Acked,
    /// It was a dead letter, a due delayed message or redriven, and another queue or a topic has taken it.
    Moved,
    /// Its time to live ended.
    Expired,
    /// It was the oldest in a full queue with the overflow `drop-head`.
    OverLimit,
    /// A consumer rejected it.
    Rejected,
    /// Its last delivery failed.
    DeliveryLimit,
    /// It was a kept dead letter beyond the age or the size that its queue allows.
    DeadLetterLimit,
    /// No destination took the dead letter or the due delayed message.
    NotTaken,
    /// A user purged its queue.
    Purged,
    /// A user moved its queue to another point, or a replay has routed the dead letter again.
    Sought,
    /// A user cancelled the scheduled message.
    Cancelled,
    /// A user discarded the dead letter.
    Discarded,
    /// A user deleted its queue, or the lifetime of that queue ended.
    QueueDeleted,
    /// It matched no binding of a topic that does not retain it.
    Unrouted,
    /// A full queue or a forgotten MQTT session did not take it. Its publisher received a refusal, unless it was a dead letter
    /// or the queue is an MQTT session.
    Refused,
    /// It was a dead letter that would have returned to a queue without a rejection or a delay in between.
    Cycle,
    /// A queue or a topic already knew its ID.
    Duplicate,
    /// MQTT does not send it to this session, or the reader of a stream has passed it.
    Skipped,
    /// The retention of its topic or stream ended, or a newer message has its key.
    Retention,
    /// The user of its MQTT session was not allowed to read it at its delivery.
    Unauthorized,
}

impl Cause {
    /// Every cause.
    pub const ALL: [Self; 20] = [
        Self::Acked,
        Self::Moved,
        Self::Expired,
        Self::OverLimit,
        Self::Rejected,
        Self::DeliveryLimit,
        Self::DeadLetterLimit,
        Self::NotTaken,
        Self::Purged,
        Self::Sought,
        Self::Cancelled,
        Self::Discarded,
        Self::QueueDeleted,
        Self::Unrouted,
        Self::Refused,
        Self::Cycle,
        Self::Duplicate,
        Self::Skipped,
        Self::Retention,
        Self::Unauthorized,
    ];

    /// Whether the message is gone without an ack, although no user has asked to remove it. A duplicate is no drop,
    /// because its original has arrived.
    pub const fn is_drop(self) -> bool {
        match self {
            Self::Expired
            | Self::OverLimit
            | Self::Rejected
            | Self::DeliveryLimit
            | Self::DeadLetterLimit
            | Self::NotTaken
            | Self::Unrouted
            | Self::Refused
            | Self::Cycle
            | Self::Skipped
            | Self::Unauthorized => true,
            Self::Acked
            | Self::Moved
            | Self::Purged
            | Self::Sought
            | Self::Cancelled
            | Self::Discarded
            | Self::QueueDeleted
            | Self::Duplicate
            | Self::Retention => false,
        }
    }

    /// The stable name of the cause, as in metrics.
    pub const fn code(self) -> &'static str {
        match self {
            Self::Acked => "acked",
            Self::Moved => "moved",
            Self::Expired => "expired",
            Self::OverLimit => "over_limit",
            Self::Rejected => "rejected",
            Self::DeliveryLimit => "delivery_limit",
            Self::DeadLetterLimit => "dead_letter_limit",
            Self::NotTaken => "not_taken",
            Self::Purged => "purged",
            Self::Sought => "seek",
            Self::Cancelled => "cancelled",
            Self::Discarded => "discarded",
            Self::QueueDeleted => "queue_deleted",
            Self::Unrouted => "unrouted",
            Self::Refused => "refused",
            Self::Cycle => "cycle",
            Self::Duplicate => "duplicate",
            Self::Skipped => "skipped",
            Self::Retention => "retention",
            Self::Unauthorized => "unauthorized",
        }
    }
}

/// The number of copies that have ended with each cause.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removals {
    by_cause: [u64; Cause::ALL.len()],
    /// Number of attempts to remove messages for a cause that was not allowed. The messages were kept. Anything but 0 is a bug.
    pub forbidden: u64,
}

impl Removals {
    /// The count for one cause.
    pub fn of(&self, cause: Cause) -> u64 {
        self.by_cause[cause as usize]
    }

    pub(crate) fn count(&mut self, cause: Cause, copies: u64) {
        self.by_cause[cause as usize] = self.of(cause).saturating_add(copies);
    }

    /// Takes back up to `copies` of the messages that topics and queues have declined since the counts were `before`.
    pub(crate) fn uncount_arrivals(&mut self, before: &Self, mut copies: u64) {
        for cause in [Cause::Unrouted, Cause::Refused, Cause::Cycle, Cause::Skipped] {
            let declined = (self.of(cause) - before.of(cause)).min(copies);

            self.by_cause[cause as usize] -= declined;
            copies -= declined;
        }
    }

    pub(crate) fn add(&mut self, other: &Self) {
        Cause::ALL.into_iter().for_each(|cause| self.count(cause, other.of(cause)));
        self.forbidden = self.forbidden.saturating_add(other.forbidden);
    }
}
