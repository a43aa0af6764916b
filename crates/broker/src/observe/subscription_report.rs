//! Chooses the subscriptions that the metrics page reports by name, and combines all others.
//!
//! A node can have more subscriptions than a scrape can carry. Subscriptions that need attention are named first, and the others
//! of each group share one set of series. An alert therefore fires for any subscription, usually with its name.

use quorate_machine::SubscriptionStats;
use quorate_types::{BEHIND_AFTER, GroupId, Millis};
use std::collections::BTreeMap;

/// The subscriptions of one group.
#[derive(Clone, Debug, Default)]
pub(crate) struct SubscriptionReport {
    pub(crate) named: Vec<SubscriptionStats>,
    pub(crate) unnamed: AlertValues,
}

/// The values that alerts need, for any number of subscriptions: the sums of their counts, and their earliest times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AlertValues {
    pub(crate) subscriptions: u64,
    pub(crate) ready: u64,
    pub(crate) dead: u64,
    pub(crate) dead_lettered: u64,
    pub(crate) has_full_dead_letters: bool,
    pub(crate) dead_letter_expiry: Option<Millis>,
    /// Ignores subscriptions whose messages are dead letters, which are meant to wait.
    pub(crate) oldest_due: Option<Millis>,
}

impl AlertValues {
    pub(crate) fn of(subscription: &SubscriptionStats) -> Self {
        Self {
            subscriptions: 1,
            ready: subscription.counters.ready,
            dead: subscription.counters.dead,
            dead_lettered: subscription.counters.dead_lettered,
            has_full_dead_letters: subscription.dead_letters.is_full,
            dead_letter_expiry: subscription.dead_letters.next_expiry,
            oldest_due: subscription.oldest_due.filter(|_| !subscription.holds_dead_letters),
        }
    }

    fn merge(&mut self, other: Self) {
        self.subscriptions += other.subscriptions;
        self.ready += other.ready;
        self.dead += other.dead;
        self.dead_lettered += other.dead_lettered;
        self.has_full_dead_letters |= other.has_full_dead_letters;
        self.dead_letter_expiry = self.dead_letter_expiry.into_iter().chain(other.dead_letter_expiry).min();
        self.oldest_due = self.oldest_due.into_iter().chain(other.oldest_due).min();
    }
}

/// Why a subscription deserves its own series, the strongest reason first. These change rarely, so the series are stable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    RefusesPublishes,
    HasDeadLetters,
    Behind,
    HasMovedDeadLetters,
    Used,
    Unused,
}

impl Priority {
    fn of(subscription: &SubscriptionStats, now: Millis) -> Self {
        let values = AlertValues::of(subscription);

        if values.has_full_dead_letters {
            Self::RefusesPublishes
        } else if values.dead > 0 {
            Self::HasDeadLetters
        } else if values.oldest_due.is_some_and(|due| due.after(BEHIND_AFTER) < now) {
            Self::Behind
        } else if values.dead_lettered > 0 {
            Self::HasMovedDeadLetters
        } else if subscription.counters.routed > 0 {
            Self::Used
        } else {
            Self::Unused
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    priority: Priority,
    /// Counts the subscriptions of the group with this priority, so that the groups share the series evenly.
    number: usize,
    group: GroupId,
}

/// Receives all subscriptions of a node, and keeps a bounded number of them.
pub(crate) struct SubscriptionSelection {
    named_max: usize,
    now: Millis,
    named: BTreeMap<Rank, SubscriptionStats>,
    counts: BTreeMap<(GroupId, Priority), usize>,
    reports: BTreeMap<GroupId, SubscriptionReport>,
}

impl SubscriptionSelection {
    pub(crate) fn new(named_max: usize, now: Millis) -> Self {
        Self { named_max, now, named: BTreeMap::new(), counts: BTreeMap::new(), reports: BTreeMap::new() }
    }

    /// Adds a subscription. The subscriptions of one group must be added in the same order at every scrape.
    pub(crate) fn add(&mut self, group: GroupId, subscription: SubscriptionStats) {
        let priority = Priority::of(&subscription, self.now);
        let count = self.counts.entry((group, priority)).or_default();
        *count += 1;
        self.named.insert(Rank { priority, number: *count, group }, subscription);

        if self.named.len() > self.named_max
            && let Some((rank, lowest)) = self.named.pop_last()
        {
            self.reports.entry(rank.group).or_default().unnamed.merge(AlertValues::of(&lowest));
        }
    }

    /// The report of each group that has a subscription.
    pub(crate) fn finish(mut self) -> BTreeMap<GroupId, SubscriptionReport> {
        for (rank, subscription) in self.named {
            self.reports.entry(rank.group).or_default().named.push(subscription);
        }

        self.reports
    }
}
