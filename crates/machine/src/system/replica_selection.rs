//! Chooses nodes for new replicas: prefers zones in which the group has no replica, then nodes with few replicas.

use super::{ReplicaCount, System};
use quorate_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Number of replicas on each node.
pub(super) type Load = BTreeMap<NodeId, usize>;

impl System {
    /// Number of replicas on each node after all moves in progress have finished.
    pub(super) fn replica_counts(&self) -> Load {
        let mut load: Load = self.nodes.keys().map(|n| (*n, 0)).collect();
        let node_lists = self.placements.iter().map(|(group, p)| self.moves.get(group).unwrap_or(&p.nodes));
        for node in node_lists.flatten() {
            if let Some(replicas) = load.get_mut(node) {
                *replicas += 1;
            }
        }
        load
    }

    /// Number of replicas that a new group should have. In a cluster of two nodes it is that of the existing groups: one if the
    /// cluster is growing from a single node, and two if it was formed with both.
    pub(crate) fn new_group_replica_count(&self, wanted: ReplicaCount) -> usize {
        let nodes = self.staying_nodes().len();
        if nodes != 2 {
            return wanted.limited_to(nodes);
        }

        // The group of the first virtual host. A group that is moving lists its old nodes until it has arrived.
        self.placements.values().next().map_or(nodes, |placement| placement.nodes.len())
    }

    /// Chooses nodes for `count` replicas of a new group, sorted by ID. Skips nodes that are being removed.
    pub(crate) fn choose_nodes(&self, count: usize, silent_nodes: &[NodeId]) -> Vec<NodeId> {
        let load = self.replica_counts();
        let (silent, live): (Vec<_>, Vec<_>) =
            self.staying_nodes().into_iter().partition(|node| silent_nodes.contains(node));

        self.fill_up(self.fill_up(Vec::new(), count, &live, &load), count, &silent, &load)
    }

    /// The nodes that may get a vote, because they are neither standbys nor being removed. Ordered by ID.
    pub(crate) fn staying_nodes(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().filter(|n| !self.is_leaving(*n) && !self.is_standby(*n)).collect()
    }

    /// Adds the best of `hosts` to `chosen` until it has `count` nodes or no host is left. Sorts the result by ID.
    pub(super) fn fill_up(
        &self,
        mut chosen: Vec<NodeId>,
        count: usize,
        hosts: &[NodeId],
        load: &Load,
    ) -> Vec<NodeId> {
        while chosen.len() < count {
            let candidates = hosts.iter().copied().filter(|n| !chosen.contains(n));
            let Some(next) = self.best_candidate(candidates, &chosen, load) else { break };
            chosen.push(next);
        }
        chosen.sort_unstable();
        chosen
    }

    /// The candidate whose zone has the fewest nodes of `existing`. Ties go to the node with the fewest replicas, then
    /// to the lowest ID.
    pub(super) fn best_candidate(
        &self,
        candidates: impl Iterator<Item = NodeId>,
        existing: &[NodeId],
        load: &Load,
    ) -> Option<NodeId> {
        candidates.min_by_key(|n| {
            (self.count_in_same_zone(*n, existing), load.get(n).copied().unwrap_or_default(), *n)
        })
    }

    /// Counts the nodes of `existing` that are in the same zone as `node`.
    pub(super) fn count_in_same_zone(&self, node: NodeId, existing: &[NodeId]) -> usize {
        let zone = self.zone(node);
        let is_same = |other: &&NodeId| **other == node || (!zone.is_empty() && self.zone(**other) == zone);
        existing.iter().filter(is_same).count()
    }

    /// Counts the distinct zones of the nodes. A node without a zone counts as a zone of its own.
    pub fn zone_count(&self, nodes: &[NodeId]) -> usize {
        let zones: BTreeSet<&str> =
            nodes.iter().map(|n| self.zone(*n)).filter(|zone| !zone.is_empty()).collect();
        zones.len() + nodes.iter().filter(|n| self.zone(**n).is_empty()).count()
    }
}
