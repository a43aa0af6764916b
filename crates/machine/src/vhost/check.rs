//! Invariants of a virtual host that must hold after every log entry. A violation is a bug. Tests and the simulator check
//! all of them; a running node checks only that the message counters add up ([`super::VhostStats`]).
//!
//! Most checks compute a counter or an index again and compare it with the recorded one.

use super::MoveIndex;
use super::{ConfigCounts, Queue, VhostState};
use quorate_types::{Limits, Millis};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use thiserror::Error;

/// A violated invariant of the state machine, described for the developer who has to find the bug.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{0}")]
pub struct Violation(pub(crate) String);

impl Violation {
    fn in_queue(queue: &Queue, problem: impl Display) -> Self {
        Self(format!("queue {}: {problem}", queue.name()))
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
            queue.check_cheaply(&self.consumers, &mut report);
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
            self.declarations
                .objects()
                .filter(|object| !self.is_live(*object))
                .map(|owner| Violation(format!("{owner:?} is deleted but has a declaration"))),
        );
        for queue in self.queues.values() {
            let mut report = |problem: &str| violations.push(Violation::in_queue(queue, problem));
            queue.check(&self.consumers, &self.topics, now, limits, &mut report);
        }
        for topic in self.topics.values() {
            let mut report = |problem: &str| violations.push(Violation::in_topic(topic.name(), problem));
            topic.check(&self.queues, &mut report);
        }
        self.check_derived_state(&mut |problem| violations.push(Violation(problem.to_owned())));
        violations
    }

    /// Checks the virtual host's references, counts and indexes that span several topics or queues.
    fn check_derived_state(&self, report: &mut impl FnMut(&str)) {
        for consumer in self.consumers.values().filter(|c| !self.queues.contains_key(&c.queue)) {
            report(&format!("consumer {} belongs to a queue that does not exist", consumer.id));
        }
        if !self.entries.is_consistent() || !self.entries_match_blocks() {
            report("the retained entries do not match the blocks");
        }
        let backfills = self.topics.values().flat_map(|t| t.backfilled_queues().map(|id| (t.id(), id)));
        let scans: BTreeSet<_> =
            backfills.filter(|(topic, id)| self.scan_for(*topic, *id).is_some()).collect();
        for (topic, id) in scans.symmetric_difference(&self.pending_scans) {
            report(&format!("the pending scans do not match the backfill of queue {id} from topic {topic}"));
        }
        if self.moves != MoveIndex::of(&self.queues) {
            report("the index of moves does not match the queues");
        }

        let mut counts = ConfigCounts::default();
        self.live_queues().for_each(|queue| counts.add(queue.id(), queue.config()));
        if counts != self.config_counts {
            report(&format!(
                "the queues have {counts:?}, but the virtual host records {:?}",
                self.config_counts
            ));
        }
        if self.lifetimes != self.rebuild_lifetime_index() {
            report("the index of lifetimes does not match the queues");
        }
        if let Some(key) = self.mqtt.inconsistent_row(&self.queues, &self.queue_names, &self.topics) {
            report(&format!("the row {key:?} does not match the other state of MQTT"));
        }
        if self.compaction != self.rebuild_compaction_index() {
            report("the compaction index does not match the blocks");
        }
    }

    /// Whether the retained entries and their counts agree with the blocks.
    pub(crate) fn entries_match_blocks(&self) -> bool {
        let mut counts: BTreeMap<u64, [u64; 2]> = BTreeMap::new();
        for (_, block) in self.topics.values().flat_map(|topic| topic.blocks().iter()) {
            let [blocks, messages] = counts.entry(block.index).or_default();
            *blocks += 1;
            *messages += u64::from(block.count);
        }

        self.entries.iter().map(|(index, entry)| (index, [entry.blocks, entry.messages])).eq(counts)
    }
}
