//! A subscription's queue: runs of ready, leased and delayed messages, keyed by position.
//!
//! *Positions* number the messages of a subscription in the order in which they were routed to it, across all its
//! topics. A *run* is a range of consecutive messages in the same state. Adjacent ready runs are merged, so a backlog
//! of ten million messages from one topic can be a single run.
//!
//! To *grant* messages is to lease them to a consumer. A run's [`Label`] holds its key, priority and expiry time.
//!
//! *Derived* fields are not stored in rows; they are rebuilt on load. The `put_*` methods update the counters and mark
//! rows as changed; the `insert_*` methods do neither, and are also used for loading.

pub(super) mod backlog;
pub(super) mod dead_letter_store;
mod dead_lettering;
pub(super) mod delayed;
mod expiry;
pub(super) mod finish;
pub(super) mod mark;

use super::context::Context;
use super::delivery::consumer::Consumer;
use super::delivery::key_affinity::KeyAffinity;
use super::delivery::round_robin::{Rank, RoundRobin};
use super::topic::names::TopicNames;
use crate::config::SubscriptionConfig;
use crate::message::counters::MessageCounters;
use crate::message::options::{KeyHash, Label};
use crate::op::ConsumerToken;
use crate::rows::RowKey;
use crate::rows::message_page::POSITIONS_PER_PAGE;
use dead_letter_store::DeadLetters;
use delayed::DelayedRun;
use mark::Mark;
use quorate_types::simulation;
use quorate_types::{ConsumerId, MarkName, Millis, SubscriptionId, SubscriptionName, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Consecutive messages that wait for a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReadyRun {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    /// Number of delivery attempts so far.
    pub(crate) attempts: u32,
    pub(crate) label: Label,
}

impl ReadyRun {
    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        self.topic == next.topic
            && self.attempts == next.attempts
            && self.offset + self.count == next.offset
            && self.label == next.label
    }
}

/// Consecutive messages that are leased to one consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    pub(crate) attempt: u32,
    pub(crate) consumer: ConsumerId,
    pub(crate) deadline: Millis,
    /// Number of messages granted to the consumer before the first message of this lease.
    pub(crate) granted_before: u64,
    pub(crate) label: Label,
}

impl Lease {
    /// The `count` messages of the lease that follow its first `skipped` messages.
    pub(super) fn part(&self, skipped: u64, count: u64) -> Self {
        Self { offset: self.offset + skipped, granted_before: self.granted_before + skipped, count, ..*self }
    }
}

