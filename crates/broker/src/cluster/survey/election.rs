//! Predicts from a survey whether a group can elect a leader (Raft §5.4.1 and §6). Voters count by incarnation.

use super::{ClusterView, NodeReport, Survey};
use crate::cluster::halt::Halt;
use quorate_types::{GroupId, LogId, NodeId, Voter};
use std::collections::BTreeSet;
use std::slice;

/// A node that would take part in an election.
struct Elector<'a> {
    report: &'a NodeReport,
    /// It votes for no candidate with an older log.
    last: LogId,
    /// The sets of which it needs a majority in order to win.
    voters: &'a [BTreeSet<Voter>],
    is_damaged: bool,
    is_catching_up: bool,
}

impl Survey {
    /// Whether the survivors can elect a leader of the group, which then has every confirmed entry.
    pub(crate) fn has_majority(&self, group: GroupId) -> bool {
        self.has_majority_without(group, &BTreeSet::new())
    }

    /// Whether the group has a majority without these nodes.
    pub(crate) fn has_majority_without(&self, group: GroupId, absent: &BTreeSet<NodeId>) -> bool {
        let mut electors = self.electors(group);
        electors.retain(|elector| elector.report.can_serve() && !absent.contains(&elector.report.voter.node));

        !winners(&electors).is_empty()
    }

    /// Whether the group has a majority once its damaged entries are repaired.
    pub(crate) fn has_majority_after_repair(&self, group: GroupId) -> bool {
        let mut electors = self.electors(group);
        electors.retain(|elector| elector.report.can_serve());
        electors.iter_mut().for_each(|elector| elector.is_damaged = false);

        !winners(&electors).is_empty()
    }

    /// A group that has no majority without this node.
    pub(crate) fn group_needing(&self, node: NodeId) -> Option<GroupId> {
        let absent = &self.halted(Halt::Rebuild) | &BTreeSet::from([node]);

        self.view()
            .into_iter()
            .flat_map(ClusterView::groups)
            .find(|id| !self.has_majority_without(*id, &absent))
    }

    /// The nodes that are sure to have every confirmed entry of the group, because they would win an election if all nodes served.
    pub(crate) fn electable(&self, group: GroupId) -> Vec<&NodeReport> {
        winners(&self.electors(group))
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
        let voting = self.replicas(group).filter(|(_, replica)| replica.can_vote());
        let with_entries = voting.map(|(report, replica)| Elector {
            report,
            last: replica.catch_up_target.unwrap_or(replica.last),
            voters: &replica.voters,
            is_damaged: replica.damaged_entries > 0,
            is_catching_up: replica.catch_up_target.is_some(),
        });

        // Any other node without a replica has deleted it after a move, and will not start it again.
        let voters = self.first_voters(group);
        let will_create = |report: &&NodeReport| {
            group == GroupId::SYSTEM || voters.iter().any(|voters| voters.contains(&report.voter))
        };
        let without_entries =
            self.reports.values().filter(will_create).filter(|report| self.can_create(report, group));
        let without_entries = without_entries.map(|report| Elector {
            report,
            last: LogId::default(),
            voters,
            is_damaged: false,
            is_catching_up: false,
        });

        with_entries.chain(without_entries).collect()
    }

    /// Whether a node has no entry of the group, and has lost none.
    fn can_create(&self, report: &NodeReport, group: GroupId) -> bool {
        let has_whole_log = report.replicas.values().all(|replica| !replica.has_lost_writes);

        !report.replicas.contains_key(&group)
            && (report.cluster.is_none() || report.cluster == self.cluster)
            && (report.is_empty() || (!report.replicas.is_empty() && has_whole_log))
    }

    fn first_voters(&self, group: GroupId) -> &[BTreeSet<Voter>] {
        self.view().and_then(|view| view.first_voters.get(&group)).map_or(&[], slice::from_ref)
    }
}

fn winners<'a>(electors: &[Elector<'a>]) -> Vec<&'a NodeReport> {
    let wins = |candidate: &&Elector| {
        let has_votes = |voters: &BTreeSet<Voter>| {
            let is_in_favour =
                |other: &&Elector| voters.contains(&other.report.voter) && other.last <= candidate.last;
            2 * electors.iter().filter(is_in_favour).count() > voters.len()
        };
        let is_voter = candidate.voters.iter().any(|voters| voters.contains(&candidate.report.voter));

        is_voter
            && !candidate.is_damaged
            && !candidate.is_catching_up
            && candidate.voters.iter().all(has_votes)
    };

    electors.iter().filter(wins).map(|elector| elector.report).collect()
}
