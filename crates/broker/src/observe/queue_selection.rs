//! Chooses the queues that the metrics page reports by name, and combines all others.
//!
//! A node can have more queues than a scrape can carry. Queues that need attention are named first, and the others
//! of each group share one set of series. An alert therefore fires for any queue, usually with its name.

use quorate_machine::QueueStats;
use quorate_types::{GroupId, Millis};
use std::collections::BTreeMap;

/// The queues of one group that have their own series, and the sums over the others.
#[derive(Clone, Debug, Default)]
pub(crate) struct SelectedQueues {
    pub(crate) named: Vec<QueueStats>,
    pub(crate) unnamed: AlertValues,
}

/// The values that alerts need, for any number of queues: the sums of their counts, and their earliest times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AlertValues {
    pub(crate) queues: u64,
    pub(crate) ready: u64,
    pub(crate) dead: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) failed: u64,
    pub(crate) has_full_dead_letters: bool,
    pub(crate) dead_letter_expiry: Option<Millis>,
    pub(crate) oldest_due: Option<Millis>,
}

impl AlertValues {
    pub(crate) fn of(queue: &QueueStats) -> Self {
        Self {
            queues: 1,
            ready: queue.counters.ready,
            dead: queue.counters.dead,
            dead_lettered: queue.counters.dead_lettered,
            failed: queue.health.failed,
            has_full_dead_letters: queue.dead_letters.is_full,
            dead_letter_expiry: queue.dead_letters.next_expiry,
            oldest_due: queue.oldest_due,
        }
    }

    fn merge(&mut self, other: Self) {
        self.queues += other.queues;
        self.ready += other.ready;
        self.dead += other.dead;
        self.dead_lettered += other.dead_lettered;
        self.failed += other.failed;
        self.has_full_dead_letters |= other.has_full_dead_letters;
        self.dead_letter_expiry = self.dead_letter_expiry.into_iter().chain(other.dead_letter_expiry).min();
        self.oldest_due = self.oldest_due.into_iter().chain(other.oldest_due).min();
    }
}

/// Why a queue deserves its own series, the strongest reason first. These change rarely, so the series are stable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    HasFullDeadLetters,
    HasDeadLetters,
    Behind,
    HasFailedMessages,
    Used,
    Unused,
}

impl Priority {
    fn of(queue: &QueueStats, now: Millis) -> Self {
        if queue.dead_letters.is_full {
            Self::HasFullDeadLetters
        } else if queue.health.dead_letters() > 0 {
            Self::HasDeadLetters
        } else if queue.is_behind(now) {
            Self::Behind
        } else if queue.health.failed > 0 {
            Self::HasFailedMessages
        } else if queue.counters.routed > 0 {
            Self::Used
        } else {
            Self::Unused
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Priority,
    /// Counts the queues of the group with this priority, so that the groups share the series evenly.
    number: usize,
    group: GroupId,
}

/// Receives all queues of a node, and keeps a bounded number of them.
pub(crate) struct QueueSelection {
    named_max: usize,
    now: Millis,
    named: BTreeMap<Rank, QueueStats>,
    counts: BTreeMap<(GroupId, Priority), usize>,
    groups: BTreeMap<GroupId, SelectedQueues>,
}

impl QueueSelection {
    pub(crate) fn new(named_max: usize, now: Millis) -> Self {
        Self { named_max, now, named: BTreeMap::new(), counts: BTreeMap::new(), groups: BTreeMap::new() }
    }

    /// Adds a queue. The queues of one group must be added in the same order at every scrape.
    pub(crate) fn add(&mut self, group: GroupId, mut queue: QueueStats) {
        if queue.health.is_parked(self.now) {
            queue.oldest_due = None;
        }

        let priority = Priority::of(&queue, self.now);
        let count = self.counts.entry((group, priority)).or_default();
        *count += 1;
        self.named.insert(Rank { priority, number: *count, group }, queue);

        if self.named.len() > self.named_max
            && let Some((rank, lowest)) = self.named.pop_last()
        {
            self.groups.entry(rank.group).or_default().unnamed.merge(AlertValues::of(&lowest));
        }
    }

    /// The selection of each group that has a queue.
    pub(crate) fn finish(mut self) -> BTreeMap<GroupId, SelectedQueues> {
        for (rank, queue) in self.named {
            self.groups.entry(rank.group).or_default().named.push(queue);
        }

        self.groups
    }
}
