//! A *survey* describes the disks of all nodes. The advice of the status and the plan of a recovery are pure functions of it.

mod collect;
mod election;
#[cfg(test)]
pub(crate) mod fixture;
#[cfg(test)]
mod fuzz;
mod kept_log;
mod own_report;
mod report;

pub(crate) use collect::{ReportSource, Surveyor};
pub(crate) use kept_log::KeptLog;
pub(crate) use own_report::OwnReplicas;
pub(crate) use report::{ClusterView, NodeReport, ReplicaReport};

use crate::cluster::halt::Halt;
use quorate_types::{ClusterId, GroupId, NodeId};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The reports of all nodes, as one node has collected them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Survey {
    /// The cluster of the node that has asked. `None` if it has none yet.
    pub(crate) cluster: Option<ClusterId>,
    /// The nodes that have answered, whichever cluster they belong to.
    pub(crate) reports: BTreeMap<NodeId, NodeReport>,
    /// The nodes that were asked, and have not answered.
    pub(crate) silent: BTreeSet<NodeId>,
    /// The nodes whose answers this binary cannot read, or whose binaries are too old for the cluster.
    /// They are not silent, and may have any data.
    pub(crate) other_version: BTreeSet<NodeId>,
    /// The silent nodes whose addresses lead to an unrelated cluster.
    pub(crate) strangers: BTreeSet<NodeId>,
    /// The peer addresses that the node that has asked knows.
    pub(crate) addresses: BTreeMap<NodeId, String>,
}

impl Survey {
    /// The nodes that have answered with data of this cluster.
    pub(crate) fn survivors(&self) -> impl Iterator<Item = &NodeReport> {
        self.reports.values().filter(|report| self.is_survivor(report))
    }

    /// The report of a node, if it is one of the [survivors](Self::survivors).
    pub(crate) fn survivor(&self, node: NodeId) -> Option<&NodeReport> {
        self.reports.get(&node).filter(|report| self.is_survivor(report))
    }

    /// The survivors' replicas of a group.
    pub(crate) fn replicas(&self, group: GroupId) -> impl Iterator<Item = (&NodeReport, &ReplicaReport)> {
        self.survivors().filter_map(move |report| Some((report, report.replicas.get(&group)?)))
    }

    /// The replica with the newest log. One that differs comes last. Among equal logs, an intact one and then a voter's comes first.
    pub(crate) fn newest(&self, group: GroupId) -> Option<(&NodeReport, &ReplicaReport)> {
        self.openable_replicas(group).max_by_key(|(report, replica)| rank(report, replica))
    }

    /// The node whose replica lacks the fewest entries, because it lags or because they are damaged. Without damage, that
    /// replica is the [newest](Self::newest).
    pub(crate) fn most_complete(&self, group: GroupId) -> Option<&NodeReport> {
        let end = self.newest(group)?.1.last.index;

        let best = self.openable_replicas(group).max_by_key(|(report, replica)| {
            let lacking = end.saturating_sub(replica.last.index).saturating_add(replica.damaged_entries);
            (!replica.is_diverged, Reverse(lacking), rank(report, replica))
        });
        best.map(|(report, _)| report)
    }

    /// Whether the end of a restore has reached the system group but not this replica, which could never be opened.
    pub(crate) fn lacks_restore(&self, group: GroupId, replica: &ReplicaReport) -> bool {
        replica.is_restoring && self.view().is_some_and(|view| view.open_revisions.contains_key(&group))
    }

    /// The nodes that belong to the cluster, or vote in one of its groups.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let Some(view) = self.view() else { return BTreeSet::new() };
        let newest = view.groups().filter_map(|group| self.newest(group));
        let voters = newest.flat_map(|(_, replica)| replica.voters.iter().flatten());

