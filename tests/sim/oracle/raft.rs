//! Invariants: the safety properties of Raft (Ongaro & Ousterhout 2014, figure 3), and one vote per replica and term.
//!
//! The checks use the facts that replicas report when they append, apply, vote or become leader.

use super::Violation;
use quorate_consensus::GroupStatus;
use quorate_types::simulation::Fact;
use quorate_types::{GroupId, LogId, NodeId, Voter};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "raft";

/// A model of every Raft group, built from the facts reported so far.
#[derive(Default)]
pub(super) struct RaftChecker {
    leaders: BTreeMap<(GroupId, u64), Voter>,
    votes: BTreeMap<(Voter, GroupId, u64), Voter>,
    /// The voters whose disks were lost. Their nodes must return with new incarnations (rule 10).
    wiped: BTreeSet<Voter>,
    /// For log matching: log ID → digest of the entry.
    entries: BTreeMap<(GroupId, LogId), u64>,
    /// For state machine safety: log index → the entry applied at that index.
    applied: BTreeMap<(GroupId, u64), AppliedEntry>,
    /// The highest term that has had a leader.
    terms: BTreeMap<GroupId, u64>,
    /// The known part of each replica's log: index → term.
    logs: BTreeMap<(Voter, GroupId), BTreeMap<u64, u64>>,
    /// Each replica's log as it was before each truncation since its last start. A crash undoes a truncation that is not
    /// synced yet.
    logs_before_truncation: BTreeMap<(Voter, GroupId), Vec<BTreeMap<u64, u64>>>,
    /// The cluster was recovered from one node, which is a majority until the others have joined again.
    recovered: bool,
    /// A node whose copies do not count for a majority.
    pub(super) standby: Option<NodeId>,
}

/// An entry that some replica has applied, which implies that it is committed.
#[derive(Clone, Copy)]
struct AppliedEntry {
    term: u64,
    state: u64,
    /// The entry was committed in this term or earlier.
    committed_by: u64,
}

impl RaftChecker {
    pub(super) fn check(&mut self, fact: &Fact) -> Result<(), Violation> {
        match *fact {
            Fact::Appended { voter, group, id, digest } => self.check_append(voter, group, id, digest),
            Fact::Truncated { voter, group, last } => {
                let log = self.logs.entry((voter, group)).or_default();
                self.logs_before_truncation.entry((voter, group)).or_default().push(log.clone());
                drop(log.split_off(&last.map_or(0, |last| last + 1)));
                Ok(())
            }
            Fact::Applied { voter, group, id, state } => self.check_apply(voter, group, id, state),
            Fact::Installed { voter, group, last, state } => {
                // The log is kept if it contains the snapshot's last entry. Otherwise it restarts at that entry.
                let log = self.logs.entry((voter, group)).or_default();
                if log.get(&last.index).is_none_or(|term| *term != last.term) {
                    log.clear();
                }
                log.insert(last.index, last.term);
                self.check_apply(voter, group, last, state)
            }
            Fact::Recovered { voter, group, purged, last } => {
                let log = self.logs.entry((voter, group)).or_default();
                let earlier = self.logs_before_truncation.remove(&(voter, group)).unwrap_or_default();
                let has_last = |log: &BTreeMap<u64, u64>| {
                    last.is_none_or(|last| log.get(&last.index) == Some(&last.term))
                };
                if !has_last(log)
                    && let Some(restored) = earlier.into_iter().rfind(has_last)
                {
                    *log = restored;
                }
                drop(log.split_off(&last.map_or(0, |last| last.index + 1)));
                if let Some(purged) = purged {
                    *log = log.split_off(&purged.index);
                    log.insert(purged.index, purged.term);
                }
                Ok(())
            }
            Fact::Leased { .. }
            | Fact::Evicted { .. }
            | Fact::Stored { .. }
            | Fact::HeartbeatReceived { .. }
            | Fact::GivingUp { .. }
            | Fact::NodeExpiring { .. } => Ok(()),
            Fact::Voted { voter, group, term, candidate } => self.check_vote(voter, group, term, candidate),
            Fact::Leading { voter, group, term } => self.check_leader(voter, group, term),
        }
    }

    pub(super) fn record_wipe(&mut self, node: NodeId) {
        self.wiped.extend(self.votes.keys().map(|(voter, ..)| *voter).filter(|voter| voter.node == node));
    }

    /// Forgets what was committed, because a recovery gives up the entries that the surviving node does not have.
    pub(super) fn record_recovery(&mut self) {
        *self = Self { logs: std::mem::take(&mut self.logs), recovered: true, ..Self::default() };
    }

    /// Checks that a leader has written the entry `id`. If the entry was committed, `state` must be the hash that it produced.
    pub(super) fn check_produced(&self, group: GroupId, id: LogId, state: u64) -> Result<(), Violation> {
        let applied = self.applied.get(&(group, id.index)).filter(|applied| applied.term == id.term);
        if self.entries.contains_key(&(group, id)) && applied.is_none_or(|applied| applied.state == state) {
            return Ok(());
        }
        Err(violation(format!("the log of group {group} never produced the state {state:x} at entry {id}")))
    }

