//! A bounded history of the messages that were finished (acked, expired, dead-lettered, dropped or purged) most
//! recently.
//!
//! The history stores runs of messages that left a queue with the same outcome.

use super::finished::FinishedRun;
use quorate_types::{Millis, TopicId};
use std::collections::VecDeque;

/// Number of recent runs that a new run may be merged into. More than one, because the runs of several consumers
/// interleave.
const MERGE_LOOKBACK: usize = 8;

/// The most recently finished runs of all queues of a shard.
///
/// The history is not replicated state: each replica keeps its own, from the time at which it started recording.
/// Replicating a record of every message would cost too much for the few messages that are ever traced.
#[derive(Clone, Debug)]
pub struct History {
    runs: VecDeque<FinishedRun>,
    since: Millis,
}

impl History {
    /// The most runs that are retained, at about 100 bytes each. The oldest run is evicted first.
    pub const RUNS_MAX: usize = 10_000;

    /// Creates an empty history that starts at log time `since`.
    pub fn new(since: Millis) -> Self {
        Self { runs: VecDeque::new(), since }
    }

    /// The log time after which the history is complete.
    pub fn since(&self) -> Millis {
        self.since
    }

    /// Records the runs that one log entry finished.
    pub fn record(&mut self, finished: &[FinishedRun]) {
        for finished_run in finished {
            if self.runs.iter_mut().rev().take(MERGE_LOOKBACK).any(|run| run.try_merge(finished_run)) {
                continue;
            }
            if self.runs.len() == Self::RUNS_MAX
                && let Some(oldest) = self.runs.pop_front()
            {
                self.since = self.since.max(oldest.at);
            }
            self.runs.push_back(*finished_run);
        }
    }

    /// The recorded outcomes of one message in all queues, oldest first. A queue occurs several times if
    /// the message was routed to it again.
    pub fn outcomes_of(&self, topic: TopicId, offset: u64) -> Vec<FinishedRun> {
        self.runs.iter().filter(|run| run.topic == topic).filter_map(|run| run.message_at(offset)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::finished::Outcome;
    use quorate_types::QueueId;

    fn acked(topic: u64, offset: u64, at: u64) -> FinishedRun {
        FinishedRun {
            queue: QueueId::new(1),
            topic: TopicId::new(topic),
            offset,
            count: 1,
            cause: crate::Cause::Acked,
            outcome: Outcome::Acked,
            attempts: 1,
            consumer: None,
            at: Millis::new(at),
        }
    }

    #[test]
    fn interleaved_runs_are_merged_and_each_message_is_found() {
        let mut history = History::new(Millis::new(5));
        for offset in 0..1_000 {
            history.record(&[acked(1, offset, 7), acked(2, offset, 7)]);
        }
        assert_eq!(history.runs.len(), 2);
        assert_eq!(history.outcomes_of(TopicId::new(2), 999), [acked(2, 999, 7)]);
        assert_eq!(history.outcomes_of(TopicId::new(2), 1_000), []);
        assert_eq!(history.since(), Millis::new(5));
        history.record(&[acked(2, 3, 9)]);
        assert_eq!(history.outcomes_of(TopicId::new(2), 3), [acked(2, 3, 7), acked(2, 3, 9)]);
    }

    #[test]
    fn evicting_the_oldest_runs_advances_the_start_time() {
        let mut history = History::new(Millis::new(0));
        let max = History::RUNS_MAX as u64;
        (0..max + 3).for_each(|n| history.record(&[acked(1, n * 2, n)]));
        assert_eq!(history.runs.len(), History::RUNS_MAX);
        assert_eq!((history.since(), history.outcomes_of(TopicId::new(1), 4)), (Millis::new(2), Vec::new()));
        assert_eq!(history.outcomes_of(TopicId::new(1), 6), [acked(1, 6, 3)]);
    }
}
