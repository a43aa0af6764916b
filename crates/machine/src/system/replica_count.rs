//! How many replicas the groups of a cluster should have.

use super::System;
use quorate_types::{GroupId, NodeId, VhostId};
use serde::{Deserialize, Serialize};

/// The number of a group's voters, if the cluster has enough nodes. An even number would tolerate no more failures than the odd
/// number below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaCount {
    /// A majority survives the loss of one node.
    #[default]
    Three,
    /// A majority survives the loss of two nodes.
    Five,
}

impl ReplicaCount {
    /// `None` unless `count` is 3 or 5.
    pub const fn new(count: u32) -> Option<Self> {
        match count {
            3 => Some(Self::Three),
            5 => Some(Self::Five),
            _ => None,
        }
    }

    /// The number.
    pub const fn get(self) -> u8 {
        match self {
            Self::Three => 3,
            Self::Five => 5,
        }
    }

    /// The number of replicas to which a group grows in a cluster of `nodes` nodes. It is odd, unless there are no nodes.
    pub(crate) fn limited_to(self, nodes: usize) -> usize {
        let count = nodes.min(self.get().into());
        if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
    }
}

impl System {
    /// The replica count of virtual hosts that have none of their own.
    pub fn default_replicas(&self) -> ReplicaCount {
        self.replicas.unwrap_or_default()
    }

    /// The replica count that an operator has chosen for a group, or that the group had before a recovery. Without one, the
    /// group has three replicas, or one in a smaller cluster.
    ///
    /// The system group has the highest count of all, because every virtual host depends on it. It can have
    /// [more voters](Self::system_voters).
    pub fn required_replicas(&self, group: GroupId) -> Option<ReplicaCount> {
        if group == GroupId::SYSTEM {
            return self.vhosts.values().filter_map(|vhost| vhost.replicas).chain(self.replicas).max();
        }
        self.required_replicas_in(self.placements.get(&group)?.vhost)
    }

    /// The removed nodes, while the cluster has fewer nodes than its groups should have replicas.
    pub fn vacant_nodes(&self) -> Vec<NodeId> {
        let required = self.required_replicas(GroupId::SYSTEM).map_or(0, |count| count.get().into());

        if self.serving_nodes().len() < required { self.removed_nodes() } else { Vec::new() }
    }

    /// The number of voters that a group should have if the cluster has enough nodes.
    pub(crate) fn wanted_replicas(&self, group: GroupId) -> ReplicaCount {
        self.required_replicas(group).unwrap_or_default()
    }

    fn required_replicas_in(&self, vhost: VhostId) -> Option<ReplicaCount> {
        self.vhosts.get(&vhost)?.replicas.or(self.replicas)
    }
}
