//! Runs: consecutive messages of a queue that are in the same state.

use crate::message::options::Label;
use crate::message::provenance::DeathReason;
use crate::vhost::{Topic, Topics};
use quorate_types::{ConsumerId, Millis, TopicId};
use serde::{Deserialize, Serialize};

/// A run of a queue's messages, in one of its three states.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QueuedRun {
    Ready(ReadyRun),
    Leased(Lease),
    Delayed(DelayedRun),
}

impl QueuedRun {
    /// The messages without their state. The attempts of leased messages include the current one.
    pub(crate) fn messages(&self) -> ReadyRun {
        match *self {
            Self::Ready(run) | Self::Delayed(DelayedRun { run, .. }) => run,
            Self::Leased(lease) => lease.to_ready(lease.attempt),
        }
    }

    pub(crate) fn is_leased(&self) -> bool {
        matches!(self, Self::Leased(_))
    }

    /// The `count` messages that follow the first `skipped`.
    pub(crate) fn part(&self, skipped: u64, count: u64) -> Self {
        match *self {
            Self::Ready(run) => Self::Ready(run.part(skipped, count)),
            Self::Leased(lease) => Self::Leased(lease.part(skipped, count)),
            Self::Delayed(DelayedRun { run, due }) => {
                Self::Delayed(DelayedRun { run: run.part(skipped, count), due })
            }
        }
    }
}

/// Consecutive messages that wait for a consumer. Also describes the messages of a run in another state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadyRun {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    /// Number of deliveries so far, including revoked deliveries ([`Label::revocations`]).
    pub(crate) attempts: u32,
    pub(crate) label: Label,
}

impl ReadyRun {
    /// The `count` messages that follow the first `skipped`.
    pub(crate) fn part(&self, skipped: u64, count: u64) -> Self {
        Self { offset: self.offset + skipped, count, label: self.label.after_skipping(skipped), ..*self }
    }

    /// The messages after a redrive at `now`: without attempts and time to live, and due from `now` on. If they were
    /// stored at different times, only the first has the exact due time, and the others appear to be due later.
    pub(crate) fn redriven(&self, reason: DeathReason, topic: Option<&Topic>, now: Millis) -> Self {
        let stored_at = topic.and_then(|topic| topic.stored_at(self.offset)).unwrap_or(now);
        let label = self.label.without_expiry().with_due_time(stored_at, now);
        Self { attempts: 0, label: Label { revocations: 0, redriven: Some(reason), ..label }, ..*self }
    }

    /// The size of the messages in their topic.
    pub(crate) fn stored_bytes(&self, topics: &Topics) -> u64 {
        topics.get(&self.topic).map_or(0, |topic| topic.bytes_in_range(self.offset, self.count))
    }

    /// Whether the run has the message at this offset of a topic.
    pub(crate) fn contains(&self, topic: TopicId, offset: u64) -> bool {
        self.topic == topic && offset.checked_sub(self.offset).is_some_and(|skipped| skipped < self.count)
    }

    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        self.topic == next.topic
            && self.attempts == next.attempts
            && self.offset + self.count == next.offset
            && self.label.can_merge_with(next.label)
    }

    /// Appends the messages of a run that continues this one.
    pub(super) fn append(&mut self, next: &Self) {
        let rest_secs = |run: &Self| if run.count > 1 { run.label.rest_due_after_secs } else { 0 };
        self.label.rest_due_after_secs = rest_secs(self).max(next.label.due_after_secs).max(rest_secs(next));
        self.count += next.count;
    }
}

/// Consecutive messages that are leased to one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    /// The number of this delivery attempt, starting at 1.
    pub(crate) attempt: u32,
    pub(crate) consumer: ConsumerId,
    /// When the lease was granted or last extended. The queue's current `consumer-timeout` counts from then. `None` if the lease
    /// never expires, because its consumer [could not learn of that](crate::vhost::Consumer::has_unanswered_acks).
    pub(crate) renewed_at: Option<Millis>,
    /// Number of messages granted to the consumer before the first message of this lease.
    pub(crate) granted_before: u64,
    /// Index of the log entry that created the lease.
    pub(crate) granted_in: u64,
    pub(crate) label: Label,
}

impl Lease {
    /// The `count` messages of the lease that follow its first `skipped` messages.
    pub(crate) fn part(&self, skipped: u64, count: u64) -> Self {
        let (offset, granted_before) = (self.offset + skipped, self.granted_before + skipped);
        Self { offset, granted_before, count, label: self.label.after_skipping(skipped), ..*self }
    }

    /// The messages as a ready run with this number of attempts.
    pub(crate) fn to_ready(self, attempts: u32) -> ReadyRun {
        let Self { topic, offset, count, label, .. } = self;
        ReadyRun { topic, offset, count, attempts, label }
    }
}

/// Consecutive messages that become ready together: scheduled messages, or failed messages in backoff. They keep their
/// positions while they wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayedRun {
    /// The run that becomes ready at `due`.
    pub(crate) run: ReadyRun,
    pub(crate) due: Millis,
}

impl DelayedRun {
    /// The due time of a parked run: the last second of the year 9999, which no delay reaches, and which every page can show.
    const PARKED_DUE: Millis = Millis::new(253_402_300_799_000);

    /// A run that waits for [`crate::MqttOp::Unpark`].
    pub(crate) fn parked(run: ReadyRun) -> Self {
        Self { run, due: Self::PARKED_DUE }
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.due == Self::PARKED_DUE
    }
}
