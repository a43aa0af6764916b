//! Chooses nodes for new replicas: prefers zones in which the group has no replica, then nodes with few replicas.

use super::System;
use quorate_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Replicas per shard if the cluster has enough nodes. With three, a majority survives the loss of one.
pub(crate) const REPLICAS: usize = 3;

impl System {
    /// Number of replicas on each node after all moves in progress have finished.
    pub(super) fn replica_counts(&self) -> BTreeMap<NodeId, usize> {
        let mut load: BTreeMap<NodeId, usize> = self.nodes.keys().map(|n| (*n, 0)).collect();
        let node_lists = self.placements.iter().map(|(group, p)| self.moves.get(group).unwrap_or(&p.nodes));
        for node in node_lists.flatten() {
            if let Some(replicas) = load.get_mut(node) {
                *replicas += 1;
            }
        }
        load
    }

    /// Chooses nodes for `count` replicas of a new group, sorted by ID. Skips nodes that are being removed.
    pub(crate) fn choose_nodes(&self, count: usize) -> Vec<NodeId> {
        let load = self.replica_counts();
        let staying = || load.keys().copied().filter(|n| !self.is_leaving(*n));
        let mut chosen = Vec::new();
        while chosen.len() < count {
            let candidates = staying().filter(|n| !chosen.contains(n));
            let Some(next) = self.best_candidate(candidates, &chosen, &load) else { break };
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
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<NodeId> {
        candidates.min_by_key(|n| {
            (self.count_in_same_zone(*n, existing), load.get(n).copied().unwrap_or_default(), *n)
        })
    }

    /// Counts the nodes of `existing` that are in the same zone as `node`.
    fn count_in_same_zone(&self, node: NodeId, existing: &[NodeId]) -> usize {
        let zone = self.zone(node);
        existing
            .iter()
            .filter(|other| **other == node || (!zone.is_empty() && self.zone(**other) == zone))
            .count()
    }

    /// Counts the distinct zones of the nodes. A node without a zone counts as a zone of its own.
    #[must_use]
    pub fn zone_count(&self, nodes: &[NodeId]) -> usize {
        let zones: BTreeSet<&str> =
            nodes.iter().map(|n| self.zone(*n)).filter(|zone| !zone.is_empty()).collect();
        zones.len() + nodes.iter().filter(|n| self.zone(**n).is_empty()).count()
    }

    /// The nodes that should be voters of the system group: the `current_voters` that are not being removed, plus
    /// others up to the target count. All other nodes are learners.
    #[must_use]
    pub fn system_voters(&self, current_voters: &[NodeId]) -> Vec<NodeId> {
        let load = BTreeMap::new();
        let staying = |n: &NodeId| self.nodes.contains_key(n) && !self.is_leaving(*n);
        let mut voters: Vec<NodeId> = current_voters.iter().copied().filter(staying).collect();
        let count = target_replica_count(self.nodes.keys().filter(|n| staying(n)).count()).max(voters.len());
        while voters.len() < count {
            let candidates = self.nodes.keys().copied().filter(|n| staying(n) && !voters.contains(n));
            let Some(next) = self.best_candidate(candidates, &voters, &load) else { break };
            voters.push(next);
        }
        voters.sort_unstable();
        voters
    }
}

/// Target number of replicas in a cluster of `nodes` nodes. Never two: two replicas tolerate no more failures than one,
/// and both must be up.
pub(super) fn target_replica_count(nodes: usize) -> usize {
    if nodes < REPLICAS { nodes.min(1) } else { REPLICAS }
}