    fn check_append(
        &mut self,
        voter: Voter,
        group: GroupId,
        id: LogId,
        digest: u64,
    ) -> Result<(), Violation> {
        self.logs.entry((voter, group)).or_default().insert(id.index, id.term);
        let known = *self.entries.entry((group, id)).or_insert(digest);
        if known == digest {
            return Ok(());
        }
        Err(violation(format!("log matching: entry {id} of group {group} has different contents at {voter}")))
    }

    fn check_apply(&mut self, voter: Voter, group: GroupId, id: LogId, state: u64) -> Result<(), Violation> {
        if !self.has_entry(voter, group, id) {
            return Err(violation(format!(
                "{voter} applied entry {id} of group {group}, which is not in its log"
            )));
        }
        let first = !self.applied.contains_key(&(group, id.index));
        let committed_by = self.terms.get(&group).copied().unwrap_or_default();
        let new = AppliedEntry { term: id.term, state, committed_by };
        let known = *self.applied.entry((group, id.index)).or_insert(new);
        if (known.term, known.state) != (id.term, state) {
            return Err(violation(format!(
                "state machine safety: {voter} applied {id} of group {group} to state {state:x}, another replica {}:{} to {:x}",
                known.term, id.index, known.state
            )));
        }
        // With three or more voters, every possible majority includes two nodes, even in a joint configuration.
        let nodes: BTreeSet<NodeId> = self
            .logs
            .keys()
            .filter(|(replica, in_group)| *in_group == group && self.has_entry(*replica, group, id))
            .map(|(replica, _)| replica.node)
            .filter(|node| Some(*node) != self.standby)
            .collect();
        if first && nodes.len() < 2 && !self.recovered {
            return Err(violation(format!(
                "{voter} applied entry {id} of group {group}, which is only on {nodes:?}, not on a majority"
            )));
        }
        Ok(())
    }

    /// Whether a replica's log contains the entry, or starts after a snapshot that covers it.
    fn has_entry(&self, voter: Voter, group: GroupId, id: LogId) -> bool {
        let Some(log) = self.logs.get(&(voter, group)) else { return false };
        let purged = log.first_key_value().is_some_and(|(first, _)| *first > id.index);

        purged || log.get(&id.index) == Some(&id.term)
    }

    fn check_vote(
        &mut self,
        voter: Voter,
        group: GroupId,
        term: u64,
        candidate: Voter,
    ) -> Result<(), Violation> {
        if self.wiped.contains(&voter) {
            return Err(violation(format!("{voter} voted in group {group} after it had lost its disk")));
        }

        let before = *self.votes.entry((voter, group, term)).or_insert(candidate);
        if before == candidate {
            return Ok(());
        }
        Err(violation(format!(
            "{voter} voted for {before} and for {candidate} in term {term} of group {group}"
        )))
    }

    fn check_leader(&mut self, voter: Voter, group: GroupId, term: u64) -> Result<(), Violation> {
        let known = *self.leaders.entry((group, term)).or_insert(voter);
        if known != voter {
            return Err(violation(format!(
                "election safety: {known} and {voter} both lead group {group} in term {term}"
            )));
        }
        let newest = self.terms.entry(group).or_default();
        *newest = term.max(*newest);
        // Leader completeness: every entry committed in an earlier term must be in this leader's log.
        let log = self.logs.get(&(voter, group));
        let first = log.and_then(|log| log.keys().next()).copied();
        let committed = self.applied.range((group, first.unwrap_or(0))..=(group, u64::MAX));
        for ((_, index), entry) in committed.filter(|(_, entry)| entry.committed_by < term) {
            let entry_term = entry.term;
            if !self.has_entry(voter, group, LogId { term: entry_term, index: *index }) {
                return Err(violation(format!(
                    "leader completeness: {voter} leads group {group} in term {term} without entry {entry_term}:{index}; its log begins at {first:?} and has term {:?} there",
                    log.and_then(|log| log.get(index))
                )));
            }
        }
        Ok(())
    }
}

/// Checks purged ≤ snapshot ≤ applied in a replica's status. [`RaftChecker`] checks separately that each applied entry
/// is in the replica's log and on a majority.
pub(super) fn check_index_order(node: &str, status: &GroupStatus) -> Result<(), Violation> {
    let entry_count = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    let (purged, snapshot, applied) =
        (entry_count(status.purged), entry_count(status.snapshot), entry_count(status.applied));
    if purged <= snapshot && snapshot <= applied {
        return Ok(());
    }
    Err(violation(format!("{node}: the indexes of group {} are out of order: {status:?}", status.group)))
}

fn violation(detail: String) -> Violation {
    Violation::new(NAME, detail)
}
