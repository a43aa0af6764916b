//! Reports of *finished* messages, which have left their queue permanently. The state keeps no record of
//! individual finished messages, so `apply` returns these reports separately.

use super::provenance::DeathReason;
use crate::message::cause::Cause;
use quorate_types::{ConsumerId, Millis, QueueId, TopicId};

/// Consecutive messages of a topic that left a queue permanently, all with the same outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinishedRun {
    /// The queue that the messages left.
    pub queue: QueueId,
    /// The topic of the messages.
    pub topic: TopicId,
    /// The offset of the first message.
    pub offset: u64,
    /// Number of messages.
    pub count: u64,
    /// Why the messages left the queue.
    pub cause: Cause,
    /// The counter of the queue that has them now.
    pub outcome: Outcome,
    /// Number of delivery attempts.
    pub attempts: u32,
    /// The consumer that held the messages, if they were leased.
    pub consumer: Option<ConsumerId>,
    /// The log time at which the messages were finished.
    pub at: Millis,
}

/// How messages left a queue permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A consumer acked the messages.
    Acked,
    /// The time to live ended, and the messages did not become dead letters.
    Expired,
    /// The messages were moved to a dead-letter topic.
    DeadLettered {
        /// Why the messages were dead-lettered.
        reason: DeathReason,
        /// The dead-letter topic.
        topic: TopicId,
        /// The offset of the first message in the dead-letter topic. The other messages have consecutive offsets.
        offset: u64,
    },
    /// The messages failed or overflowed the backlog without becoming dead letters, or were dead letters that reached
    /// their maximum age.
    Dropped {
        /// Why the messages had failed, if they had.
        reason: Option<DeathReason>,
    },
    /// The messages were removed by a purge, a seek or a cancel, were discarded as dead letters, or were deleted with
    /// their topic or queue.
    Purged,
    /// The messages were dead letters, and returned to the queue. This outcome alone is not final. It is reported because
    /// a redrive removes the failure from the state.
    Redriven {
        /// Why the messages had been dead-lettered.
        reason: DeathReason,
        /// The log time of that failure.
        dead_lettered_at: Millis,
    },
}

impl FinishedRun {
    /// Extends this run by `next`, if `next` directly follows it and finished in the same way. Returns whether the runs
    /// were merged.
    pub(crate) fn try_merge(&mut self, next: &Self) -> bool {
        let is_continuation = self.offset.checked_add(self.count) == Some(next.offset)
            && (self.queue, self.topic, self.cause) == (next.queue, next.topic, next.cause)
            && (self.attempts, self.consumer, self.at) == (next.attempts, next.consumer, next.at)
            && self.outcome.advanced_by(self.count) == Some(next.outcome);
        if is_continuation {
            self.count += next.count;
        }
        is_continuation
    }

    /// The report for the single message at `offset`; `None` if that message is not in this run.
    pub(crate) fn message_at(&self, offset: u64) -> Option<Self> {
        let skipped = offset.checked_sub(self.offset).filter(|skipped| *skipped < self.count)?;
        Some(Self { offset, count: 1, outcome: self.outcome.advanced_by(skipped)?, ..*self })
    }
}

impl Outcome {
    /// The outcome of the messages that remain after skipping the first `skipped`.
    fn advanced_by(self, skipped: u64) -> Option<Self> {
        Some(match self {
            Self::DeadLettered { reason, topic, offset } => {
                Self::DeadLettered { reason, topic, offset: offset.checked_add(skipped)? }
            }
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::SessionId;

    fn finished(offset: u64, count: u64, outcome: Outcome) -> FinishedRun {
        FinishedRun {
            queue: QueueId::new(1),
            topic: TopicId::new(2),
            offset,
            count,
            cause: Cause::Acked,
            outcome,
            attempts: 1,
            consumer: Some(ConsumerId { session: SessionId::new(3), number: 4 }),
            at: Millis::new(5),
        }
    }

    #[test]
    fn adjacent_runs_with_the_same_outcome_are_merged() {
        let mut run = finished(0, 3, Outcome::Acked);
        assert!(run.try_merge(&finished(3, 2, Outcome::Acked)));
        assert_eq!(run, finished(0, 5, Outcome::Acked));
        let next = finished(5, 1, Outcome::Acked);
        let others = [
            finished(6, 1, Outcome::Acked),
            finished(5, 1, Outcome::Purged),
            FinishedRun { attempts: 2, ..next },
            FinishedRun { consumer: None, ..next },
            FinishedRun { at: Millis::new(6), ..next },
            FinishedRun { topic: TopicId::new(1), ..next },
            FinishedRun { queue: QueueId::new(2), ..next },
        ];
        assert!(others.iter().all(|other| !run.try_merge(other)));
        assert_eq!(run, finished(0, 5, Outcome::Acked));
    }

    #[test]
    fn dead_letters_are_merged_only_if_adjacent_in_both_topics() {
        let to =
            |offset| Outcome::DeadLettered { reason: DeathReason::Rejected, topic: TopicId::new(9), offset };
        let mut run = finished(4, 2, to(100));
        assert!(!run.try_merge(&finished(6, 1, to(103))));
        assert!(run.try_merge(&finished(6, 1, to(102))));
        assert_eq!(run.message_at(5), Some(finished(5, 1, to(101))));
        assert_eq!([run.message_at(3), run.message_at(7)], [None, None]);
    }
}
