//! Decides what a queue is used for, which of its messages have *failed*, and whether it can be *behind*.
//!
//! All statistics, metrics and pages take these answers from here. They follow from the settings of the queue and from the
//! reasons of deaths, and never from bindings: a dead-letter topic also carries delayed and ordinary messages.

use crate::shard::{Queue, Shard, Topic};
use crate::{Death, DeathReason, QueueType};
use quorate_types::Millis;

/// The most blocks of a queue that are examined for dead letters. It bounds the cost of a summary.
const BLOCKS_EXAMINED_MAX: usize = 16;

/// The purpose of a queue. Only a work queue can be behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueuePurpose {
    /// Its messages wait for consumers.
    #[default]
    Work,
    /// It has no consumer, and its waiting messages have failed in other queues. They wait for an operator.
    DeadLetters,
    /// Its messages wait until they expire into an existing dead-letter topic, and it has never had a consumer.
    Delay,
    /// It is the position of one consumer in a stream. That consumer may read old messages on purpose.
    StreamReader,
}

/// The purpose of a queue and the numbers of its failed messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueHealth {
    /// The purpose of the queue.
    pub purpose: QueuePurpose,
    /// Number of dead letters that the queue keeps, without dead letters that are about to move to its dead-letter topic.
    pub kept_dead_letters: u64,
    /// Number of messages at the front of the queue that have failed in other queues. 0 while it has a consumer.
    pub queued_dead_letters: u64,
    /// Number of messages that were ever dead-lettered, dropped or expired. 0 if that is the purpose of the queue.
    pub failed: u64,
    /// When the next message leaves a delay queue.
    pub next_release: Option<Millis>,
}

impl QueueHealth {
    /// Number of dead letters that wait for an operator.
    pub fn dead_letters(&self) -> u64 {
        self.kept_dead_letters + self.queued_dead_letters
    }
}

impl Queue {
    /// Whether applications take messages from the queue. This tells a work queue whose consumers have stopped from a delay
    /// queue with the same settings. An operator who fetches a few messages of a delay queue does not count.
    fn was_consumed(&self) -> bool {
        self.attach_count > 0 || self.counters.acked > self.counters.dead_lettered
    }
}

impl Shard {
    pub(crate) fn health_of(&self, queue: &Queue) -> QueueHealth {
        let counters = &queue.counters;
        let kept_dead_letters = counters.dead.saturating_sub(queue.dead_letters.pending_count());
        let health = QueueHealth { kept_dead_letters, ..QueueHealth::default() };

        if queue.config.queue_type == QueueType::StreamReader {
            return QueueHealth { purpose: QueuePurpose::StreamReader, ..health };
        }
        if self.delays_messages(queue) {
            let next_release = queue.next_expiry().map(|expiry| expiry.at);
            return QueueHealth { purpose: QueuePurpose::Delay, next_release, ..health };
        }

        let queued_dead_letters = self.queued_dead_letters(queue);
        let has_only_dead_letters =
            queued_dead_letters > 0 && queued_dead_letters == counters.ready + counters.delayed;

        QueueHealth {
            purpose: if has_only_dead_letters { QueuePurpose::DeadLetters } else { QueuePurpose::Work },
            queued_dead_letters,
            failed: counters.dead + counters.dead_lettered + counters.dropped + counters.expired,
            ..health
        }
    }

    /// Whether a death was a failure. A message that expires has failed only if a consumer should have taken it. If its
    /// queue no longer exists, that was probably a temporary delay queue.
    pub(crate) fn is_failure(&self, death: &Death) -> bool {
        death.reason != DeathReason::Expired
            || self.find_queue(death.queue.as_str()).is_some_and(Queue::was_consumed)
    }

    /// Number of failed messages that a topic retains although it has no binding. No queue counts them.
    pub(crate) fn dead_letters_in_topic(&self, topic: &Topic) -> u64 {
        let is_last_stop = topic.has_retention()
            && !topic.has_bindings()
            && self.config_counts.dead_letter_users.is_used(&topic.name);
        let starts_with_failure = is_last_stop
            && topic
                .blocks
                .iter()
                .next()
                .is_some_and(|(_, block)| block.death().is_some_and(|death| self.is_failure(death)));

        if starts_with_failure { topic.messages() } else { 0 }
    }

    fn delays_messages(&self, queue: &Queue) -> bool {
        let config = &queue.config;
        if config.queue_type == QueueType::Delay {
            return true;
        }
        if queue.was_consumed() || !config.dead_letter_expired || self.dead_letter_topic(queue.id).is_none() {
            return false;
        }

        match queue.next_unleased(0) {
            Some((_, run)) => run.label.expires > Millis::default(),
            // Without a time to live of its own, the queue has delayed messages that brought theirs.
            None => config.ttl.is_some() || queue.counters.dead + queue.counters.dead_lettered > 0,
        }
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
            if !part.block.death().is_some_and(|death| death.queue != queue.name && self.is_failure(death)) {
                return count;
            }
            count += part.count;
        }

        queue.counters.ready + queue.counters.delayed
    }
}
