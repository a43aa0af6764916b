//! Decides which messages of a queue have *failed*.
//!
//! All statistics, metrics and pages take the answer from here. It follows from the reasons of deaths, because a dead-letter
//! topic also carries delayed and ordinary messages.

use super::poison::Poison;
use crate::Death;
use crate::vhost::{Queue, QueuePurpose, Topics};
use quorate_types::Millis;
use serde::{Deserialize, Serialize};

/// The most blocks of a queue that are examined for dead letters. It bounds the cost of its statistics.
const BLOCKS_EXAMINED_MAX: usize = 16;

/// The purpose of a queue and the numbers of its failed messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueHealth {
    /// The purpose of the queue.
    pub purpose: QueuePurpose,
    /// Number of dead letters that the queue keeps, without dead letters that are about to move to its dead-letter topic.
    pub kept_dead_letters: u64,
    /// Number of messages at the front of the queue that have failed in other queues. 0 while it has a consumer.
    pub queued_dead_letters: u64,
    /// See [`crate::EventCounts::failed`]. It counts from the creation of the queue.
    pub failed: u64,
    /// When the next message leaves a delay queue.
    pub next_release: Option<Millis>,
    /// From this time on the queue is *parked*: it has never had a consumer, has stopped growing, and keeps its messages.
    /// A parked queue is not behind.
    pub parked_from: Option<Millis>,
    /// The poison messages of a work queue. A node of release 0.1.0 leaves the field out of its catalog.
    #[serde(default)]
    pub poison: Poison,
}

impl QueueHealth {
    /// See [`Self::parked_from`].
    pub fn is_parked(&self, now: Millis) -> bool {
        self.parked_from.is_some_and(|from| from <= now)
    }

    /// Number of dead letters that wait for an operator.
    pub fn dead_letters(&self) -> u64 {
        self.kept_dead_letters + self.queued_dead_letters
    }
}

impl Queue {
    /// The health of a queue with this purpose. A work queue that holds only failed messages gets another purpose.
    pub(crate) fn health(
        &self,
        purpose: QueuePurpose,
        topics: &Topics,
        is_failure: impl Fn(&Death) -> bool,
    ) -> QueueHealth {
        let counters = &self.counters;
        let health = QueueHealth {
            purpose,
            kept_dead_letters: counters.dead.saturating_sub(self.dead_letters.pending.messages),
            failed: self.event_totals().failed(purpose),
            ..QueueHealth::default()
        };

        match purpose {
            QueuePurpose::Work => {
                let queued_dead_letters = self.queued_dead_letters(topics, is_failure);
                let has_no_others =
                    queued_dead_letters > 0 && queued_dead_letters == counters.ready + counters.delayed;
                let purpose = if has_no_others { QueuePurpose::DeadLetters } else { purpose };
                let poison = if has_no_others { Poison::default() } else { self.poison() };

                QueueHealth {
                    purpose,
                    queued_dead_letters,
                    parked_from: self.parked_from(),
                    poison,
                    ..health
                }
            }
            QueuePurpose::Delay => {
                QueueHealth { next_release: self.next_expiry().map(|expiry| expiry.at), ..health }
            }
            QueuePurpose::DeadLetters
            | QueuePurpose::StreamReader
            | QueuePurpose::DeadEnd
            | QueuePurpose::Session => health,
        }
    }

    /// Counts the failed messages up to the first other one. If all examined messages have failed, the rest counts too.
    fn queued_dead_letters(&self, topics: &Topics, is_failure: impl Fn(&Death) -> bool) -> u64 {
        if !self.consumers.is_empty() {
            return 0;
        }

        let parts = self.unleased_ending_after(0).flat_map(|(_, queued)| {
            let run = queued.messages();
            topics
                .get(&run.topic)
                .into_iter()
                .flat_map(move |topic| topic.split_by_block(run.offset, run.count))
        });

        let mut count = 0;
        for part in parts.take(BLOCKS_EXAMINED_MAX) {
            // A message that is back in the queue in which it failed is no longer a dead letter.
            if !part.block.death().is_some_and(|death| death.queue != self.name && is_failure(death)) {
                return count;
            }
            count += part.count;
        }

        self.counters.ready + self.counters.delayed
    }
}
