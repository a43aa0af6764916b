//! Balances the leadership of shards across the nodes.
//!
//! Every shard has a preferred leader among its nodes. The preference depends only on the namespace and the shard's
//! nodes, not on the current leaders, so that handovers do not trigger each other. A leader hands over when the
//! preferred node is up, has caught up and is healthy. Balancing affects only load, so it is not urgent: a new leader
//! waits first, and a node hands over one shard at a time.

use super::LeaderTasks;
use super::handover::{Handover, is_caught_up};
use quorate_consensus::Group;
use quorate_machine::System;
use quorate_types::{GroupId, NodeId, simulation};
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between two balancing handovers by one node. Each costs the shard's publishers one or two round trips.
const HANDOVER_INTERVAL: Duration = Duration::from_secs(1);

impl LeaderTasks {
    /// Hands the group over if its preferred leader is another node that is able to lead. `wait_start` is the start of
    /// this term or the time of the last attempt, and is updated by an attempt.
    pub(super) async fn balance(&self, group: &Group, wait_start: &mut Instant) {
        let Handover { me, state, liveness } = &self.handover;
        // Wait after an election: consumers and publishers have only just found the new leader.
        if wait_start.elapsed() < liveness.session_timeout() / 2 {
            return;
        }
        let preferred = state.read(|system| preferred_leader(system, group.id())).flatten();
        let Some(preferred) = preferred.filter(|node| node != me && self.can_lead(group, *node)) else {
            return;
        };
        if !self.handover_cooldown.try_start(HANDOVER_INTERVAL) {
            return;
        }
        *wait_start = Instant::now();
        simulation::reached("leadership transferred to the preferred node");
        tracing::info!(group = %group.id(), node = %preferred, "handing over leadership to the preferred node");
        self.handover.to_matching(group, |voter| voter.node == preferred).await;
    }

    /// Hands the group over if this node has a shortage (low disk, high memory or a slow disk) and another voter has
    /// none. Otherwise the group's publishes would be refused or slow on all nodes only because this node leads.
    /// Balancing never picks a node with a shortage, so it does not hand the group back until this node has recovered.
    pub(super) async fn hand_over_on_shortage(&self, group: &Group) {
        let me = self.handover.me;
        let short = self.gateway.pressure().of_node(me);
        if !short.is_any() {
            return;
        }
        let keeps_leading = if short.slow {
            simulation::bug_enabled("a slow leader keeps leading")
        } else {
            simulation::bug_enabled("a leader short of disk or memory keeps leading")
        };
        if keeps_leading {
            return;
        }
        let can_lead = |node: NodeId| node != me && self.can_lead(group, node);
        if !group.members().voting_nodes().into_iter().any(can_lead) {
            return;
        }
        simulation::reached("leader handed over for a shortage");
        tracing::warn!(group = %group.id(), ?short, "this node has a resource shortage: handing over leadership");
        self.handover.to_matching(group, |voter| can_lead(voter.node)).await;
    }

    /// Returns whether a node is fit to lead: it is a live voter, is not leaving or draining, has caught up, has no
    /// shortage, and has a correct clock. No node is fit while the voters are changing.
    fn can_lead(&self, group: &Group, node: NodeId) -> bool {
        let Handover { me, state, liveness } = &self.handover;
        let status = group.status();
        let incarnations: Vec<_> = status.members.voters.iter().filter(|voter| voter.node == node).collect();
        let [voter] = incarnations[..] else { return false };
        let voters = status.members.voting_nodes();
        liveness.heard_within(node, liveness.session_timeout() / 4)
            && state.read(|system| !system.is_leaving(node)) == Some(true)
            && !state.is_draining(node)
            && !status.members.is_changing
            && is_caught_up(&status, *voter)
            && !self.gateway.pressure().has_shortage(node)
            && !self.gateway.leader_clock().is_skewed(&voters, *me, node)
    }
}

/// Returns a group's preferred leader. Returns `None` for the system group, and if the group's namespace is the only
/// one that has a single shard, because moving that leader balances nothing.
pub(crate) fn preferred_leader(system: &System, group: GroupId) -> Option<NodeId> {
    let namespaces: Vec<_> =
        system.namespaces().into_iter().map(|namespace| (namespace.id.get(), namespace.groups)).collect();
    round_robin(&namespaces, group, system.voters_of(group)?)
}

/// Shard `i` of the namespace with ID `n` prefers node `(n + i) % nodes`. `namespaces` lists each namespace's ID and
/// groups.
fn round_robin(namespaces: &[(u64, Vec<GroupId>)], group: GroupId, nodes: &[NodeId]) -> Option<NodeId> {
    let (id, groups) = namespaces.iter().find(|(_, groups)| groups.contains(&group))?;
    let shard = groups.iter().position(|other| *other == group)?;
    let is_only_unsharded =
        groups.len() == 1 && namespaces.iter().filter(|(_, groups)| groups.len() == 1).count() < 2;
    let index =
        id.wrapping_add(shard as u64).checked_rem(nodes.len() as u64).filter(|_| !is_only_unsharded)?;
    nodes.get(usize::try_from(index).ok()?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferred_leaders_rotate_and_a_lone_shard_has_none() {
        let groups = |ids: &[u64]| ids.iter().copied().map(GroupId::new).collect::<Vec<_>>();
        let nodes: Vec<NodeId> = (1..=3).map(NodeId::new).collect();
        let mut namespaces = vec![(1, groups(&[1])), (2, groups(&[5, 6, 7, 8]))];
        let of = |namespaces: &[(u64, Vec<GroupId>)], ids: &[u64]| {
            let led =
                ids.iter().map(|id| round_robin(namespaces, GroupId::new(*id), &nodes).map(NodeId::get));
            led.collect::<Vec<_>>()
        };
        assert_eq!(of(&namespaces, &[5, 6, 7, 8]), [Some(3), Some(1), Some(2), Some(3)]);
        assert_eq!(of(&namespaces, &[1, 9]), [None, None]);
        namespaces.extend([(3, groups(&[9])), (4, groups(&[10]))]);
        assert_eq!(of(&namespaces, &[1, 9, 10]), [Some(2), Some(1), Some(2)]);
        assert_eq!(round_robin(&namespaces, GroupId::new(5), &[]), None);
    }
}
