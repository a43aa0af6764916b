//! Counts the *poison messages* of a queue, which have failed at least five times, and are still in the queue.

use super::Queue;
use super::run::QueuedRun;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A restart of the consumers or a short outage costs a healthy message fewer attempts.
const FAILURES_MIN: u32 = 5;

/// The poison messages of a queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Poison {
    /// Their number.
    pub messages: u64,
    /// The most failures of one of them.
    pub failures: u32,
}

/// Number of messages by their deliveries, without the messages that had too few. It has no entry for each message, so an outage of the
/// consumers that makes millions fail adds little memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Redeliveries(BTreeMap<Deliveries, u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Deliveries {
    /// Deliveries that have ended without an ack.
    ended: u32,
    /// Those among them that count towards a delivery limit.
    counted: u32,
}

impl Redeliveries {
    /// Accounts for a run that was added to the queue or removed from it.
    pub(super) fn count(&mut self, queued: QueuedRun, is_added: bool) {
        let run = queued.messages();
        let ended = run.attempts.saturating_sub(queued.is_leased().into());
        if ended < FAILURES_MIN {
            return;
        }

        match self.0.entry(Deliveries { ended, counted: run.label.attempts_used(ended) }) {
            entry if is_added => {
                let messages = entry.or_default();
                *messages = messages.saturating_add(run.count);
            }
            Entry::Occupied(mut entry) if *entry.get() > run.count => *entry.get_mut() -= run.count,
            Entry::Occupied(entry) => _ = entry.remove(),
            // A forged backup can have attempts in a queue without a redelivery.
            Entry::Vacant(_) => {}
        }
    }
}

impl Queue {
    pub(super) fn poison(&self) -> Poison {
        let mut poison = Poison::default();

        for (deliveries, messages) in &self.redeliveries.0 {
            // With a retry type, a nack does not count towards the limit, although the message has failed.
            let failures =
                if self.config.retry_type.is_some() { deliveries.ended } else { deliveries.counted };
            if failures >= FAILURES_MIN {
                poison.messages = poison.messages.saturating_add(*messages);
                poison.failures = poison.failures.max(failures);
            }
        }
        poison
    }

    /// Counts the runs from scratch. That decodes all pages, so it is skipped in a queue that has had no redelivery.
    pub(super) fn count_redeliveries(&self) -> Redeliveries {
        let mut redeliveries = Redeliveries::default();

        if self.counters.redelivered > 0 {
            self.runs_from(0).for_each(|(_, queued)| redeliveries.count(queued, true));
        }
        redeliveries
    }
}
