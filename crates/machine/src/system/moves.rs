//! Rebalancing: decides which group should move to which nodes, as a pure function of the current placement.
//!
//! A move copies a whole replica and changes the group's voters, so only one replica per group and only a few groups
//! move at a time. Rebalancing terminates because every move is an improvement: it takes a replica off a node that is
//! being removed, adds replicas or zones to a group, or evens out the load of two nodes.

use super::replica_selection::{REPLICAS, target_replica_count};
use super::{Placement, System};
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeMap;

/// The most groups that move at the same time. Small, because each move copies a whole replica.
const MOVES_MAX: usize = 2;

/// A group that should move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The group's ID.
    pub group: GroupId,
    /// The nodes that host the group now.
    pub from: Vec<NodeId>,
    /// The nodes that should host the group.
    pub to: Vec<NodeId>,
}

impl System {
    /// The next move to start, if any. New replicas are placed only on nodes for which `is_usable` returns `true`.
    #[must_use]
    pub fn next_move(&self, is_usable: impl Fn(NodeId) -> bool) -> Option<Move> {
        let load = self.replica_counts();
        let hosts: Vec<NodeId> =
            self.nodes.keys().copied().filter(|n| is_usable(*n) && !self.is_leaving(*n)).collect();
        let mut moving = self.moves.iter();
        if let Some(retargeted) = moving.find_map(|(group, to)| self.retarget(*group, to, &hosts, &load)) {
            return Some(retargeted);
        }
        if self.moves.len() >= MOVES_MAX {
            return None;
        }
        let not_moving = || self.placements.values().filter(|p| !self.moves.contains_key(&p.group));
        let evacuation = not_moving().find_map(|p| self.move_off_leaving_node(p, &hosts, &load));
        let growth = || not_moving().find_map(|p| self.add_replicas(p, &hosts, &load));
        let spread = || not_moving().find_map(|p| self.spread_over_zones(p, &hosts, &load));
        let balance = || not_moving().find_map(|p| self.even_out_load(p, &hosts, &load));
        evacuation.or_else(growth).or_else(spread).or_else(balance)
    }

    /// A new target for a move whose destination node is being removed. That node may have failed, so the move might
    /// never finish.
    fn retarget(
        &self,
        group: GroupId,
        to: &[NodeId],
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let placement = self.placements.get(&group)?;
        let target = Placement { nodes: to.to_vec(), ..placement.clone() };
        let Move { to, .. } = self.move_off_leaving_node(&target, hosts, load)?;
        Some(Move { group, from: placement.nodes.clone(), to })
    }

    /// Whether a move to these nodes needs a new target, because one of them is being removed.
    pub(crate) fn needs_new_target(&self, to: &[NodeId]) -> bool {
        to.iter().any(|n| self.is_leaving(*n))
    }

    /// Moves a replica off a node that is being removed or has been removed.
    fn move_off_leaving_node(
        &self,
        placement: &Placement,
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let is_removed = |n: &&NodeId| self.is_leaving(**n) || !self.nodes.contains_key(*n);
        let leaving = *placement.nodes.iter().find(is_removed)?;
        self.replace_node(placement, leaving, hosts, load).or_else(|| {
            // No other node can take the replica, so shrink the group. Two of three replicas are still a majority.
            let remaining = without(&placement.nodes, leaving);
            let staying_count = self.nodes.keys().filter(|n| !self.is_leaving(**n)).count();
            (!remaining.is_empty() && staying_count <= remaining.len())
                .then(|| new_move(placement, remaining))
        })
    }

    /// Adds replicas to a group that has fewer than the target number.
    fn add_replicas(
        &self,
        placement: &Placement,
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let count = target_replica_count(self.nodes.keys().filter(|n| !self.is_leaving(**n)).count());
        if placement.nodes.len() >= count.min(REPLICAS) {
            return None;
        }
        let mut to = placement.nodes.clone();
        while to.len() < count {
            let next = self.best_candidate(hosts.iter().copied().filter(|n| !to.contains(n)), &to, load)?;
            to.push(next);
        }
        Some(new_move(placement, to))
    }

    /// Moves a replica if that spreads the group over more zones.
    fn spread_over_zones(
        &self,
        placement: &Placement,
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let zones = self.zone_count(&placement.nodes);
        let moves = placement.nodes.iter().filter_map(|n| self.replace_node(placement, *n, hosts, load));
        moves.max_by_key(|m| self.zone_count(&m.to)).filter(|m| self.zone_count(&m.to) > zones)
    }

    /// Moves a replica from the group's most loaded node to a node with at least two fewer replicas.
    fn even_out_load(
        &self,
        placement: &Placement,
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let load_of = |n: &NodeId| load.get(n).copied().unwrap_or_default();
        let fullest = *placement.nodes.iter().max_by_key(|n| (load_of(n), **n))?;
        let others = hosts.iter().copied().filter(|n| !placement.nodes.contains(n));
        let lighter: Vec<NodeId> = others.filter(|n| load_of(n) + 2 <= load_of(&fullest)).collect();
        let candidate = self.replace_node(placement, fullest, &lighter, load)?;
        (self.zone_count(&candidate.to) >= self.zone_count(&placement.nodes)).then_some(candidate)
    }

    /// Replaces the node `leaving` by the best of the other `hosts`.
    fn replace_node(
        &self,
        placement: &Placement,
        leaving: NodeId,
        hosts: &[NodeId],
        load: &BTreeMap<NodeId, usize>,
    ) -> Option<Move> {
        let mut to = without(&placement.nodes, leaving);
        let next =
            self.best_candidate(hosts.iter().copied().filter(|n| !placement.nodes.contains(n)), &to, load)?;
        to.push(next);
        Some(new_move(placement, to))
    }
}

fn without(nodes: &[NodeId], node: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|n| *n != node).collect()
}

fn new_move(placement: &Placement, mut to: Vec<NodeId>) -> Move {
    to.sort_unstable();
    Move { group: placement.group, from: placement.nodes.clone(), to }
}
