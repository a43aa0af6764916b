//! Describes one queue: its view, its statistics, its summary and its size.

use super::packed_runs::BYTES;
use crate::vhost::{
    Consumers, DeadLettersView, Mark, MarkView, MarkedOffset, MoveState, Queue, QueueBytes, QueueHealth,
    QueueLength, QueueProgress, QueuePurpose, QueueState, QueueStats, QueueSummary, QueueView, ReadyRun,
    Topics,
};
use quorate_topology::LINK_QUEUE_PREFIX;
use quorate_types::{MarkName, Millis};

/// The most ready runs, and the most leases, that a search for the oldest message examines. It bounds the cost of a summary.
const RUNS_EXAMINED_MAX: usize = 8;

impl Queue {
    pub(crate) fn view(
        &self,
        health: QueueHealth,
        dead_letters: DeadLettersView,
        topics: &Topics,
        consumers: &Consumers,
    ) -> QueueView {
        let sources = self.topics.iter().filter_map(|id| topics.get(id));
        let bound = sources.clone().filter(|topic| topic.is_bound_to(self.id));

        QueueView {
            id: self.id,
            name: self.name.clone(),
            config: self.config.clone(),
            pause: self.pause.clone(),
            consumers: u32::try_from(self.consumers.len()).unwrap_or(u32::MAX),
            active: self.working_consumer(consumers),
            counters: self.counters,
            backlog_bytes: self.tracks_bytes().then_some(self.backlog_bytes()),
            oldest_unsettled: self.first_run().map(|(position, _)| position),
            oldest_stored: self.oldest_stored(topics),
            oldest_due: self.oldest_due(health.purpose, topics, consumers),
            health,
            activity: self.activity.clone(),
            can_replay: bound.clone().any(|topic| topic.has_retention() || topic.config().compacted),
            credit: self.total_credit(consumers),
            next_position: self.next_position,
            next_dead_letter: self.dead_letters.next_number,
            dead_letters,
            bindings: bound.flat_map(|topic| topic.view_bindings(self)).collect(),
            backfills: sources.filter_map(|topic| topic.view_backfill(self)).collect(),
            marks: self.marks.iter().map(|(name, mark)| view_mark(name, mark, topics)).collect(),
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
            consumers: self.consumers.len(),
            counters: self.counters,
            backlog_bytes: self.tracks_bytes().then_some(self.backlog_bytes()),
            oldest_due: self.oldest_due(health.purpose, topics, consumers),
            health,
            activity: self.activity.clone(),
            credit: self.total_credit(consumers),
            pause: self.pause.clone(),
            dead_letters,
        }
    }

    pub(crate) fn summary(
        &self,
        health: QueueHealth,
        now: Millis,
        topics: &Topics,
        consumers: &Consumers,
    ) -> QueueSummary {
        let counters = &self.counters;

        QueueSummary {
            name: self.name.clone(),
            routed: counters.routed,
            delivered: counters.delivered,
            unleased: counters.ready + counters.delayed,
            leased: counters.leased,
            dead: counters.dead,
            oldest_due: self.oldest_due(health.purpose, topics, consumers).filter(|_| !health.is_parked(now)),
            has_recent_drop: self.activity.has_recent_drop(now),
            waiting: counters.ready + counters.delayed - health.queued_dead_letters,
            dead_letters: health.dead_letters(),
            has_consumers: !self.consumers.is_empty(),
            is_paused: self.pause.is_some(),
        }
    }

    pub(crate) fn length(&self) -> QueueLength<'_> {
        QueueLength {
            name: &self.name,
            counters: &self.counters,
            unmoved: self.dead_letters.unmoved(),
            consumers: self.consumers.len(),
        }
    }

    pub(crate) fn state(&self) -> QueueState<'_> {
        QueueState {
            id: self.id,
            config: &self.config,
            ready: self.ready_after_purge(),
            acked: self.counters.acked,
            consumers: u32::try_from(self.consumers.len()).unwrap_or(u32::MAX),
        }
    }

    /// The progress as a consumer sees it that holds `held` messages.
    pub(crate) fn progress(&self, held: u64) -> QueueProgress {
        QueueProgress {
            lowest_unsettled: self.first_run().map_or(self.next_position, |(position, _)| position),
            waiting: self.ready_after_purge() + held,
        }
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
    pub(crate) fn oldest_stored(&self, topics: &Topics) -> Option<Millis> {
        let (_, run) = self.first_run()?;

        stored_at(topics, &run.messages())
    }

    /// See [`crate::QueueView::oldest_due`].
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

fn view_mark(name: &MarkName, mark: &Mark, topics: &Topics) -> MarkView {
    let if_exists = |marked: &MarkedOffset| {
        let topic = topics.get(&marked.topic).filter(|topic| !topic.is_deleted())?;
        Some((topic.name().clone(), marked.offset))
    };

    MarkView { name: name.clone(), at: mark.at, offsets: mark.offsets.iter().filter_map(if_exists).collect() }
}