        view.nodes.iter().copied().chain(voters.map(|voter| voter.node)).collect()
    }

    /// The nodes whose reports are about to change, because they are starting or have yet to learn of a recovery.
    pub(crate) fn unsettled(&self) -> BTreeSet<NodeId> {
        let is_starting = |report: &NodeReport| report.is_starting && !self.is_foreign(report);
        let is_switching = |report: &NodeReport| {
            self.is_of_former_cluster(report) && matches!(report.halt, None | Some(Halt::Recovery))
        };

        nodes_of(self.reports.values().filter(|report| is_starting(report) || is_switching(report)))
    }

    /// The survivors that are halted for this cause.
    pub(crate) fn halted(&self, cause: Halt) -> BTreeSet<NodeId> {
        nodes_of(self.survivors().filter(|report| report.halt == Some(cause)))
    }

    /// The survivors that have a replica whose state differs from that of the others.
    pub(crate) fn diverged(&self) -> BTreeSet<NodeId> {
        nodes_of(
            self.survivors().filter(|report| report.replicas.values().any(|replica| replica.is_diverged)),
        )
    }

    /// Whether only a recovery can make the survivors a healthy cluster.
    pub(crate) fn needs_recovery(&self) -> bool {
        let mut groups = self.view().into_iter().flat_map(ClusterView::groups);

        self.has_stuck_nodes() || groups.any(|group| !self.has_majority(group))
    }

    /// Whether a survivor needs a recovery, whichever groups have a majority.
    pub(crate) fn has_stuck_nodes(&self) -> bool {
        // The groups can move away from one such node, but two can each hold up the other's rebuild.
        let diverged = self.diverged();
        let is_deadlock =
            diverged.len() > 1 && diverged.iter().all(|node| self.group_needing(*node).is_some());

        is_deadlock || !self.halted(Halt::Recovery).is_empty() || !self.halted(Halt::LeftBehind).is_empty()
    }

    /// Whether a survivor leads the group.
    pub(crate) fn has_leader(&self, group: GroupId) -> bool {
        self.replicas(group).any(|(_, replica)| replica.is_leader)
    }

    /// The newest view of the cluster. `None` if no survivor has a replica of the system group.
    pub(crate) fn view(&self) -> Option<&ClusterView> {
        let replicas = self.replicas(GroupId::SYSTEM);
        let newest =
            replicas.max_by_key(|(report, replica)| (report.view.is_complete(), rank(report, replica)));

        newest.map(|(report, _)| &report.view)
    }

    /// The survey of the cluster that the asking node should belong to. That is another than its own if it is empty, or if
    /// a recovery has given its cluster a new ID.
    pub(crate) fn of_current_cluster(&self) -> Cow<'_, Self> {
        let with_data = || self.reports.values().filter(|report| !report.replicas.is_empty());
        let is_replaced = |report: &NodeReport| with_data().any(|other| other.succeeds(report.cluster));
        let is_own = |report: &NodeReport| report.cluster == self.cluster || report.succeeds(self.cluster);
        let size = |report: &NodeReport| with_data().filter(|other| other.cluster == report.cluster).count();

        let current = with_data().filter(|report| !is_replaced(report));
        match current.max_by_key(|report| (is_own(report), report.view.is_complete(), size(report))) {
            Some(report) if report.cluster != self.cluster => {
                Cow::Owned(Self { cluster: report.cluster, ..self.clone() })
            }
            _ => Cow::Borrowed(self),
        }
    }

    /// Whether a node has answered with data from before a recovery of this cluster.
    pub(crate) fn is_of_former_cluster(&self, report: &NodeReport) -> bool {
        !report.is_empty() && self.survivors().any(|survivor| survivor.succeeds(report.cluster))
    }

    /// Whether a node has answered with data that has nothing to do with this cluster.
    pub(crate) fn is_foreign(&self, report: &NodeReport) -> bool {
        !report.is_empty() && report.cluster != self.cluster && !self.is_of_former_cluster(report)
    }

    fn openable_replicas(&self, group: GroupId) -> impl Iterator<Item = (&NodeReport, &ReplicaReport)> {
        self.replicas(group).filter(move |(_, replica)| !self.lacks_restore(group, replica))
    }

    fn is_survivor(&self, report: &NodeReport) -> bool {
        report.cluster == self.cluster && !report.replicas.is_empty()
    }
}

/// The IDs of the nodes that have made these reports.
pub(crate) fn nodes_of<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> BTreeSet<NodeId> {
    reports.map(|report| report.voter.node).collect()
}

fn rank(report: &NodeReport, replica: &ReplicaReport) -> impl Ord + use<> {
    let is_intact = replica.damaged_entries == 0 && report.is_sound();
    let is_standby = report.view.standbys.contains(&report.voter.node);

    (!replica.is_diverged, replica.last, is_intact, !is_standby, Reverse(report.voter.node))
}