/// A subscription: its settings, its queue of messages, its dead letters and its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) id: SubscriptionId,
    pub(crate) name: SubscriptionName,
    pub(crate) config: SubscriptionConfig,
    pub(crate) counters: MessageCounters,
    /// Bytes of all unsettled messages if the backlog has a byte limit, otherwise 0.
    pub(crate) backlog_bytes: u64,
    pub(crate) next_position: u64,
    /// The subscription was deleted, but still has messages to drop.
    pub(crate) deleting: bool,
    /// A purge is in progress for positions below this one; 0 if there is no purge.
    pub(crate) purge_below: u64,
    /// A seek moved the subscription, so the purge also removes leased messages. No lease is granted until the purge
    /// ends, so this one flag makes all remaining leases stale at once.
    pub(crate) leases_revoked: bool,
    /// The value of `next_position` when the subscription last started a backfill or redrove dead letters. Below this
    /// position, a later position may have an earlier offset.
    pub(crate) last_rewind_position: u64,
    /// The consumer that received the most recent grant.
    pub(crate) last_served: Option<ConsumerId>,
    /// Number of consumers that have ever attached.
    pub(crate) attach_count: u64,
    /// Ready runs, by first position.
    pub(crate) ready: BTreeMap<u64, ReadyRun>,
    /// Priority and position of each ready run, if priorities are enabled. Derived.
    pub(crate) by_priority: BTreeSet<(Reverse<u8>, u64)>,
    /// Expiry time and first position of each ready or delayed run with a TTL. Derived.
    pub(crate) expiry_times: BTreeSet<(Millis, u64)>,
    /// Which consumer holds which key, in a key-shared subscription. Derived.
    pub(crate) keys: KeyAffinity,
    /// Leases, by first position.
    pub(crate) leases: BTreeMap<u64, Lease>,
    /// Deadline and first position of each lease. Derived.
    pub(crate) lease_deadlines: BTreeSet<(Millis, u64)>,
    /// Delayed runs, by first position.
    pub(crate) delayed: BTreeMap<u64, DelayedRun>,
    /// Due time and first position of each delayed run. Derived.
    pub(crate) delay_times: BTreeSet<(Millis, u64)>,
    /// Priority and position of the failed messages in `delayed`, if only one consumer is active at a time. They hold back
    /// all later messages. Derived.
    pub(crate) backing_off: BTreeSet<(Reverse<u8>, u64)>,
    /// Topic, first offset and first position of each scheduled run: a delayed run that was never delivered. Derived.
    pub(crate) scheduled: BTreeSet<(TopicId, u64, u64)>,
    /// Dead letters retained in the subscription. They are not part of the queue.
    pub(crate) dead_letters: DeadLetters,
    /// Attached consumers whose session has not ended. Derived.
    pub(crate) consumers: BTreeSet<ConsumerId>,
    /// Consumers by identity token, including consumers of ended sessions that still hold leases. Derived.
    pub(crate) identities: BTreeMap<ConsumerToken, ConsumerId>,
    /// Attached consumers that have credit left. Derived.
    pub(crate) with_credit: RoundRobin,
    /// All attached consumers by rank, if only one is active at a time. The first is the active one. Derived.
    pub(crate) standby_order: BTreeSet<Rank>,
    pub(crate) marks: BTreeMap<MarkName, Mark>,
    /// Topics that are bound to the subscription. Derived.
    pub(crate) topics: BTreeSet<TopicId>,
    /// Total number of bindings from all topics. Derived.
    pub(crate) binding_count: u32,
}

impl Subscription {
    pub(crate) fn new(id: SubscriptionId, name: SubscriptionName, config: SubscriptionConfig) -> Self {
        Self {
            id,
            name,
            config,
            counters: MessageCounters::default(),
            backlog_bytes: 0,
            next_position: 0,
            deleting: false,
            purge_below: 0,
            leases_revoked: false,
            last_rewind_position: 0,
            last_served: None,
            attach_count: 0,
            ready: BTreeMap::new(),
            by_priority: BTreeSet::new(),
            expiry_times: BTreeSet::new(),
            keys: KeyAffinity::default(),
            leases: BTreeMap::new(),
            lease_deadlines: BTreeSet::new(),
            delayed: BTreeMap::new(),
            delay_times: BTreeSet::new(),
            backing_off: BTreeSet::new(),
            scheduled: BTreeSet::new(),
            dead_letters: DeadLetters::default(),
            consumers: BTreeSet::new(),
            identities: BTreeMap::new(),
            with_credit: RoundRobin::default(),
            standby_order: BTreeSet::new(),
            marks: BTreeMap::new(),
            topics: BTreeSet::new(),
            binding_count: 0,
        }
    }

    /// Returns the name of the configured dead-letter topic if that topic does not exist, which violates an invariant.
    pub(super) fn missing_dead_letter_topic(&self, topics: &TopicNames) -> Option<&TopicName> {
        let topic = self.config.dead_letter_topic.as_ref().filter(|_| !self.deleting);
        topic.filter(|name| topics.get(name.as_str()).is_none())
    }

    /// Whether grants must wait because the subscription is being deleted or purged, or has expired messages to remove.
    pub(super) fn grants_are_paused(&self, now: Millis) -> bool {
        self.deleting || self.purge_below > 0 || self.has_expired(now)
    }

