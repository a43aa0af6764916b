//! Decides which messages of a queue have *failed*.
//!
//! All statistics, metrics and pages take the answer from here. It follows from the reasons of deaths, because a dead-letter
//! topic also carries delayed and ordinary messages.

use crate::vhost::{Queue, QueuePurpose, Topic, VhostState};
use crate::{Death, DeathReason};
use quorate_types::Millis;

/// The most blocks of a queue that are examined for dead letters. It bounds the cost of a summary.
const BLOCKS_EXAMINED_MAX: usize = 16;

/// The purpose of a queue and the numbers of its failed messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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

impl VhostState {
    pub(crate) fn health_of(&self, queue: &Queue) -> QueueHealth {
        let counters = &queue.counters;
        let purpose = self.purpose_of(queue);
        let health = QueueHealth {
            purpose,
            kept_dead_letters: counters.dead.saturating_sub(queue.dead_letters.pending.messages),
            failed: queue.event_totals().failed(purpose),
            ..QueueHealth::default()
        };

        match purpose {
            QueuePurpose::Work => {
                let queued_dead_letters = self.queued_dead_letters(queue);
                let has_no_others =
                    queued_dead_letters > 0 && queued_dead_letters == counters.ready + counters.delayed;
                let purpose = if has_no_others { QueuePurpose::DeadLetters } else { purpose };

                QueueHealth { purpose, queued_dead_letters, parked_from: queue.parked_from(), ..health }
            }
            QueuePurpose::Delay => {
                QueueHealth { next_release: queue.next_expiry().map(|expiry| expiry.at), ..health }
            }
            QueuePurpose::DeadLetters
            | QueuePurpose::StreamReader
            | QueuePurpose::DeadEnd
            | QueuePurpose::Session => health,
        }
    }

    /// Whether a death was a failure. `holder` has the message now, and is `None` if only a topic retains it.
    ///
    /// A message that expires has failed only if a consumer should have taken it. If its queue no longer exists, that was
    /// probably a temporary delay queue.
    pub(crate) fn is_failure(&self, death: &Death, holder: Option<&Queue>) -> bool {
        if death.reason != DeathReason::Expired {
            return true;
        }

        let origin = self.find_queue(death.queue.as_str());
        origin.is_some_and(|origin| {
            origin.was_consumed() || holder.is_none_or(Queue::only_collects_dead_letters)
        })
    }

    /// Number of failed messages that a topic retains although it has no binding. No queue counts them.
    pub(crate) fn dead_letters_in_topic(&self, topic: &Topic) -> u64 {
        let is_last_stop = topic.has_retention()
            && !topic.has_bindings()
            && self.config_counts.dead_letter_users.is_used(&topic.name);
        let starts_with_failure =
            is_last_stop
                && topic.blocks.iter().next().is_some_and(|(_, block)| {
                    block.death().is_some_and(|death| self.is_failure(death, None))
                });

        if starts_with_failure { topic.messages() } else { 0 }
    }

    /// Counts the failed messages up to the first other one. If all examined messages have failed, the rest counts too.
    fn queued_dead_letters(&self, queue: &Queue) -> u64 {
        if !queue.consumers.is_empty() {
            return 0;
        }

        let parts = queue.unleased_ending_after(0).flat_map(|(_, queued)| {
            let run = queued.messages();
            self.topics
                .get(&run.topic)
                .into_iter()
                .flat_map(move |topic| topic.split_by_block(run.offset, run.count))
        });

        let mut count = 0;
        for part in parts.take(BLOCKS_EXAMINED_MAX) {
            // A message that is back in the queue in which it failed is no longer a dead letter.
            if !part
                .block
                .death()
                .is_some_and(|death| death.queue != queue.name && self.is_failure(death, Some(queue)))
            {
                return count;
            }
            count += part.count;
        }

        queue.counters.ready + queue.counters.delayed
    }
}
