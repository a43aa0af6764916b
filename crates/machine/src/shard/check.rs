//! Invariants of a shard that must hold after every log entry. A violation is a bug. Tests and the simulator check
//! all of them; a running node checks only that the message counters add up ([`super::ShardStats`]).

use super::subscription::Run;
use super::{BacklogLimitCounts, Block, Consumer, DeadLetters, Shard, Subscription, Topic};
use crate::config::SubscriptionKind;
use quorate_types::{ConsumerId, Millis};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use thiserror::Error;

/// A violated invariant of the state machine, described for the developer who has to find the bug.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

impl Violation {
    fn in_subscription(subscription: &Subscription, problem: impl Display) -> Self {
        Self(format!("subscription {}: {problem}", subscription.name))
    }

    fn in_topic(topic: impl Display, problem: impl Display) -> Self {
        Self(format!("topic {topic}: {problem}"))
    }
}

impl Shard {
    /// Checks the invariants that are cheap to check: counters add up, evicting subscriptions are within their backlog
    /// limit, a closed shard is empty, and single-consumer subscriptions have one active consumer.
    ///
    /// A backlog is also reported while ticks are still evicting what exceeded the eviction budget of an entry.
    #[must_use]
    pub fn violations(&self) -> Vec<Violation> {
        let mut violations = Vec::new();
        // A restore loads the counters before the messages that they count.
        if self.is_restoring() {
            return violations;
        }
        let (topics, subscriptions) = (self.topics.len(), self.subscriptions.len());
        if self.is_closed() && topics + subscriptions > 0 {
            let problem =
                format!("the shard is closed but has {topics} topics and {subscriptions} subscriptions");
            violations.push(Violation(problem));
        }
        for subscription in self.subscriptions.values() {
            let mut report =
                |problem: &str| violations.push(Violation::in_subscription(subscription, problem));
            if !subscription.counters.is_conserved() {
                report(&format!("message counters do not add up: {:?}", subscription.counters));
            }
            if self.has_several_active(subscription) {
                report("more than one consumer is active");
            }
            if subscription.excess().is_some() {
                let (messages, bytes) = (subscription.backlog(), subscription.backlog_bytes);
                report(&format!("backlog of {messages} messages and {bytes} bytes exceeds its limit"));
            }
        }
        violations
    }

    /// Checks all invariants at log time `now` by walking the whole state. Intended for tests and diagnostics.
    #[must_use]
    pub fn check(&self, now: Millis) -> Vec<Violation> {
        if self.is_restoring() {
            return Vec::new();
        }
        let mut violations = self.violations();
        for subscription in self.subscriptions.values() {
            let mut report =
                |problem: &str| violations.push(Violation::in_subscription(subscription, problem));
            check_runs(subscription, &mut report);
            check_indexes(subscription, &mut report);
            self.check_consumers(subscription, &mut report);
            self.check_backlog_bytes(subscription, &mut report);
            if let Some(topic) = subscription.missing_dead_letter_topic(&self.topic_names) {
                report(&format!("dead-letter topic {topic} does not exist"));
            }
            let is_paused = subscription.grants_are_paused(now);
            if self.can_grant(subscription) && !is_paused && self.deleting_topics.is_empty() {
                report("messages are ready although a consumer has credit");
            }
        }
        for topic in self.topics.values() {
            self.check_topic(topic, &mut |problem| {
                violations.push(Violation::in_topic(&topic.name, problem))
            });
        }
        for (topic, problem) in [
            (self.missing_alternate(), "its alternate topic does not exist"),
            (
                self.find_misplaced_topic(),
                "is on the wrong shard, or forwards to a topic that is not on every shard",
            ),
            (self.find_invalid_forwarding(), "forwards messages in a loop or to a topic that does not exist"),
        ] {
            violations.extend(topic.map(|topic| Violation::in_topic(topic, problem)));
        }
        self.check_derived_state(&mut |problem| violations.push(Violation(problem.to_owned())));
        violations
    }

    fn check_consumers(&self, subscription: &Subscription, report: &mut impl FnMut(&str)) {
        let mut holders: BTreeMap<ConsumerId, u64> =
            subscription.consumers.iter().map(|id| (*id, 0)).collect();
        for lease in subscription.leases.values() {
            *holders.entry(lease.consumer).or_default() += lease.count;
        }
        for (consumer, held) in holders {
            let attached = self.consumers.get(&consumer).filter(|c| c.subscription == subscription.id);
            if attached.map(|c| c.outstanding) != Some(held) && !(subscription.deleting && attached.is_none())
            {
                report(&format!(
                    "consumer {consumer} holds {held} messages, which differs from its recorded count"
                ));
            }
        }
        let consumers = self.consumers.values().filter(|c| c.subscription == subscription.id);
        let identified: Vec<_> = consumers.filter_map(|c| c.identity.map(|i| (i.token, c.id))).collect();
        if identified.len() != subscription.identities.len()
            || identified.iter().any(|(token, id)| subscription.identities.get(token) != Some(id))
        {
            report("the identity index does not match its consumers");
        }
        if subscription.config.kind.has_single_active_consumer() && !subscription.deleting {
            let attached = subscription.consumers.iter().filter_map(|id| self.consumers.get(id));
            if attached.map(Consumer::rank).collect::<BTreeSet<_>>() != subscription.standby_order {
                report("the standby order does not match its consumers");
            }
        }
    }

