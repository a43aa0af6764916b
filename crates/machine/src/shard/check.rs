//! Invariants of a shard that must hold after every log entry. A violation is a bug. Tests and the simulator check
//! all of them; a running node checks only that the message counters add up ([`super::ShardStats`]).
//!
//! Most checks compute a counter or an index again and compare it with the recorded one. A *run* is consecutive messages of
//! a subscription in the same state. A *block* is consecutive messages of a topic in one log entry.

use super::{Block, ConfigCounts, Consumer, ReadyRun, Shard, Subscription, Topic};
use crate::config::SubscriptionKind;
use crate::message::counters::MessageCounters;
use crate::op::ConsumerMode;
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
    /// limit, a closed shard is empty, and single-consumer subscriptions have at most one active consumer. Checks
    /// nothing during a restore.
    ///
    /// One report can be a false alarm: after an entry has used up its eviction budget, a backlog exceeds its limit
    /// until ticks have evicted the rest.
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

    /// Checks all invariants at log time `now` by walking the whole state. Checks nothing during a restore.
    pub fn check(&self, now: Millis) -> Vec<Violation> {
        if self.is_restoring() {
            return Vec::new();
        }
        let mut violations = self.violations();
        violations.extend(
            self.dangling_annotations()
                .map(|owner| Violation(format!("{owner:?} is deleted but has annotations"))),
        );
        for subscription in self.subscriptions.values() {
            let mut report =
                |problem: &str| violations.push(Violation::in_subscription(subscription, problem));
            check_runs(subscription, &mut report);
            self.check_consumers(subscription, &mut report);
            self.check_consumer_modes(subscription, &mut report);
            check_lifetime(subscription, &mut report);
            self.check_backlog_bytes(subscription, &mut report);
            let is_blocked = subscription.grants_are_blocked(now) || subscription.has_deferred_grants;
            if self.can_grant(subscription) && !is_blocked {
                report("messages are ready although a consumer has credit");
            }
        }
        for topic in self.topics.values() {
            let mut report = |problem: &str| violations.push(Violation::in_topic(&topic.name, problem));
            self.check_topic(topic, &mut report);
        }
        let misplaced = "is on the wrong shard, or forwards to a topic that is not on every shard";
        for (topic, problem) in [
            (self.find_misplaced_topic(), misplaced),
            (self.find_invalid_forwarding(), "forwards messages in a loop or along too long a chain"),
        ] {
            violations.extend(topic.map(|topic| Violation::in_topic(topic, problem)));
        }
        self.check_derived_state(&mut |problem| violations.push(Violation(problem.to_owned())));
        violations
    }

    fn check_consumers(&self, subscription: &Subscription, report: &mut impl FnMut(&str)) {
        let attached = subscription.consumers.iter().chain(&subscription.passive_consumers);
        let mut holders: BTreeMap<ConsumerId, u64> = attached.map(|id| (*id, 0)).collect();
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

    /// Checks that each consumer is in the set for its mode, and that an exclusive consumer is alone.
    fn check_consumer_modes(&self, subscription: &Subscription, report: &mut impl FnMut(&str)) {
        let consumers: Vec<&Consumer> =
            self.consumers.values().filter(|consumer| consumer.subscription == subscription.id).collect();
        if consumers.len() != subscription.attached_count() + subscription.closed_consumers.len() {
            report("the sets of consumers do not add up to its consumers");
        }

        for consumer in consumers {
            let set = if self.ending_sessions.contains(&consumer.id.session) {
                &subscription.closed_consumers
            } else if consumer.is_passive() {
                &subscription.passive_consumers
            } else {
                &subscription.consumers
            };
            if !set.contains(&consumer.id) {
                report(&format!("consumer {} is not in the set for its mode", consumer.id));
            }

            let has_company =
                subscription.consumers.contains(&consumer.id) && subscription.consumers.len() > 1;
            if consumer.mode == ConsumerMode::Exclusive && has_company {
                report(&format!("consumer {} is exclusive, but not alone", consumer.id));
            }
        }
    }

    /// Whether several consumers hold messages of an exclusive or failover subscription, or several are attached to an
    /// exclusive one. Passive consumers do not count.
    fn has_several_active(&self, subscription: &Subscription) -> bool {
        if !subscription.config.kind.has_single_active_consumer() || subscription.deleting {
            return false;
        }

        let is_passive = |id: &ConsumerId| self.consumers.get(id).is_some_and(Consumer::is_passive);
        let mut holders =
            subscription.leases.values().map(|lease| lease.consumer).filter(|id| !is_passive(id));
        let has_several_holders = holders.next().is_some_and(|first| holders.any(|other| other != first));

        let is_exclusive = subscription.config.kind == SubscriptionKind::Exclusive;
        has_several_holders || (is_exclusive && subscription.consumers.len() > 1)
    }

    fn check_backlog_bytes(&self, subscription: &Subscription, report: &mut impl FnMut(&str)) {
        let counted = subscription.runs().filter(|_| subscription.tracks_bytes());
        let bytes: u64 = counted.map(|run| self.message_bytes(run.topic, run.offset, run.count)).sum();
        let recorded = subscription.backlog_bytes;
        if bytes != recorded {
            report(&format!("{bytes} bytes are unsettled, but the subscription records {recorded}"));
        }
    }

    fn check_topic(&self, topic: &Topic, report: &mut impl FnMut(&str)) {
        if let Some(offset) = topic.cancelled.iter().find(|offset| topic.block_at(**offset).is_none()) {
            report(&format!("offset {offset} is recorded as cancelled, but is not stored"));
        }

        for (&offset, block) in &topic.blocks {
            if let Some(timestamps) = &block.timestamps
                && (!timestamps.matches_block(block.count, block.timestamp) || block.newest_count > 0)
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
        if topic.can_be_removed() {
            report("it was deleted and is empty, but was not removed");
        }
        if topic.is_deleted && (topic.has_bindings() || !topic.sources.is_empty()) {
            report("it was deleted, but has bindings");
        }
        if let Some(id) = topic.missing_cursor() {
            report(&format!("the backfill cursor of subscription {id} is missing"));
        }
        for (id, backfill) in &topic.backfills {
            let is_linked = self.subscriptions.get(id).is_some_and(|s| s.topics.contains(&topic.id));
            if !is_linked || backfill.cursor > topic.next_offset {
                report(&format!("the backfill cursor of subscription {id} is invalid"));
            }
        }
        for ((id, number), binding) in &topic.removed_bindings {
            if topic.backfills.get(id).is_none_or(|backfill| backfill.cursor >= binding.offsets.end) {
                report(&format!("no backfill needs the removed binding {number}"));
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
        let mut counts = ConfigCounts::default();
        self.live_subscriptions().for_each(|subscription| counts.add(subscription.id, &subscription.config));
        if counts != self.config_counts {
            report(&format!(
                "the subscriptions have {counts:?}, but the shard records {:?}",
                self.config_counts
            ));
        }
        if self.lifetimes != self.rebuild_lifetime_index() {
            report("the index of lifetimes does not match the subscriptions");
        }
        if self.compaction != self.rebuild_compaction_index() {
            report("the compaction index does not match the blocks");
        }
    }

    /// Counts the unsettled messages and dead letters among `count` offsets from `first` on, once for each
    /// subscription.
    fn count_unsettled(&self, topic: &Topic, first: u64, count: u64) -> u64 {
        let runs = self.subscriptions.values().flat_map(|s| {
            let queued = s.runs_by_state().map(|(_, queued)| queued.messages());
            queued.chain(s.dead_letters.runs().map(|(_, dead_run)| dead_run.run))
        });
        let end = first + count;
        let overlap = |run: ReadyRun| end.min(run.offset + run.count).saturating_sub(run.offset.max(first));
        runs.filter(|run| run.topic == topic.id).map(overlap).sum()
    }
}

/// Checks that a subscription has an expiry time exactly while it can expire.
fn check_lifetime(subscription: &Subscription, report: &mut impl FnMut(&str)) {
    let can_expire =
        subscription.config.lifetime.expires_after.is_some() && subscription.consumers.is_empty();
    if !subscription.deleting && subscription.expires_at.is_some() != can_expire {
        report("its expiry time does not match its settings and consumers");
    }
}

/// Whether the newest message of each key is retained, and the counts in the blocks and the topic match the key index.
fn key_index_is_consistent(topic: &Topic) -> bool {
    let count_matches = |(first, block): (&u64, &Block)| {
        topic.key_index.range(*first, first + u64::from(block.count)).count() as u64
            == u64::from(block.newest_count)
    };
    let key_count: u64 = topic.blocks.values().map(|block| u64::from(block.newest_count)).sum();
    let bytes: u64 = topic.blocks.values().map(Block::newest_bytes).sum();
    let settled = topic.blocks.iter().filter(|(_, block)| block.unsettled == 0 && block.newest_count == 0);
    topic.key_index.is_consistent()
        && topic.blocks.iter().all(count_matches)
        && (key_count, bytes) == (topic.key_index.count(), topic.newest_bytes)
        && settled.map(|(first, _)| *first).collect::<BTreeSet<_>>() == topic.settled_blocks
        && topic.superseded.blocks().all(|first| topic.blocks.contains_key(&first))
}

/// Checks that the runs add up to the counters, do not overlap, and end no later than the next position, and that the
/// indexes equal those rebuilt from the runs.
fn check_runs(subscription: &Subscription, report: &mut impl FnMut(&str)) {
    let Subscription { id, name, config, counters, dead_letters, .. } = subscription;
    let mut rebuilt = Subscription::new(*id, name.clone(), config.clone());
    subscription.runs_by_state().for_each(|(position, queued)| rebuilt.insert(position, queued));
    rebuilt.dead_letters.next_number = dead_letters.next_number;
    dead_letters.runs().for_each(|(number, dead_run)| rebuilt.dead_letters.insert(number, *dead_run));
    let MessageCounters { ready, leased, delayed, .. } = rebuilt.counters;
    let dead: u64 = dead_letters.runs().map(|(_, dead_run)| dead_run.run.count).sum();
    if (ready, leased, delayed, dead) != (counters.ready, counters.leased, counters.delayed, counters.dead) {
        report(&format!(
            "found {ready} ready, {leased} leased, {delayed} delayed and {dead} dead-lettered messages, but the counters are {counters:?}"
        ));
    }
    let mut ranges: Vec<_> = subscription.runs_by_state().map(|(p, run)| (p, run.messages().count)).collect();
    ranges.sort_unstable();
    let ends = ranges.iter().map(|(position, count)| position + count);
    let next = ranges.iter().map(|(position, _)| *position).skip(1).chain([subscription.next_position]);
    for (_, position) in ends.zip(next).filter(|(end, next)| end > next) {
        report(&format!("position {position} is in two runs, or was never routed"));
    }
    if subscription.indexes != rebuilt.indexes || *dead_letters != rebuilt.dead_letters {
        report("an index does not match its messages");
    }
}