    /// Registers an attached consumer.
    pub(crate) fn add_consumer(&mut self, consumer: &Consumer) {
        self.consumers.insert(consumer.id);
        if self.config.kind.has_single_active_consumer() {
            self.standby_order.insert(consumer.rank());
        }
        if consumer.available_credit() > 0 {
            self.with_credit.insert(consumer);
        }
    }

    /// Unregisters a consumer. The caller must still requeue its leases.
    pub(crate) fn remove_consumer(&mut self, consumer: &Consumer) {
        self.consumers.remove(&consumer.id);
        self.standby_order.remove(&consumer.rank());
        self.with_credit.remove(consumer);
    }

    /// The highest-ranked consumer, if only one is active at a time. The others are on standby.
    pub(crate) fn active_consumer(&self) -> Option<ConsumerId> {
        self.standby_order.first().map(|rank| rank.consumer)
    }

    /// The key of the row that stores the run that starts at `position`.
    pub(crate) fn page_key(&self, position: u64) -> RowKey {
        RowKey::MessagePage(self.id, position / POSITIONS_PER_PAGE)
    }

    /// Appends new messages to the queue; they are delayed until `due`. Their label must come from
    /// [`Self::relevant_label`].
    pub(crate) fn enqueue(&mut self, run: ReadyRun, due: Millis, ctx: &mut Context<'_>) {
        let position = self.next_position;
        self.next_position += run.count;
        self.counters.routed += run.count;
        if due > ctx.now {
            simulation::reached("message scheduled");
            self.put_delayed(position, DelayedRun { run, due }, ctx);
        } else {
            self.put_ready(position, run, ctx);
        }
        ctx.touch_subscription(self.id);
    }

    /// Clears the parts of a label that this subscription ignores, so that they do not split runs.
    pub(crate) fn relevant_label(&self, label: Label) -> Label {
        let Label { key, priority, expires } = label;
        let has_sticky_keys = self.config.kind.has_sticky_keys();
        Label {
            key: if has_sticky_keys { key } else { KeyHash::NONE },
            priority: if self.config.priorities { priority } else { 0 },
            expires,
        }
    }

    /// Inserts ready messages at their positions, and merges them with adjacent runs where possible.
    pub(super) fn put_ready(&mut self, position: u64, mut run: ReadyRun, ctx: &mut Context<'_>) {
        self.counters.ready += run.count;
        let next_start = position + run.count;
        if let Some(next) = self.ready.get(&next_start).copied()
            && run.is_continued_by(&next)
        {
            self.remove_run(next_start);
            ctx.touch(self.page_key(next_start));
            run.count += next.count;
        }
        if let Some((&previous_start, previous)) = self.ready.range_mut(..position).next_back()
            && previous_start + previous.count == position
            && previous.is_continued_by(&run)
        {
            previous.count += run.count;
            ctx.touch(self.page_key(previous_start));
            return;
        }
        self.insert_run(position, run);
        ctx.touch(self.page_key(position));
    }

    /// Inserts a ready run at `position` and updates the indexes. Does not update the counters.
    pub(super) fn insert_run(&mut self, position: u64, run: ReadyRun) {
        self.ready.insert(position, run);
        if self.config.priorities {
            self.by_priority.insert((Reverse(run.label.priority), position));
        }
        if self.config.kind.has_sticky_keys() {
            self.keys.insert_ready(run.label.key, position);
        }
        self.index_expiry(run.label, position);
    }

    fn remove_run(&mut self, position: u64) -> Option<ReadyRun> {
        let run = self.ready.remove(&position)?;
        if self.config.priorities {
            self.by_priority.remove(&(Reverse(run.label.priority), position));
        }
        if self.config.kind.has_sticky_keys() {
            self.keys.remove_ready(run.label.key, position);
        }
        self.unindex_expiry(run.label, position);
        Some(run)
    }

    /// Position of the run that is granted next. `None` if no message is ready, or if an earlier message holds it back.
    pub(super) fn front(&self) -> Option<u64> {
        let front = match self.config.priorities {
            true => *self.by_priority.first()?,
            false => (Reverse(0), *self.ready.keys().next()?),
        };
        self.backing_off.first().is_none_or(|waiting| front < *waiting).then_some(front.1)
    }

