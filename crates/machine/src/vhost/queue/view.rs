//! Describes one queue: its view, its statistics and its size.

use super::packed_runs::BYTES;
use crate::vhost::{
    Consumers, DeadLettersView, MoveState, Queue, QueueActivity, QueueBytes, QueueHealth, QueueLength,
    QueuePurpose, QueueStats, QueueView, ReadyRun, Topics,
};
use quorate_topology::{Declaration, LINK_QUEUE_PREFIX};
use quorate_types::Millis;

/// The most ready runs, and the most leases, that a search for the oldest message examines. It bounds the cost of statistics.
const RUNS_EXAMINED_MAX: usize = 8;

impl Queue {
    pub(crate) fn view(
        &self,
        stats: QueueStats,
        declaration: &Declaration,
        topics: &Topics,
        consumers: &Consumers,
    ) -> QueueView {
        let sources = self.topics.iter().filter_map(|id| topics.get(id));
        let bound = sources.clone().filter(|topic| topic.is_bound_to(self.id));

        QueueView {
            stats,
            id: self.id,
            declaration: declaration.clone(),
            config: self.config.clone(),
            active: self.working_consumer(consumers),
            has_exclusive_consumer: self.has_exclusive_consumer(consumers),
            oldest_unsettled: self.first_run().map(|(position, _)| position),
            oldest_stored: self.oldest_stored(topics),
            can_replay: bound.clone().any(|topic| topic.has_retention() || topic.config().compacted),
            next_position: self.next_position,
            next_dead_letter: self.dead_letters.next_number,
            activity: self.activity.clone(),
            bindings: bound.flat_map(|topic| topic.view_bindings(self)).collect(),
            backfills: sources.filter_map(|topic| topic.view_backfill(self)).collect(),
        }
    }

    pub(crate) fn stats(
        &self,
        health: QueueHealth,
        dead_letters: DeadLettersView,
        topics: &Topics,
        consumers: &Consumers,
    ) -> QueueStats {
        QueueStats {
            name: self.name.clone(),
            consumers: u32::try_from(self.consumers.len()).unwrap_or(u32::MAX),
            credit: self.total_credit(consumers),
            pause: self.pause.clone(),
            counters: self.counters,
            backlog_bytes: self.tracks_bytes().then_some(self.backlog_bytes()),
            oldest_due: self.oldest_due(health.purpose, topics, consumers),
            last_drop: self.activity.last_drop(),
            health,
            dead_letters,
        }
    }

    pub(crate) fn activity(&self) -> &QueueActivity {
        &self.activity
    }

    pub(crate) fn length(&self, needs_age: bool, topics: &Topics) -> QueueLength {
        let messages = self.counters.messages(self.dead_letters.unmoved());

        QueueLength {
            messages,
            ready: self.counters.ready,
            unacked: self.counters.leased,
            consumers: self.consumers.len() as u64,
            oldest_stored: if needs_age && messages > 0 { self.oldest_stored(topics) } else { None },
        }
    }

    /// See [`crate::VhostState::lowest_unsettled`].
    pub(crate) fn lowest_unsettled(&self) -> u64 {
        self.first_run().map_or(self.next_position, |(position, _)| position)
    }

    /// See [`crate::VhostStats::violations`].
    pub(crate) fn shows_violation(&self) -> bool {
        !self.counters.is_conserved() || self.dead_letters.has(MoveState::Withheld)
    }

    /// See [`crate::VhostState::queue_bytes`].
    pub(crate) fn bytes(&self, blocks_max: usize, topics: &Topics) -> QueueBytes {
        let dead = self.dead_letters.bytes();

        if self.tracks_bytes() && self.unmeasured_from.is_none() {
            let total = self.backlog_bytes().saturating_add(dead);
            return QueueBytes { ready: self.ready.total(BYTES), leased: self.leased_bytes, total };
        }

        let ready = self.ready.iter().map(|(_, run)| *run);
        let leased = self.leases.values().map(|lease| lease.to_ready(lease.attempt));
        let delayed = self.delayed.iter().map(|(_, delayed)| delayed.run);

        let ready = estimate_bytes(ready, self.counters.ready, blocks_max, topics);
        let leased = estimate_bytes(leased, self.counters.leased, blocks_max, topics);
        let delayed = estimate_bytes(delayed, self.counters.delayed, blocks_max, topics);

        let total = [ready, leased, delayed, dead].into_iter().fold(0, u64::saturating_add);
        QueueBytes { ready, leased, total }
    }

    /// See [`QueueView::oldest_stored`].
    fn oldest_stored(&self, topics: &Topics) -> Option<Millis> {
        let (_, run) = self.first_run()?;

        stored_at(topics, &run.messages())
    }

    /// See [`crate::QueueStats::oldest_due`].
    fn oldest_due(&self, purpose: QueuePurpose, topics: &Topics, consumers: &Consumers) -> Option<Millis> {
        let leased = || earliest_due(topics, self.leases.values().map(|lease| lease.to_ready(lease.attempt)));

        match purpose {
            // The checkpoint of a link stays until the link replaces it.
            _ if self.name.as_str().starts_with(LINK_QUEUE_PREFIX) => None,
            QueuePurpose::Work | QueuePurpose::DeadEnd => {
                let ready = earliest_due(topics, self.ready.iter().map(|(_, run)| *run));
                ready.into_iter().chain(leased()).min()
            }
            // A reader may ack old messages in batches. Only a reader without credit keeps messages waiting.
            QueuePurpose::StreamReader if self.counters.leased >= self.total_credit(consumers) => {
                leased().map(|due| due.max(self.activity.last_progress))
            }
            QueuePurpose::StreamReader
            | QueuePurpose::Delay
            | QueuePurpose::DeadLetters
            | QueuePurpose::Session => None,
        }
    }
}

/// The earliest due time among the first few runs. `runs` must be in order of position.
fn earliest_due(topics: &Topics, runs: impl Iterator<Item = ReadyRun>) -> Option<Millis> {
    let mut earliest: Option<Millis> = None;

    for run in runs.take(RUNS_EXAMINED_MAX) {
        let Some(stored_at) = stored_at(topics, &run) else { continue };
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
fn stored_at(topics: &Topics, run: &ReadyRun) -> Option<Millis> {
    topics.get(&run.topic)?.stored_at(run.offset)
}

/// Estimates the size of runs that have `messages` in all.
fn estimate_bytes(
    runs: impl Iterator<Item = ReadyRun>,
    messages: u64,
    blocks_max: usize,
    topics: &Topics,
) -> u64 {
    let parts = runs.filter_map(|run| Some(topics.get(&run.topic)?.split_by_block(run.offset, run.count)));

    let mut examined = 0;
    let mut bytes = 0;
    for part in parts.flatten().take(blocks_max) {
        examined += u128::from(part.count);
        bytes += u128::from(part.bytes());
    }

    let estimate = (bytes * u128::from(messages)).checked_div(examined).unwrap_or(0);
    u64::try_from(estimate).unwrap_or(u64::MAX)
}
