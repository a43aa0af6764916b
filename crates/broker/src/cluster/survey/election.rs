//! Predicts from a survey whether a group can elect a leader (Raft §5.4.1 and §6). Voters count by incarnation.

use super::{NodeReport, ReplicaReport, Survey};
use quorate_types::{GroupId, LogId, NodeId, Voter};
use std::collections::BTreeSet;
use std::slice;

/// A node that would take part in an election.
struct Elector<'a> {
    voter: Voter,
    last: LogId,
    /// The sets of which it needs a majority in order to win.
    voters: &'a [BTreeSet<Voter>],
    is_damaged: bool,
}

impl Survey {
    /// Whether the survivors can elect a leader of the group, which then has every confirmed entry.
    pub(crate) fn has_majority(&self, group: GroupId) -> bool {
        self.electable(group).is_some()
    }

    /// A node that would win an election.
    pub(crate) fn electable(&self, group: GroupId) -> Option<NodeId> {
        winner(&self.electors(group))
    }

    /// Whether the group has a majority without these nodes.
    pub(crate) fn has_majority_without(&self, group: GroupId, absent: &BTreeSet<NodeId>) -> bool {
        let mut electors = self.electors(group);
        electors.retain(|elector| !absent.contains(&elector.voter.node));

        winner(&electors).is_some()
    }

    /// Whether the group has a majority once its damaged entries are repaired.
    pub(crate) fn has_majority_after_repair(&self, group: GroupId) -> bool {
        let mut electors = self.electors(group);
        electors.iter_mut().for_each(|elector| elector.is_damaged = false);

        winner(&electors).is_some()
    }

    /// The voters of a group that have not answered with the data directory that the group knows.
    pub(crate) fn absent_voters(&self, group: GroupId) -> impl Iterator<Item = &Voter> {
        let voters = match self.newest(group) {
            Some((_, replica)) => &replica.voters[..],
            None => self.first_voters(group),
        };

        voters
            .iter()
            .flatten()
            .filter(|voter| self.reports.get(&voter.node).is_none_or(|report| report.voter != **voter))
    }

    fn electors(&self, group: GroupId) -> Vec<Elector<'_>> {
        let voting = self.replicas(group).filter(|(report, replica)| report.can_vote(replica));
        let with_entries = voting.map(|(report, replica)| Elector {
            voter: report.voter,
            last: replica.last,
            voters: &replica.voters,
            is_damaged: replica.damaged_entries > 0,
        });

        // Any other node without a replica has deleted it after a move, and will not start it again.
        let voters = self.first_voters(group);
        let will_create = |report: &&NodeReport| {
            group == GroupId::SYSTEM || voters.iter().any(|voters| voters.contains(&report.voter))
        };
        let without_entries =
            self.reports.values().filter(will_create).filter(|report| self.can_create(report, group));
        let without_entries = without_entries.map(|report| Elector {
            voter: report.voter,
            last: LogId::default(),
            voters,
            is_damaged: false,
        });

        with_entries.chain(without_entries).collect()
    }

    /// Whether a node has no entry of the group, and has lost none.
    fn can_create(&self, report: &NodeReport, group: GroupId) -> bool {
        !report.replicas.contains_key(&group)
            && (report.cluster.is_none() || report.cluster == self.cluster)
            && report.can_vote(&ReplicaReport::default())
            && report.replicas.get(&GroupId::SYSTEM).is_none_or(|system| !system.has_lost_writes)
    }

    fn first_voters(&self, group: GroupId) -> &[BTreeSet<Voter>] {
        self.view().and_then(|view| view.first_voters.get(&group)).map_or(&[], slice::from_ref)
    }
}

fn winner(electors: &[Elector]) -> Option<NodeId> {
    let wins = |candidate: &&Elector| {
        let has_votes = |voters: &BTreeSet<Voter>| {
            let votes =
                electors.iter().filter(|other| voters.contains(&other.voter) && other.last <= candidate.last);
            2 * votes.count() > voters.len()
        };
        let is_voter = candidate.voters.iter().any(|voters| voters.contains(&candidate.voter));

        is_voter && !candidate.is_damaged && candidate.voters.iter().all(has_votes)
    };

    electors.iter().find(wins).map(|elector| elector.voter.node)
}
