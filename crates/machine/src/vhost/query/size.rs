//! How many messages and bytes the queues hold. Unlike views, these queries cost little for each queue.

use crate::message::counters::MessageCounters;
use crate::vhost::queue::packed_runs::BYTES;
use crate::vhost::{ReadyRun, VhostState};
use quorate_types::{Millis, QueueName};
use serde::{Deserialize, Serialize};

/// The counts of one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueLength<'a> {
    /// The queue's name.
    pub name: &'a QueueName,
    /// Message counts by state and outcome.
    pub counters: &'a MessageCounters,
    /// See [`crate::DeadLettersView::unmoved`].
    pub unmoved: u64,
    /// Number of attached consumers that are not passive.
    pub consumers: usize,
}

/// The size of a queue's messages in each state.
///
/// A queue with a limit in bytes knows the exact size of its payloads. For other queues, this is the stored size, which
/// includes the properties.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueBytes {
    /// Bytes of the ready messages.
    pub ready: u64,
    /// Bytes of the leased messages.
    pub leased: u64,
    /// Bytes of all messages, including delayed messages and dead letters.
    pub total: u64,
}

impl VhostState {
    /// The counts of all queues except the internal ones, in order of creation.
    pub fn queue_lengths(&self) -> impl Iterator<Item = QueueLength<'_>> {
        let queues = self.live_queues().filter(|queue| !queue.config.queue_type.is_internal());

        queues.map(|queue| QueueLength {
            name: &queue.name,
            counters: &queue.counters,
            unmoved: queue.dead_letters.unmoved(),
            consumers: queue.consumers.len(),
        })
    }

    /// See [`crate::QueueView::oldest_stored`].
    pub fn oldest_stored(&self, name: &str) -> Option<Millis> {
        let (_, run) = self.find_queue(name)?.first_run()?;
        self.stored_at(&run.messages())
    }

    /// Number of queues that were ever created, including internal ones.
    pub fn queues_created(&self) -> u64 {
        self.last_queue_id
    }

    /// Number of queues that were ever deleted, including internal ones.
    pub fn queues_deleted(&self) -> u64 {
        self.last_queue_id.saturating_sub(self.queue_names.len() as u64)
    }

    /// The size of a queue. Examines at most `blocks_max` blocks for each state, and assumes that the remaining messages have
    /// the same average size.
    pub fn queue_bytes(&self, name: &str, blocks_max: usize) -> Option<QueueBytes> {
        let queue = self.find_queue(name)?;
        let dead = queue.dead_letters.bytes();

        if queue.tracks_bytes() && queue.unmeasured_from.is_none() {
            let total = queue.backlog_bytes().saturating_add(dead);
            return Some(QueueBytes { ready: queue.ready.total(BYTES), leased: queue.leased_bytes, total });
        }

        let ready = queue.ready.iter().map(|(_, run)| *run);
        let leased = queue.leases.values().map(|lease| lease.to_ready(lease.attempt));
        let delayed = queue.delayed.iter().map(|(_, delayed)| delayed.run);

        let ready = self.estimate_bytes(ready, queue.counters.ready, blocks_max);
        let leased = self.estimate_bytes(leased, queue.counters.leased, blocks_max);
        let delayed = self.estimate_bytes(delayed, queue.counters.delayed, blocks_max);

        let total = [ready, leased, delayed, dead].into_iter().fold(0, u64::saturating_add);
        Some(QueueBytes { ready, leased, total })
    }

    /// Estimates the size of runs that have `messages` in all.
    fn estimate_bytes(&self, runs: impl Iterator<Item = ReadyRun>, messages: u64, blocks_max: usize) -> u64 {
        let parts =
            runs.filter_map(|run| Some(self.topics.get(&run.topic)?.split_by_block(run.offset, run.count)));

        let mut examined = 0;
        let mut bytes = 0;
        for part in parts.flatten().take(blocks_max) {
            examined += u128::from(part.count);
            bytes += u128::from(part.bytes());
        }

        let estimate = (bytes * u128::from(messages)).checked_div(examined).unwrap_or(0);
        u64::try_from(estimate).unwrap_or(u64::MAX)
    }
}
