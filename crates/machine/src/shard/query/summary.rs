//! Summaries of subscriptions: the few values that are needed to filter, sort and add up all of them. This module also
//! defines when a subscription is *behind*.

use crate::shard::{ReadyRun, Shard, Subscription};
use quorate_types::{BEHIND_AFTER, Millis, SubscriptionName};

/// The most ready runs, and the most leases, that a search for the oldest message examines. It bounds the cost of a summary.
const RUNS_EXAMINED_MAX: usize = 8;

/// A small description of a subscription, on one shard or merged over several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionSummary {
    /// The subscription's name.
    pub name: SubscriptionName,
    /// Number of messages that were ever routed to the subscription.
    pub routed: u64,
    /// See [`crate::MessageCounters::delivered`].
    pub delivered: u64,
    /// Number of ready and delayed messages.
    pub unleased: u64,
    /// Number of leased messages.
    pub leased: u64,
    /// Number of dead letters that are stored in the subscription.
    pub dead: u64,
    /// See [`crate::SubscriptionView::oldest_due`].
    pub oldest_due: Option<Millis>,
    /// See [`crate::SubscriptionView::holds_dead_letters`].
    pub holds_dead_letters: bool,
    /// Whether a consumer is attached.
    pub has_consumers: bool,
    /// Whether deliveries are paused.
    pub is_paused: bool,
}

impl SubscriptionSummary {
    /// Adds the summary of the same subscription on another shard.
    pub fn merge(&mut self, other: &Self) {
        self.routed += other.routed;
        self.delivered += other.delivered;
        self.unleased += other.unleased;
        self.leased += other.leased;
        self.dead += other.dead;
        self.oldest_due = self.oldest_due.into_iter().chain(other.oldest_due).min();
        // The backlog counts as dead letters only if it does so on every shard.
        self.holds_dead_letters &= other.holds_dead_letters;
        self.has_consumers |= other.has_consumers;
        self.is_paused |= other.is_paused;
    }

    /// Number of ready, leased and delayed messages.
    pub fn unsettled(&self) -> u64 {
        self.unleased + self.leased
    }

    /// Number of ready and delayed messages; 0 if they are dead letters ([`Self::holds_dead_letters`]).
    pub fn waiting(&self) -> u64 {
        if self.holds_dead_letters { 0 } else { self.unleased }
    }

    /// Number of dead letters that wait for an operator, including the waiting messages from dead-letter topics.
    pub fn dead_letters(&self) -> u64 {
        self.dead + if self.holds_dead_letters { self.unleased } else { 0 }
    }

    /// Whether a message has been due for longer than [`BEHIND_AFTER`]. Dead letters do not count.
    pub fn is_behind(&self, now: Millis) -> bool {
        self.behind_key().after(BEHIND_AFTER) < now
    }

    /// A sort key that is lowest for the subscription that is furthest behind. It is highest if the subscription has no
    /// ready or leased message, or holds dead letters.
    pub fn behind_key(&self) -> Millis {
        self.oldest_due.filter(|_| !self.holds_dead_letters).unwrap_or(Millis::new(u64::MAX))
    }
}

impl Shard {
    /// Summaries of all subscriptions, in order of creation.
    pub fn subscription_summaries(&self) -> Vec<SubscriptionSummary> {
        let mut summaries = Vec::with_capacity(self.subscription_names.len());
        summaries.extend(self.live_subscriptions().map(|subscription| self.summarize(subscription)));
        summaries
    }

    /// The summary of one subscription.
    pub fn subscription_summary(&self, name: &str) -> Option<SubscriptionSummary> {
        self.find_subscription(name).map(|subscription| self.summarize(subscription))
    }

    fn summarize(&self, subscription: &Subscription) -> SubscriptionSummary {
        let counters = &subscription.counters;
        SubscriptionSummary {
            name: subscription.name.clone(),
            routed: counters.routed,
            delivered: counters.delivered(),
            unleased: counters.ready + counters.delayed,
            leased: counters.leased,
            dead: counters.dead,
            oldest_due: self.oldest_due(subscription),
            holds_dead_letters: self.holds_dead_letters(subscription),
            has_consumers: !subscription.consumers.is_empty(),
            is_paused: subscription.pause.is_some(),
        }
    }

    /// See [`crate::SubscriptionView::oldest_due`].
    pub(super) fn oldest_due(&self, subscription: &Subscription) -> Option<Millis> {
        let ready = self.earliest_due(subscription.ready.iter().map(|(_, run)| *run));
        let leased =
            self.earliest_due(subscription.leases.values().map(|lease| lease.to_ready(lease.attempt)));
        ready.into_iter().chain(leased).min()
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
    pub(super) fn total_credit(&self, subscription: &Subscription) -> u64 {
        let credit = |id| self.consumers.get(&id).map_or(0, |consumer| u64::from(consumer.credit));
        match self.active_consumer(subscription) {
            Some(active) => credit(active),
            None => subscription.consumers.iter().copied().map(credit).sum(),
        }
    }
}
