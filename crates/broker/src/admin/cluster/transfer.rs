//! Leadership transfers that an operator requests, and the plan for rebalancing leaders and replicas.

use super::ClusterService;
use super::reports::{Reports, collect_reports};
use crate::leader::balancing::preferred_leader;
use quorate_machine::System;
use quorate_types::{GroupId, NodeId, Reason, Refusal};
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for the new leader to take over.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl ClusterService {
    /// The node that leads a group.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for an unknown group; `NO_QUORUM` if it has no leader.
    pub(super) async fn leader_of(&self, group: GroupId) -> Result<NodeId, Refusal> {
        let group_exists =
            group == GroupId::SYSTEM || self.local.state.read(|s| s.voters_of(group).is_some()) == Some(true);
        if !group_exists {
            let text = format!("group {group} does not exist: `quorate cluster status` lists the groups");
            return Err(Refusal::invalid(text));
        }
        if self.local.registry.group(group).is_some_and(|group| group.leadership().borrow().is_leader) {
            return Ok(self.local.me());
        }
        let leader = collect_reports(&self.local).await.leader(group);
        leader.ok_or_else(|| {
            Refusal::new(Reason::NoQuorum, format!("group {group} currently has no leader: try again"))
        })
    }

    /// Transfers the leadership of a group that this node leads, and returns the new leader. If `to` is `None`, any
    /// voter may take over.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if `to` does not vote in the group, or the group has no other voter; `NOT_LEADER` if this
    /// node does not lead it; `NO_QUORUM` if no node took over in time.
    pub(super) async fn transfer(&self, group: GroupId, to: Option<NodeId>) -> Result<NodeId, Refusal> {
        let me = self.local.me();
        let led_group =
            self.local.registry.group(group).filter(|group| group.leadership().borrow().is_leader);
        let Some(led_group) = led_group else {
            let text = format!("node {me} no longer leads group {group}: try again");
            return Err(Refusal::new(Reason::NotLeader, text));
        };
        if to == Some(me) {
            return Ok(me);
        }
        let voters = led_group.voting_nodes();
        let others: Vec<NodeId> = voters.into_iter().filter(|node| *node != me).collect();
        if to.is_some_and(|to| !others.contains(&to)) || others.is_empty() {
            let names: Vec<String> = others.iter().map(ToString::to_string).collect();
            let text = format!(
                "leadership of group {group} can only be transferred to its other voters: nodes {}",
                names.join(", ")
            );
            return Err(Refusal::invalid(text));
        }
        let mut leadership = led_group.leadership();
        self.handover.to_matching(&led_group, |voter| to.is_none_or(|to| voter.node == to)).await;
        let takeover = leadership.wait_for(|now| !now.is_leader && now.leader.is_some_and(|l| l.node != me));
        if let Ok(Ok(now)) = timeout(TRANSFER_TIMEOUT, takeover).await
            && let Some(leader) = now.leader
        {
            return Ok(leader.node);
        }
        let text =
            format!("no node has taken over group {group} yet: `quorate cluster status` shows its leader");
        Err(Refusal::new(Reason::NoQuorum, text))
    }
}

/// The leadership transfers after which all nodes lead about the same number of groups. Group 0 has little load and is
/// left out.
pub(crate) fn plan_leader_moves(system: &System, reports: &Reports) -> Vec<v1::LeaderMove> {
    let draining = system.drain().map(|drain| drain.node);
    let mut led_counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut moves = Vec::new();
    for placement in system.groups() {
        let group = placement.group;
        let Some(leader) = reports.leader(group) else { continue };
        let is_candidate = |node: &NodeId| {
            reports.is_leader_or_follower(*node, group)
                && Some(*node) != draining
                && !system.is_leaving(*node)
        };
        let candidates: Vec<NodeId> =
            system.voters_of(group).unwrap_or_default().iter().copied().filter(is_candidate).collect();
        // If the group has a preferred leader, automatic balancing would undo a transfer to any other node.
        let new_leader = match preferred_leader(system, group) {
            Some(preferred) if candidates.contains(&preferred) => Some(preferred),
            Some(_) => None,
            None => candidates
                .into_iter()
                .min_by_key(|n| (led_counts.get(n).copied().unwrap_or_default(), *n != leader, *n)),
        };
        *led_counts.entry(new_leader.unwrap_or(leader)).or_default() += 1;
        if let Some(to) = new_leader.filter(|to| *to != leader) {
            moves.push(v1::LeaderMove { group: group.get(), from: leader.get(), to: to.get() });
        }
    }
    moves
}

/// The replica moves in progress, and the move that is planned next.
pub(crate) fn replica_moves(
    system: &System,
    reports: &Reports,
) -> (Vec<v1::ReplicaMove>, Option<v1::ReplicaMove>) {
    let node_ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.get()).collect();
    let to_proto = |group: GroupId, from: &[NodeId], to: &[NodeId]| v1::ReplicaMove {
        group: group.get(),
        from: node_ids(from),
        to: node_ids(to),
    };
    let moves = system.moves().iter().map(|(group, to)| {
        to_proto(*group, system.placement(*group).map_or(&[], |placement| &placement.nodes), to)
    });
    let next = system.next_move(|node| reports.get(node).is_some());
    (moves.collect(), next.map(|next| to_proto(next.group, &next.from, &next.to)))
}
