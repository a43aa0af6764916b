//! Summaries of queues: the few values that are needed to filter, sort and add up all of them. This module also
//! defines when a queue is *behind*.

use crate::vhost::{Queue, QueuePurpose, ReadyRun, VhostState};
use quorate_topology::LINK_QUEUE_PREFIX;
use quorate_types::{BEHIND_AFTER, Millis, QueueName};

/// The most ready runs, and the most leases, that a search for the oldest message examines. It bounds the cost of a summary.
const RUNS_EXAMINED_MAX: usize = 8;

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

impl VhostState {
    /// Summaries of all queues, in order of creation.
    pub fn queue_summaries(&self, now: Millis) -> Vec<QueueSummary> {
        let mut summaries = Vec::with_capacity(self.queue_names.len());
        summaries.extend(self.live_queues().map(|queue| self.summarize(queue, now)));
        summaries
    }

    /// The summary of one queue.
    pub fn queue_summary(&self, name: &str, now: Millis) -> Option<QueueSummary> {
        self.find_queue(name).map(|queue| self.summarize(queue, now))
    }

    fn summarize(&self, queue: &Queue, now: Millis) -> QueueSummary {
        let counters = &queue.counters;
        let health = self.health_of(queue);

        QueueSummary {
            name: queue.name.clone(),
            routed: counters.routed,
            delivered: counters.delivered,
            unleased: counters.ready + counters.delayed,
            leased: counters.leased,
            dead: counters.dead,
            oldest_due: self.oldest_due(queue, health.purpose).filter(|_| !health.is_parked(now)),
            has_recent_drop: queue.activity.has_recent_drop(now),
            waiting: counters.ready + counters.delayed - health.queued_dead_letters,
            dead_letters: health.dead_letters(),
            has_consumers: !queue.consumers.is_empty(),
            is_paused: queue.pause.is_some(),
        }
    }

    /// See [`crate::QueueView::oldest_due`].
    pub(super) fn oldest_due(&self, queue: &Queue, purpose: QueuePurpose) -> Option<Millis> {
        let leased = || self.earliest_due(queue.leases.values().map(|lease| lease.to_ready(lease.attempt)));

        match purpose {
            // The checkpoint of a link stays until the link replaces it.
            _ if queue.name.as_str().starts_with(LINK_QUEUE_PREFIX) => None,
            QueuePurpose::Work | QueuePurpose::DeadEnd => {
                let ready = self.earliest_due(queue.ready.iter().map(|(_, run)| *run));
                ready.into_iter().chain(leased()).min()
            }
            // A reader may ack old messages in batches. Only a reader without credit keeps messages waiting.
            QueuePurpose::StreamReader if queue.counters.leased >= self.total_credit(queue) => {
                leased().map(|due| due.max(queue.activity.last_progress))
            }
            QueuePurpose::StreamReader
            | QueuePurpose::Delay
            | QueuePurpose::DeadLetters
            | QueuePurpose::Session => None,
        }
    }

    /// The earliest due time among the first few runs. `runs` must be in order of position.
    fn earliest_due(&self, runs: impl Iterator<Item = ReadyRun>) -> Option<Millis> {
        let mut earliest: Option<Millis> = None;
        for run in runs.take(RUNS_EXAMINED_MAX) {
            let Some(stored_at) = self.stored_at(&run) else { continue };
            let due = run.label.due_time(stored_at);
            earliest = Some(earliest.map_or(due, |earliest| earliest.min(due)));
            // Later positions were routed later, so they cannot have been due before this run was stored.
            if due == stored_at {
                break;
            }
        }
        earliest
    }

    /// Log time at which the first message of the run was stored.
    pub(super) fn stored_at(&self, run: &ReadyRun) -> Option<Millis> {
        self.topics.get(&run.topic)?.stored_at(run.offset)
    }

    /// Number of messages that the consumers can hold together. Consumers on standby do not count.
    pub(super) fn total_credit(&self, queue: &Queue) -> u64 {
        let credit = |id| self.consumers.get(&id).map_or(0, |consumer| u64::from(consumer.credit));
        match self.active_consumer(queue) {
            Some(active) => credit(active),
            None => queue.consumers.iter().copied().map(credit).sum(),
        }
    }
}