    /// Whether several consumers hold messages or are attached, although the subscription's kind allows only one.
    fn has_several_active(&self, subscription: &Subscription) -> bool {
        if !subscription.config.kind.has_single_active_consumer() || subscription.deleting {
            return false;
        }
        let is_exclusive = subscription.config.kind == SubscriptionKind::Exclusive;
        let holder = subscription.leases.first_key_value().and_then(|(_, l)| self.consumers.get(&l.consumer));
        let holds_all = holder.is_none_or(|c| c.outstanding == subscription.counters.leased);
        !holds_all || (is_exclusive && subscription.consumers.len() > 1)
    }

    fn check_backlog_bytes(&self, subscription: &Subscription, report: &mut impl FnMut(&str)) {
        let tracks_bytes = subscription.tracks_bytes();
        let bytes_of = |run: &Run| {
            let topic = self.topics.get(&run.topic).filter(|_| tracks_bytes);
            topic.map_or(0, |topic| topic.bytes_in_range(run.offset, run.count, u32::MAX))
        };
        let bytes: u64 = subscription.runs().map(|run| bytes_of(&run)).sum();
        let recorded = subscription.backlog_bytes;
        if bytes != recorded {
            report(&format!("{bytes} bytes are unsettled, but the subscription records {recorded}"));
        }
    }

    fn check_topic(&self, topic: &Topic, report: &mut impl FnMut(&str)) {
        for (&offset, block) in &topic.blocks {
            let timestamps = block.timestamps.as_ref();
            if timestamps
                .is_some_and(|t| !t.matches_block(block.count, block.timestamp) || block.newest_count > 0)
            {
                report(&format!("the timestamps of the block at offset {offset} do not match its messages"));
            }
            let (actual, recorded) =
                (self.count_unsettled(topic, offset, block.count.into()), block.unsettled);
            if actual != recorded {
                report(&format!(
                    "block at offset {offset} has {actual} unsettled messages, but records {recorded}"
                ));
            }
        }
        if let Some(id) = topic.missing_cursor() {
            report(&format!("the backfill cursor of subscription {id} is missing"));
        }
        for (id, backfill) in &topic.backfills {
            let is_bound = topic.bindings.contains_key(id) && self.subscriptions.contains_key(id);
            if !is_bound || topic.is_deleting() || backfill.cursor > topic.next_offset {
                report(&format!("the backfill cursor of subscription {id} is invalid"));
            }
        }
        if !key_index_is_consistent(topic) {
            report("the key index does not match its blocks");
        }
        if !topic.message_ids.is_consistent() {
            report("the index of message IDs does not match its records");
        }
    }

    /// Checks the shard's references, counts and indexes that span several topics or subscriptions.
    fn check_derived_state(&self, report: &mut impl FnMut(&str)) {
        for consumer in self.consumers.values().filter(|c| !self.subscriptions.contains_key(&c.subscription))
        {
            report(&format!("consumer {} belongs to a subscription that does not exist", consumer.id));
        }
        let mut entries: BTreeMap<u64, u32> = BTreeMap::new();
        for block in self.topics.values().flat_map(|topic| topic.blocks.values()) {
            *entries.entry(block.index).or_default() += 1;
        }
        for index in entries.keys().chain(self.blocks_per_entry.keys()) {
            if entries.get(index) != self.blocks_per_entry.get(index) {
                report(&format!("the block count of log entry {index} is wrong"));
            }
        }
        let backfills = self.topics.values().flat_map(|t| t.backfills.keys().map(|id| (t.id, *id)));
        let scans: BTreeSet<_> =
            backfills.filter(|(topic, id)| self.scan_for(*topic, *id).is_some()).collect();
        for (topic, id) in scans.symmetric_difference(&self.pending_scans) {
            report(&format!(
                "the pending scans do not match the backfill of subscription {id} from topic {topic}"
            ));
        }
        let mut limits = BacklogLimitCounts::default();
        self.subscriptions.values().filter(|s| !s.deleting).for_each(|s| limits.add(&s.config));
        if limits != self.backlog_limits {
            report("the count of subscriptions with a backlog limit is wrong");
        }
        if self.compaction != self.rebuild_compaction_index() {
            report("the compaction index does not match the blocks");
        }
    }

