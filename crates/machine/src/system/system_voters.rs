//! Chooses the voters of the system group. All other nodes are its learners.

use super::System;
use quorate_types::{GroupId, NodeId};

/// The voters of a large cluster. They tolerate as many failures as a virtual host with the highest replica count.
const VOTERS_MAX: usize = 5;

impl System {
    /// The nodes that should be the voters of the system group, ordered by ID.
    ///
    /// Every virtual host depends on this group, so it has five voters as soon as five nodes can vote. If one zone would then have
    /// three of them, it has only its [replica count](Self::required_replicas). Standbys and nodes that are being removed do not
    /// count.
    ///
    /// A change of the voters waits for each new one. So one of the `silent_nodes` gets a vote only if the replica count needs it.
    pub fn system_voters(&self, current_voters: &[NodeId], silent_nodes: &[NodeId]) -> Vec<NodeId> {
        let mut staying = self.staying_nodes();
        staying.sort_by_key(|node| (!current_voters.contains(node), silent_nodes.contains(node)));

        let (available, unavailable): (Vec<NodeId>, Vec<NodeId>) =
            staying.iter().partition(|node| current_voters.contains(node) || !silent_nodes.contains(node));

        let five = self.add_voters(Vec::new(), VOTERS_MAX, &available);
        let is_spread = five.iter().all(|node| self.count_in_same_zone(*node, &five) <= VOTERS_MAX / 2);
        if five.len() == VOTERS_MAX && is_spread {
            return five;
        }

        // A cluster that was formed with two nodes keeps both votes.
        let is_pair = staying.len() == 2 && staying.iter().all(|node| current_voters.contains(node));
        let count = if is_pair { 2 } else { self.wanted_replicas(GroupId::SYSTEM).limited_to(staying.len()) };

        let voters = self.add_voters(Vec::new(), count, &available);
        self.add_voters(voters, count, &unavailable)
    }

    /// Adds `candidates` until there are `count` voters, each from a zone that has the fewest. Ties go to the earlier candidate.
    /// Sorts the result by ID.
    fn add_voters(&self, mut voters: Vec<NodeId>, count: usize, candidates: &[NodeId]) -> Vec<NodeId> {
        while voters.len() < count {
            let others = candidates.iter().filter(|node| !voters.contains(node));
            let Some(next) = others.min_by_key(|node| self.count_in_same_zone(**node, &voters)) else {
                break;
            };
            voters.push(*next);
        }

        voters.sort_unstable();
        voters
    }
}
