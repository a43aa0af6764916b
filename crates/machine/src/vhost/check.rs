//! Invariants of a virtual host that must hold after every log entry. A violation is a bug. Tests and the simulator check
//! all of them; a running node checks only that the message counters add up ([`super::VhostStats`]).
//!
//! Most checks compute a counter or an index again and compare it with the recorded one.

use super::queue::packed_runs::MESSAGES;
use super::{ConfigCounts, Consumer, Queue, Topic, VhostState};
use crate::message::counters::MessageCounters;
use crate::op::ConsumerMode;
use quorate_topology::QueueKind;
use quorate_types::{ConsumerId, Limits, Millis};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;
use thiserror::Error;

/// A violated invariant of the state machine, described for the developer who has to find the bug.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

impl Violation {
    fn in_queue(queue: &Queue, problem: impl Display) -> Self {
        Self(format!("queue {}: {problem}", queue.name))
    }

    fn in_topic(topic: impl Display, problem: impl Display) -> Self {
        Self(format!("topic {topic}: {problem}"))
    }
}

impl VhostState {
    /// Checks the invariants that are cheap to check: counters add up, evicting queues are within their backlog
    /// limit, a closed virtual host is empty, and single-consumer queues have at most one active consumer. Checks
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
        if self.removals.forbidden > 0 {
            violations.push(Violation("a removal had no allowed cause".to_owned()));
        }
        if self.is_closed() && self.holds_messages() {
            violations.push(Violation("the virtual host is closed but has messages".to_owned()));
        }
        for queue in self.queues.values() {
            let mut report = |problem: &str| violations.push(Violation::in_queue(queue, problem));
            if !queue.counters.is_conserved() {
                report(&format!("message counters do not add up: {:?}", queue.counters));
            }
            if self.has_several_active(queue) {
                report("more than one consumer is active");
            }
            if queue.excess().is_some() {
                let (messages, bytes) = (queue.backlog(), queue.backlog_bytes());
                report(&format!("backlog of {messages} messages and {bytes} bytes exceeds its limit"));
            }
        }
        violations
    }

    /// Checks all invariants at log time `now` by walking the whole state. Checks nothing during a restore.
    pub fn check(&self, now: Millis, limits: &Limits) -> Vec<Violation> {
        if self.is_restoring() {
            return Vec::new();
        }
        let mut violations = self.violations();
        violations.extend(
            self.dangling_declarations()
                .map(|owner| Violation(format!("{owner:?} is deleted but has a declaration"))),
        );
        for queue in self.queues.values() {
            let mut report = |problem: &str| violations.push(Violation::in_queue(queue, problem));
            check_runs(self, queue, &mut report);
            self.check_consumers(queue, &mut report);
            self.check_consumer_modes(queue, &mut report);
            check_lifetime(queue, &mut report);
            check_backlog_bytes(queue, &mut report);
            let is_blocked = queue.grants_are_blocked(now) || queue.has_deferred_grants;
            if self.can_grant(queue, limits) && !is_blocked {
                report("messages are ready although a consumer has credit");
            }
        }
        for topic in self.topics.values() {
            let mut report = |problem: &str| violations.push(Violation::in_topic(&topic.name, problem));
            self.check_topic(topic, &mut report);
        }
        self.check_derived_state(&mut |problem| violations.push(Violation(problem.to_owned())));
        violations
    }

    fn check_consumers(&self, queue: &Queue, report: &mut impl FnMut(&str)) {
        let attached = queue.consumers.iter().chain(&queue.passive_consumers);
        let mut holders: BTreeMap<ConsumerId, u64> = attached.map(|id| (*id, 0)).collect();
        for lease in queue.leases.values() {
            *holders.entry(lease.consumer).or_default() += lease.count;
        }
        for (consumer, held) in holders {
            let attached = self.consumers.get(&consumer).filter(|c| c.queue == queue.id);
            if attached.map(|c| c.outstanding) != Some(held) && !(queue.deleting && attached.is_none()) {
                report(&format!(
                    "consumer {consumer} holds {held} messages, which differs from its recorded count"
                ));
            }
        }
        let consumers = self.consumers.values().filter(|c| c.queue == queue.id);
        let identified: Vec<_> = consumers.filter_map(|c| c.identity.map(|i| (i.token, c.id))).collect();
        if identified.len() != queue.identities.len()
            || identified.iter().any(|(token, id)| queue.identities.get(token) != Some(id))
        {
            report("the identity index does not match its consumers");
        }
        if queue.config.kind.has_single_active_consumer() && !queue.deleting {
            let attached = queue.consumers.iter().filter_map(|id| self.consumers.get(id));
            if attached.map(Consumer::rank).collect::<BTreeSet<_>>() != queue.standby_order {
                report("the standby order does not match its consumers");
            }
        }
    }

    /// Checks that each consumer is in the set for its mode, and that an exclusive consumer is alone.
    fn check_consumer_modes(&self, queue: &Queue, report: &mut impl FnMut(&str)) {
        let consumers: Vec<&Consumer> =
            self.consumers.values().filter(|consumer| consumer.queue == queue.id).collect();
        if consumers.len() != queue.attached_count() + queue.closed_consumers.len() {
            report("the sets of consumers do not add up to its consumers");
        }

        for consumer in consumers {
            let set = if consumer.is_closed {
                &queue.closed_consumers
            } else if consumer.is_passive() {
                &queue.passive_consumers
            } else {
                &queue.consumers
            };
            if !set.contains(&consumer.id) {
                report(&format!("consumer {} is not in the set for its mode", consumer.id));
            }

            let has_company = queue.consumers.contains(&consumer.id) && queue.consumers.len() > 1;
            if consumer.mode == ConsumerMode::Exclusive && has_company {
                report(&format!("consumer {} is exclusive, but not alone", consumer.id));
            }
        }
    }

    /// Whether several consumers hold messages of an exclusive or failover queue, or several are attached to an
    /// exclusive one. Passive consumers do not count.
    fn has_several_active(&self, queue: &Queue) -> bool {
        if !queue.config.kind.has_single_active_consumer() || queue.deleting {
            return false;
        }

        let is_passive = |id: &ConsumerId| self.consumers.get(id).is_some_and(Consumer::is_passive);
        let mut holders = queue.leases.values().map(|lease| lease.consumer).filter(|id| !is_passive(id));
        let has_several_holders = holders.next().is_some_and(|first| holders.any(|other| other != first));

        let is_exclusive = queue.config.kind == QueueKind::Exclusive;
        has_several_holders || (is_exclusive && queue.consumers.len() > 1)
    }

    fn check_topic(&self, topic: &Topic, report: &mut impl FnMut(&str)) {
        if let Some(offset) = topic.cancelled.iter().find(|offset| topic.block_at(**offset).is_none()) {
            report(&format!("offset {offset} is recorded as cancelled, but is not stored"));
        }

        if !topic.blocks.is_consistent() {
            report("the pages of its blocks do not match their summaries");
        }
        for ((offset, block), actual) in topic.blocks.iter().zip(self.count_unsettled(topic)) {
            let recorded = block.unsettled;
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

        for (id, backfill) in &topic.backfills {
            let is_linked = self.queues.get(id).is_some_and(|s| s.topics.contains(&topic.id));
            if !is_linked || backfill.cursor > topic.next_offset {
                report(&format!("the backfill cursor of queue {id} is invalid"));
            }
        }
        for ((id, number), binding) in &topic.removed_bindings {
            if topic.backfills.get(id).is_none_or(|backfill| backfill.cursor >= binding.offsets.end) {
                report(&format!("no backfill needs the removed binding {number}"));
            }
        }
        let lacks_block = topic.superseded.blocks().any(|first| topic.blocks.get(first).is_none());
        if lacks_block || !topic.key_index.is_consistent() || !topic.key_index_matches_blocks() {
            report("the key index does not match its blocks");
        }
        if !topic.message_ids.is_consistent() {
            report("the index of message IDs does not match its records");
        }
    }

    /// Checks the virtual host's references, counts and indexes that span several topics or queues.
    fn check_derived_state(&self, report: &mut impl FnMut(&str)) {
        for consumer in self.consumers.values().filter(|c| !self.queues.contains_key(&c.queue)) {
            report(&format!("consumer {} belongs to a queue that does not exist", consumer.id));
        }
        if !self.entries.is_consistent() || !self.entries_match_blocks() {
            report("the retained entries do not match the blocks");
        }
        let backfills = self.topics.values().flat_map(|t| t.backfills.keys().map(|id| (t.id, *id)));
        let scans: BTreeSet<_> =
            backfills.filter(|(topic, id)| self.scan_for(*topic, *id).is_some()).collect();
        for (topic, id) in scans.symmetric_difference(&self.pending_scans) {
            report(&format!("the pending scans do not match the backfill of queue {id} from topic {topic}"));
        }
        if self.moves != self.rebuild_move_index() {
            report("the index of moves does not match the queues");
        }

        let mut counts = ConfigCounts::default();
        self.live_queues().for_each(|queue| counts.add(queue.id, &queue.config));
        if counts != self.config_counts {
            report(&format!(
                "the queues have {counts:?}, but the virtual host records {:?}",
                self.config_counts
            ));
        }
        if self.lifetimes != self.rebuild_lifetime_index() {
            report("the index of lifetimes does not match the queues");
        }
        if let Some(key) = self.inconsistent_mqtt_row() {
            report(&format!("the row {key:?} does not match the other state of MQTT"));
        }
        if self.compaction != self.rebuild_compaction_index() {
            report("the compaction index does not match the blocks");
        }
    }

    /// Whether the retained entries and their counts agree with the blocks.
    pub(crate) fn entries_match_blocks(&self) -> bool {
        let mut counts: BTreeMap<u64, [u64; 2]> = BTreeMap::new();
        for (_, block) in self.topics.values().flat_map(|topic| topic.blocks.iter()) {
            let [blocks, messages] = counts.entry(block.index).or_default();
            *blocks += 1;
            *messages += u64::from(block.count);
        }

        self.entries.iter().map(|(index, entry)| (index, [entry.blocks, entry.messages])).eq(counts)
    }

    /// Counts the unsettled messages and dead letters in each block of a topic, once for each queue.
    fn count_unsettled(&self, topic: &Topic) -> Vec<u64> {
        let blocks: Vec<Range<u64>> =
            topic.blocks.iter().map(|(first, block)| first..first + u64::from(block.count)).collect();
        let mut counts = vec![0; blocks.len()];

        let runs = self
            .queues
            .values()
            .flat_map(|s| s.runs().chain(s.dead_letters.runs().iter().map(|(_, dead_run)| dead_run.run)));
        for run in runs.filter(|run| run.topic == topic.id) {
            let end = run.offset + run.count;
            let skipped = blocks.partition_point(|block| block.end <= run.offset);

            for (block, count) in
                blocks.iter().zip(&mut counts).skip(skipped).take_while(|(block, _)| block.start < end)
            {
                *count += end.min(block.end) - run.offset.max(block.start);
            }
        }

        counts
    }
}

