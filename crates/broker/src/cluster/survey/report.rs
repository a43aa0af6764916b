//! The answer of one node to a survey. Nodes exchange it as JSON.

use quorate_machine::{NodeRecord, System};
use quorate_types::{ClusterId, GroupId, LogId, Millis, NodeId, Voter};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The content of one node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) voter: Voter,
    pub(crate) cluster: Option<ClusterId>,
    /// The IDs that its cluster had before it was recovered.
    pub(crate) former_clusters: Vec<ClusterId>,
    /// Why the node runs no group. `None` if it serves, or is about to.
    pub(crate) halt: Option<Halt>,
    /// Whether the node is still loading its replicas. It then reports only their last entries.
    pub(crate) is_starting: bool,
    /// The cluster according to this node's replica of the system group.
    pub(crate) view: ClusterView,
    /// The replicas that have an entry, whether they run or not.
    pub(crate) replicas: BTreeMap<GroupId, ReplicaReport>,
}

/// Why a node is *halted*: it runs no group, and answers only the status and the commands that lead out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Halt {
    /// `quorate cluster recover` has stopped it, and has not finished.
    Recovery,
    /// Its log has lost writes, and no majority has agreed to rebuild it yet.
    Damaged,
    /// Its replica of the system group differs from the others.
    Diverged,
    /// Its cluster was recovered without it.
    LeftBehind,
}

/// The nodes and groups that a replica of the system group lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClusterView {
    /// All nodes, with the standbys.
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) standbys: BTreeSet<NodeId>,
    /// The nodes that are expected to stop, because they are drained or being removed.
    pub(crate) stopping: BTreeSet<NodeId>,
    /// The removed nodes, while the cluster has fewer nodes than its groups should have replicas.
    pub(crate) vacant: BTreeSet<NodeId>,
    /// The virtual host of each group, without the system group.
    pub(crate) vhosts: BTreeMap<GroupId, String>,
    /// The revision of each virtual host that is not being restored.
    pub(crate) open_revisions: BTreeMap<GroupId, u64>,
    /// The voters that create each group. Empty for a group that has moved since.
    pub(crate) first_voters: BTreeMap<GroupId, BTreeSet<Voter>>,
    /// No group with this or a higher ID has been created.
    pub(crate) next_group: GroupId,
}

/// The log of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    /// The last entry, committed or not.
    pub(crate) last: LogId,
    /// The voters according to this log: one set, or two while they change.
    pub(crate) voters: Vec<BTreeSet<Voter>>,
    /// The log time of its state.
    pub(crate) written: Millis,
    /// Whether the replica runs, and leads its group.
    pub(crate) is_leader: bool,
    /// Number of entries that the replica needs and cannot read.
    pub(crate) damaged_entries: u64,
    /// Number of the damaged entries of which no voter has an intact copy.
    pub(crate) lost_entries: u64,
    /// Whether the node may have lost entries or votes that it had synced.
    pub(crate) has_lost_writes: bool,
    /// Whether its state differs from that of the other replicas.
    pub(crate) is_diverged: bool,
}

impl NodeReport {
    /// Whether the node has no data. A halted node may have data that it cannot read.
    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.halt.is_none()
    }

    /// Whether one of this node's replicas votes once the node serves.
    pub(crate) fn can_vote(&self, replica: &ReplicaReport) -> bool {
        let is_system_diverged = self.replicas.get(&GroupId::SYSTEM).is_some_and(|system| system.is_diverged);
        let can_serve = matches!(self.halt, None | Some(Halt::Recovery)) && !is_system_diverged;

        can_serve && !replica.has_lost_writes && !replica.is_diverged
    }

    /// Whether this node's cluster has come from `cluster` through a recovery.
    pub(super) fn succeeds(&self, cluster: Option<ClusterId>) -> bool {
        cluster.is_some_and(|cluster| self.former_clusters.contains(&cluster))
    }
}

impl ClusterView {
    /// The view of a replica with this state.
    pub(crate) fn of(system: &System) -> Self {
        let records = system.nodes();
        let nodes = || records.iter().map(|record| record.node);
        let drained = system.drain().map(|drain| drain.node);

        let required = system.required_replicas(GroupId::SYSTEM).map_or(0, |count| count.get().into());
        let is_short = system.serving_nodes().len() < required;

        let placements = system.groups().into_iter();
        Self {
            standbys: nodes().filter(|node| system.is_standby(*node)).collect(),
            stopping: nodes().filter(|node| system.is_leaving(*node)).chain(drained).collect(),
            vacant: system.removed_nodes().into_iter().filter(|_| is_short).collect(),
            vhosts: system.vhosts().iter().map(|vhost| (vhost.group, vhost.name.to_string())).collect(),
            open_revisions: system
                .usable_vhosts()
                .iter()
                .map(|vhost| (vhost.group, vhost.revision))
                .collect(),
            first_voters: placements
                .map(|placed| (placed.group, BTreeSet::from_iter(placed.initial_voters)))
                .collect(),
            next_group: system.next_group(),
            ..Self::of_nodes(&records)
        }
    }

    /// The view of a node that cannot read the system group, and only remembers these nodes.
    pub(crate) fn of_nodes(records: &[NodeRecord]) -> Self {
        Self { nodes: records.iter().map(|record| record.node).collect(), ..Self::default() }
    }

    /// Whether the view is that of a replica, and so lists the groups.
    pub(crate) fn is_complete(&self) -> bool {
        self.next_group > GroupId::SYSTEM
    }

    /// The system group, and the group of each virtual host.
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        [GroupId::SYSTEM].into_iter().chain(self.vhosts.keys().copied())
    }
}