    /// Counts the unsettled messages and dead letters among `count` offsets from `first` on, once for each
    /// subscription.
    fn count_unsettled(&self, topic: &Topic, first: u64, count: u64) -> u64 {
        let end = first + count;
        let overlap = |offset: u64, count: u64| end.min(offset + count).saturating_sub(offset.max(first));
        let in_subscription = |s: &Subscription| {
            let ready = s.ready.values().filter(|r| r.topic == topic.id).map(|r| overlap(r.offset, r.count));
            let leased =
                s.leases.values().filter(|l| l.topic == topic.id).map(|l| overlap(l.offset, l.count));
            let delayed = s.delayed.values().map(|d| d.run).filter(|r| r.topic == topic.id);
            let delayed = delayed.map(|r| overlap(r.offset, r.count));
            let dead = s.dead_letters.runs().map(|(_, d)| d.run).filter(|r| r.topic == topic.id);
            let dead = dead.map(|r| overlap(r.offset, r.count));
            ready.chain(leased).chain(delayed).chain(dead).sum::<u64>()
        };
        self.subscriptions.values().map(in_subscription).sum()
    }
}

/// Whether the newest message of each key is retained, and the counts in the blocks and the topic match the key index.
fn key_index_is_consistent(topic: &Topic) -> bool {
    let count_matches = |(first, block): (&u64, &Block)| {
        topic.key_index.range(*first, first + u64::from(block.count)).count() as u64
            == u64::from(block.newest_count)
    };
    let (key_count, bytes) = topic
        .blocks
        .values()
        .fold((0, 0), |(n, bytes), block| (n + u64::from(block.newest_count), bytes + block.newest_bytes()));
    let settled = topic.blocks.iter().filter(|(_, block)| block.unsettled == 0 && block.newest_count == 0);
    topic.key_index.is_consistent()
        && topic.blocks.iter().all(count_matches)
        && (key_count, bytes) == (topic.key_index.count(), topic.newest_bytes)
        && settled.map(|(first, _)| *first).collect::<BTreeSet<_>>() == topic.settled_blocks
        && topic.superseded.blocks().all(|first| topic.blocks.contains_key(&first))
}

/// Checks that the subscription's indexes equal those rebuilt from its runs, leases and dead letters.
fn check_indexes(subscription: &Subscription, report: &mut impl FnMut(&str)) {
    let Subscription { id, name, config, .. } = subscription;
    let mut rebuilt = Subscription::new(*id, name.clone(), config.clone());
    subscription.ready.iter().for_each(|(position, run)| rebuilt.insert_run(*position, *run));
    subscription.leases.iter().for_each(|(position, lease)| rebuilt.insert_lease(*position, *lease));
    subscription.delayed.iter().for_each(|(position, delayed)| rebuilt.insert_delayed(*position, *delayed));
    rebuilt.dead_letters = DeadLetters::with_next_number(subscription.dead_letters.next_number);
    subscription
        .dead_letters
        .runs()
        .for_each(|(number, dead_run)| rebuilt.dead_letters.insert(number, *dead_run));
    let derived = |s: &Subscription| {
        let queue = (s.by_priority.clone(), s.backing_off.clone(), s.keys.clone());
        let times = (s.expiry_times.clone(), s.lease_deadlines.clone(), s.delay_times.clone());
        (queue, times, s.scheduled.clone(), s.dead_letters.clone())
    };
    if derived(subscription) != derived(&rebuilt) {
        report("an index does not match its messages");
    }
}

/// Checks that the runs add up to the counters, do not overlap, and end no later than the next position.
fn check_runs(subscription: &Subscription, report: &mut impl FnMut(&str)) {
    let ready: u64 = subscription.ready.values().map(|r| r.count).sum();
    let leased: u64 = subscription.leases.values().map(|l| l.count).sum();
    let delayed: u64 = subscription.delayed.values().map(|d| d.run.count).sum();
    let counters = subscription.counters;
    let dead: u64 = subscription.dead_letters.runs().map(|(_, dead_run)| dead_run.run.count).sum();
    if (ready, leased, delayed, dead) != (counters.ready, counters.leased, counters.delayed, counters.dead) {
        report(&format!(
            "found {ready} ready, {leased} leased, {delayed} delayed and {dead} dead-lettered messages, but the counters are {counters:?}"
        ));
    }
    let runs = subscription.ready.iter().map(|(position, r)| (*position, r.count));
    let leases = subscription.leases.iter().map(|(p, l)| (*p, l.count));
    let delays = subscription.delayed.iter().map(|(p, d)| (*p, d.run.count));
    let mut ranges: Vec<(u64, u64)> = runs.chain(leases).chain(delays).collect();
    ranges.sort_unstable();
    let ends = ranges.iter().map(|(position, count)| position + count);
    let next = ranges.iter().map(|(position, _)| *position).skip(1).chain([subscription.next_position]);
    for (_, position) in ends.zip(next).filter(|(end, next)| end > next) {
        report(&format!("position {position} is in two runs, or was never routed"));
    }
}
