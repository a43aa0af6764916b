//! The answer of one node to a survey. Nodes exchange it as JSON.

use crate::cluster::halt::Halt;
use crate::cluster::identity::Identity;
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
    /// Whether the node is still loading its replicas. The rest of the report is then incomplete.
    pub(crate) is_starting: bool,
    /// The cluster according to this node's replica of the system group.
    pub(crate) view: ClusterView,
    /// The replicas that have an entry, whether they run or not.
    pub(crate) replicas: BTreeMap<GroupId, ReplicaReport>,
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
    /// The replica neither campaigns nor votes for an older log, until its own has reached this entry.
    pub(crate) catch_up_target: Option<LogId>,
    /// The log time of its state.
    pub(crate) written: Millis,
    /// Whether the replica runs, and leads its group.
    pub(crate) is_leader: bool,
    /// Number of entries that the replica needs and cannot read.
    pub(crate) damaged_entries: u64,
    /// Number of the damaged entries of which no voter has an intact copy.
    pub(crate) lost_entries: u64,
    /// Number of entries after `last` that are useless, because an entry before them is destroyed.
    pub(crate) cut_entries: u64,
    /// Whether the node may have lost entries or votes that it had synced.
    pub(crate) has_lost_writes: bool,
    /// Whether its state differs from that of the other replicas.
    pub(crate) is_diverged: bool,
    /// Whether its log ends in the middle of a restore. Only a halted node and a forecast know that.
    pub(crate) is_restoring: bool,
}

impl ReplicaReport {
    /// Whether the replica remembers all its entries and votes, as Raft requires of a voter.
    pub(crate) fn can_vote(&self) -> bool {
        !self.has_lost_writes && !self.is_diverged && self.cut_entries == 0
    }
}

impl NodeReport {
    /// The report of a node that knows only its identity so far.
    pub(crate) fn of(identity: &Identity) -> Self {
        let Identity { first, nodes, .. } = identity;

        Self {
            voter: identity.voter(),
            cluster: identity.cluster,
            former_clusters: identity.former_clusters.clone(),
            view: ClusterView::of_nodes(if nodes.is_empty() { first } else { nodes }),
            ..Self::default()
        }
    }

    /// Whether the node has no data. A halted node may have data that it cannot read.
    pub(crate) fn is_empty(&self) -> bool {
        self.replicas.is_empty() && self.halt.is_none()
    }

    /// Whether all replicas of the node can vote.
    pub(crate) fn is_sound(&self) -> bool {
        self.replicas.values().all(ReplicaReport::can_vote)
    }

    /// Whether the node's replica of the system group, without which it runs no other group, lets it serve.
    pub(super) fn can_serve(&self) -> bool {
        self.replicas.get(&GroupId::SYSTEM).is_none_or(ReplicaReport::can_vote)
    }

    /// The nodes that this node knows of.
    pub(super) fn known_nodes(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.replicas.values().flat_map(|replica| replica.voters.iter().flatten());

        self.view.nodes.union(&self.view.vacant).copied().chain(voters.map(|voter| voter.node))
    }

    /// Whether this node's cluster has come from `cluster` through a recovery.
    pub(crate) fn succeeds(&self, cluster: Option<ClusterId>) -> bool {
        cluster.is_some_and(|cluster| self.former_clusters.contains(&cluster))
    }
}

impl ClusterView {
    /// The view of a replica with this state.
    pub(crate) fn of(system: &System) -> Self {
        let records = system.nodes();
        let nodes = || records.iter().map(|record| record.node);
        let drained = system.drain().map(|drain| drain.node);

        let placements = system.groups().into_iter();
        Self {
            standbys: nodes().filter(|node| system.is_standby(*node)).collect(),
            stopping: nodes().filter(|node| system.is_leaving(*node)).chain(drained).collect(),
            vacant: system.vacant_nodes().into_iter().collect(),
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
    fn of_nodes(records: &[NodeRecord]) -> Self {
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
