//! Rebalancing: decides which group should move to which nodes, as a pure function of the current placement.
//!
//! A move copies a whole replica and changes the group's voters, so it replaces at most one replica, and only a few
//! groups move at a time. Rebalancing terminates because every move is an improvement: it takes a replica off a node
//! that is being removed, gives a group its replica count, adds a zone to a group, or evens out the load of two nodes.
//!
//! A group with too few replicas gives one up only to a removal. Any other move could leave its only copy on an untried disk.

use super::replica_selection::Load;
use super::{Placement, System};
use quorate_types::{GroupId, NodeId, simulation};
use std::collections::BTreeSet;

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
    pub fn next_move(&self, is_usable: impl Fn(NodeId) -> bool) -> Option<Move> {
        let hosts = self.staying_nodes().into_iter().filter(|n| is_usable(*n)).collect();
        let planner = Planner { system: self, hosts, load: self.replica_counts() };
        if let Some(retargeted) = self.moves.iter().find_map(|(group, to)| planner.retarget(*group, to)) {
            return Some(retargeted);
        }
        if self.moves.len() >= MOVES_MAX {
            return None;
        }

        // A thousand groups have only a few different placements, and the first group of each stands for the others.
        let mut seen = BTreeSet::new();
        let candidates: Vec<&Placement> = self
            .placements
            .values()
            .filter(|placement| !self.moves.contains_key(&placement.group))
            .filter(|placement| seen.insert((&placement.nodes, self.wanted_replicas(placement.group))))
            .collect();

        let first_move = |plan: &dyn Fn(&Placement) -> Option<Vec<NodeId>>| {
            candidates.iter().find_map(|p| Some(Move { group: p.group, to: plan(p)?, from: p.nodes.clone() }))
        };
        first_move(&|placement| planner.remove_replicas(placement))
            .or_else(|| first_move(&|placement| planner.move_off_leaving_node(&placement.nodes)))
            .or_else(|| first_move(&|placement| planner.add_replicas(placement)))
            .or_else(|| first_move(&|placement| planner.spread_over_zones(self.if_complete(placement)?)))
            .or_else(|| first_move(&|placement| planner.even_out_load(self.if_complete(placement)?)))
    }

    /// The nodes of a group, unless they are fewer than its replica count.
    fn if_complete<'a>(&self, Placement { group, nodes, .. }: &'a Placement) -> Option<&'a [NodeId]> {
        let is_complete = nodes.len() >= self.wanted_replicas(*group).get().into();

        (is_complete || simulation::bug_enabled("a group with too few replicas is balanced"))
            .then_some(&nodes[..])
    }

    /// Whether a move to these nodes needs a new target, because one of them is being removed.
    pub(crate) fn needs_new_target(&self, to: &[NodeId]) -> bool {
        to.iter().any(|n| self.is_leaving(*n))
    }
}

/// Proposes better nodes for a group, given the `nodes` that host it. Each proposal is sorted by ID.
struct Planner<'a> {
    system: &'a System,
    /// The nodes that may receive new replicas.
    hosts: Vec<NodeId>,
    load: Load,
}

impl Planner<'_> {
    /// A new target for a move whose destination node is being removed. That node may have failed, so the move might
    /// never finish.
    fn retarget(&self, group: GroupId, to: &[NodeId]) -> Option<Move> {
        let placement = self.system.placement(group)?;
        Some(Move { group, to: self.move_off_leaving_node(to)?, from: placement.nodes.clone() })
    }

    /// Moves a replica off a node that is being removed or has been removed.
    fn move_off_leaving_node(&self, nodes: &[NodeId]) -> Option<Vec<NodeId>> {
        let is_removed = |n: &&NodeId| self.system.is_leaving(**n) || self.system.node(**n).is_none();
        let leaving = *nodes.iter().find(is_removed)?;
        self.replace_node(nodes, leaving, &self.hosts).or_else(|| {
            // Shrink the group, but only if the cluster has no other node. If a node is merely unusable, wait for it.
            let mut remaining = without(nodes, leaving);
            remaining.sort_unstable();
            (!remaining.is_empty() && self.system.staying_nodes().len() <= remaining.len())
                .then_some(remaining)
        })
    }

    /// Adds replicas to a group that has fewer than it should.
    fn add_replicas(&self, Placement { group, nodes, .. }: &Placement) -> Option<Vec<NodeId>> {
        let count = self.system.wanted_replicas(*group).limited_to(self.system.staying_nodes().len());
        let to = self.system.fill_up(nodes.clone(), count, &self.hosts, &self.load);
        (nodes.len() < count && to.len() == count).then_some(to)
    }

    /// Removes replicas from a group that has more than it should. Only usable nodes keep theirs.
    fn remove_replicas(&self, Placement { group, nodes, .. }: &Placement) -> Option<Vec<NodeId>> {
        let count = usize::from(self.system.wanted_replicas(*group).get());
        if nodes.len() <= count {
            return None;
        }

        let usable: Vec<NodeId> = nodes.iter().copied().filter(|node| self.hosts.contains(node)).collect();
        Some(self.system.fill_up(Vec::new(), count, &usable, &self.load)).filter(|to| to.len() == count)
    }

    /// Moves a replica if that spreads the group over more zones.
    fn spread_over_zones(&self, nodes: &[NodeId]) -> Option<Vec<NodeId>> {
        let proposals = nodes.iter().filter_map(|n| self.replace_node(nodes, *n, &self.hosts));
        let best = proposals.max_by_key(|to| self.system.zone_count(to))?;
        (self.system.zone_count(&best) > self.system.zone_count(nodes)).then_some(best)
    }

    /// Moves a replica from the group's most loaded node to a node with at least two fewer replicas, unless the group
    /// would then span fewer zones.
    fn even_out_load(&self, nodes: &[NodeId]) -> Option<Vec<NodeId>> {
        let load_of = |n: &NodeId| self.load.get(n).copied().unwrap_or_default();
        let fullest = *nodes.iter().max_by_key(|n| (load_of(n), **n))?;
        let lighter: Vec<NodeId> =
            self.hosts.iter().copied().filter(|n| load_of(n) + 2 <= load_of(&fullest)).collect();
        let to = self.replace_node(nodes, fullest, &lighter)?;
        (self.system.zone_count(&to) >= self.system.zone_count(nodes)).then_some(to)
    }

    /// Replaces the node `leaving` by the best of the other `hosts`.
    fn replace_node(&self, nodes: &[NodeId], leaving: NodeId, hosts: &[NodeId]) -> Option<Vec<NodeId>> {
        let mut to = without(nodes, leaving);
        let candidates = hosts.iter().copied().filter(|n| !nodes.contains(n));
        to.push(self.system.best_candidate(candidates, &to, &self.load)?);
        to.sort_unstable();
        Some(to)
    }
}

fn without(nodes: &[NodeId], node: NodeId) -> Vec<NodeId> {
    nodes.iter().copied().filter(|n| *n != node).collect()
}