/// Checks that a queue has an expiry time exactly while it can expire.
fn check_lifetime(queue: &Queue, report: &mut impl FnMut(&str)) {
    let can_expire = queue.expires_after().is_some();
    if !queue.deleting && queue.expires_at.is_some() != can_expire {
        report("its expiry time does not match its settings and consumers");
    }
}

/// Checks that the runs add up to the counters and do not overlap, and that the indexes equal those rebuilt from the runs.
fn check_runs(vhost: &VhostState, queue: &Queue, report: &mut impl FnMut(&str)) {
    let Queue { id, name, config, counters, dead_letters, keys_indexed_below, .. } = queue;
    if !queue.ready.is_consistent() || !queue.delayed.is_consistent() {
        report("the pages of its runs do not match their summaries");
    }
    if !queue.has_separate_runs() {
        report("a position is in two runs, or was never routed");
    }

    let mut rebuilt = Queue {
        ready: queue.ready.clone(),
        delayed: queue.delayed.clone(),
        keys_indexed_below: *keys_indexed_below,
        ..Queue::new(*id, name.clone(), config.clone())
    };
    queue.leases.iter().for_each(|(position, lease)| rebuilt.load_lease(*position, *lease));
    rebuilt.index_loaded_keys();

    let found = MessageCounters {
        ready: queue.ready.total(MESSAGES),
        leased: rebuilt.counters.leased,
        delayed: queue.delayed.total(MESSAGES),
        dead: dead_letters.runs().total(MESSAGES),
        ..*counters
    };
    if found != *counters {
        report(&format!("its messages add up to {found:?}, but the counters are {counters:?}"));
    }

    let has_same_indexes = queue.keys == rebuilt.keys && queue.lease_deadlines == rebuilt.lease_deadlines;
    if !has_same_indexes || !dead_letters.is_consistent(|run| vhost.stored_bytes(run)) {
        report("an index does not match its messages");
    }
}

fn check_backlog_bytes(queue: &Queue, report: &mut impl FnMut(&str)) {
    let bytes = queue.runs().map(|run| run.label.bytes_of(run.count)).fold(0, u64::saturating_add);
    let recorded = queue.backlog_bytes();
    if bytes != recorded {
        report(&format!("{bytes} bytes are unsettled, but the queue records {recorded}"));
    }

    let end = queue.unmeasured_from.unwrap_or(u64::MAX);
    let mut passed = queue.runs_from(0).filter(|(position, queued)| *position < end && !queued.is_leased());
    if queue.tracks_bytes() && passed.any(|(_, queued)| queued.messages().label.payload_bytes.is_none()) {
        report("a waiting message will never be measured");
    }
}