    /// Whether the ready messages at `position` have no attempts left, so that each must be delivered alone.
    pub(super) fn must_isolate(&self, position: u64) -> bool {
        let is_exhausted = |max| self.ready.get(&position).is_some_and(|run| run.attempts >= max);
        self.config.max_attempts.is_some_and(is_exhausted)
    }

    /// Removes and returns the first `count` messages of the ready run at `position`.
    pub(crate) fn take_ready(
        &mut self,
        position: u64,
        count: u64,
        ctx: &mut Context<'_>,
    ) -> Option<ReadyRun> {
        let run = self.remove_run(position)?;
        let count = count.min(run.count);
        ctx.touch(self.page_key(position));
        if count < run.count {
            let rest = ReadyRun { offset: run.offset + count, count: run.count - count, ..run };
            self.insert_run(position + count, rest);
            ctx.touch(self.page_key(position + count));
        }
        self.counters.ready -= count;
        Some(ReadyRun { count, ..run })
    }

    pub(crate) fn put_lease(&mut self, position: u64, lease: Lease, ctx: &mut Context<'_>) {
        self.counters.leased += lease.count;
        self.insert_lease(position, lease);
        ctx.touch(self.page_key(position));
    }

    /// Inserts a lease and updates the indexes. Does not update the counters.
    pub(super) fn insert_lease(&mut self, position: u64, lease: Lease) {
        self.lease_deadlines.insert((lease.deadline, position));
        self.leases.insert(position, lease);
        if self.config.kind.has_sticky_keys() {
            self.keys.insert_leased(lease.label.key, position, lease.consumer);
        }
    }

    pub(crate) fn remove_lease(&mut self, position: u64, ctx: &mut Context<'_>) -> Option<Lease> {
        let lease = self.leases.remove(&position)?;
        self.lease_deadlines.remove(&(lease.deadline, position));
        self.counters.leased -= lease.count;
        if self.config.kind.has_sticky_keys() {
            self.keys.remove_leased(lease.label.key, position);
        }
        ctx.touch(self.page_key(position));
        Some(lease)
    }

    /// Removes the part of the lease at `position` that lies in `first..=last`. Messages outside the range stay leased.
    pub(crate) fn take_lease_part(
        &mut self,
        position: u64,
        (first, last): (u64, u64),
        ctx: &mut Context<'_>,
    ) -> Option<LeasePart> {
        let current = self.leases.get(&position)?;
        let lease_end = position + current.count;
        let (begin, end) = (first.max(position), last.saturating_add(1).min(lease_end));
        if begin >= end {
            return None;
        }
        let lease = self.remove_lease(position, ctx)?;
        if begin > position {
            self.put_lease(position, lease.part(0, begin - position), ctx);
        }
        if end < lease_end {
            self.put_lease(end, lease.part(end - position, lease_end - end), ctx);
        }
        Some(LeasePart {
            position: begin,
            lease: lease.part(begin - position, end - begin),
            removed_start: (begin == position).then_some(position),
            added_start: (end < lease_end).then_some(end),
        })
    }

    /// The first ready or delayed messages at or after `position`.
    pub(crate) fn next_unleased(&self, position: u64) -> Option<(u64, ReadyRun)> {
        let clip = |first: u64, run: &ReadyRun| {
            let (end, begin) = (first + run.count, first.max(position));
            let run =
                ReadyRun { offset: run.offset + (begin - first), count: end.saturating_sub(begin), ..*run };
            (run.count > 0).then_some((begin, run))
        };
        let overlapping = |first: Option<(&u64, ReadyRun)>| first.and_then(|(first, run)| clip(*first, &run));
        let ready = self.ready.range(..position).next_back().map(|(first, run)| (first, *run));
        let delayed = self.delayed.range(..position).next_back().map(|(first, delayed)| (first, delayed.run));
        let later = self.ready.range(position..).next().map(|(first, run)| (*first, *run));
        let later_delayed =
            self.delayed.range(position..).next().map(|(first, delayed)| (*first, delayed.run));
        let candidates = [overlapping(ready), overlapping(delayed), later, later_delayed];
        candidates.into_iter().flatten().min_by_key(|(position, _)| *position)
    }

    /// Removes `count` messages starting at `position`. They must all belong to one ready or delayed run.
    pub(crate) fn take_unleased(&mut self, (position, count): (u64, u64), ctx: &mut Context<'_>) {
        let end = position + count;
        let part = |first: u64, run: &ReadyRun, (from, upto): (u64, u64)| ReadyRun {
            offset: run.offset + (from - first),
            count: upto - from,
            ..*run
        };
        let first =
            self.ready.range(..=position).next_back().filter(|(first, run)| **first + run.count > position);
        if let Some(first) = first.map(|(first, _)| *first) {
            let Some(run) = self.take_ready(first, u64::MAX, ctx) else { return };
            for (from, upto) in [(first, position), (end, first + run.count)] {
                if from < upto {
                    self.put_ready(from, part(first, &run, (from, upto)), ctx);
                }
            }
            return;
        }
        let first = self.delayed.range(..=position).next_back().map(|(first, _)| *first);
        let Some((first, delayed)) = first.and_then(|first| Some((first, self.remove_delayed(first, ctx)?)))
        else {
            return;
        };
        for (from, upto) in [(first, position), (end, first + delayed.run.count)] {
            if from < upto {
                let run = part(first, &delayed.run, (from, upto));
                self.put_delayed(from, DelayedRun { run, due: delayed.due }, ctx);
            }
        }
    }

    /// The ready, leased or delayed run that starts at `position`.
    pub(super) fn run_at(&self, position: u64) -> Option<Run> {
        let ready = || self.ready.get(&position).map(Run::from);
        let delayed = || self.delayed.get(&position).map(|delayed| Run::from(&delayed.run));
        let lease = |l: &Lease| Run { topic: l.topic, offset: l.offset, count: l.count, is_leased: true };
        ready().or_else(|| self.leases.get(&position).map(lease)).or_else(delayed)
    }

    /// All unsettled runs, oldest first.
    pub(crate) fn runs(&self) -> impl Iterator<Item = Run> + '_ {
        let mut next = self.next_run_start(0);
        std::iter::from_fn(move || {
            let position = next?;
            let run = self.run_at(position)?;
            next = self.next_run_start(position.saturating_add(run.count));
            Some(run)
        })
    }

    /// The oldest position that is not settled.
    pub(crate) fn oldest_unsettled(&self) -> Option<u64> {
        self.next_run_start(0)
    }

    /// First position of the first ready, leased or delayed run that starts at or after `position`.
    pub(crate) fn next_run_start(&self, position: u64) -> Option<u64> {
        let ready = self.ready.range(position..).next().map(|(p, _)| *p);
        let leased = self.leases.range(position..).next().map(|(p, _)| *p);
        let delayed = self.delayed.range(position..).next().map(|(p, _)| *p);
        [ready, leased, delayed].into_iter().flatten().min()
    }
}

/// Consecutive unsettled messages in the same state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) topic: TopicId,
    pub(crate) offset: u64,
    pub(crate) count: u64,
    pub(crate) is_leased: bool,
}

impl From<&ReadyRun> for Run {
    fn from(run: &ReadyRun) -> Self {
        Self { topic: run.topic, offset: run.offset, count: run.count, is_leased: false }
    }
}

/// The part of a lease that [`Subscription::take_lease_part`] removed.
#[derive(Debug)]
pub(crate) struct LeasePart {
    pub(crate) position: u64,
    pub(crate) lease: Lease,
    /// A position at which a lease started before the removal, but no longer does.
    pub(crate) removed_start: Option<u64>,
    /// The position at which the remainder after the removed part now starts.
    pub(crate) added_start: Option<u64>,
}
