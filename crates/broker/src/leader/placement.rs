//! Moves groups between nodes, and removes a leaving node from the cluster once it has no groups.
//!
//! The system group (group 0) records which nodes hold each group, and which moves are in progress. The leader of group 0
//! starts a move, and the leader of the moved group reports its end.

use super::{Handover, LeaderTasks};
use quorate_consensus::Group;
use quorate_consensus::spawn_supervised;
use quorate_machine::{Move, Op, System, SystemOp};
use quorate_types::simulation::{self, Fact};
use quorate_types::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// Minimum time between the starts of two moves. Each copies a whole replica.
const MOVE_INTERVAL: Duration = Duration::from_secs(2);
/// Deadline for reporting the end of a move to group 0. It is reported again until group 0 has recorded it.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

impl LeaderTasks {
    /// Removes a leaving node that has no groups, or else starts the next move. Called on the leader of group 0. Does
    /// nothing in the first half session timeout of a term, or while the voters of group 0 are changing.
    pub(super) async fn move_groups(&self, system_group: &Group, term_start: Instant) {
        let Handover { me, state, liveness } = &self.handover;
        let session_timeout = liveness.session_timeout();
        if term_start.elapsed() < session_timeout / 2 {
            return;
        }
        // Read this outside `state.read`, because both lock the same replica.
        let Some(voting) = stable_voters(system_group) else { return };
        if let Some(node) = state.read(|system| find_removable_node(system, &voting)).flatten() {
            tracing::info!(%node, "removing the node from the cluster: it has no groups left");
            simulation::reached("a removed node was forgotten");
            let op = Op::System(SystemOp::ForgetNode { node });
            if let Err(refusal) = self.gateway.propose_as_leader(GroupId::SYSTEM, op).await {
                tracing::debug!(%node, %refusal, "the node was not removed: retrying");
            }
            return;
        }
        let is_usable = |node: NodeId| node == *me || liveness.heard_within(node, session_timeout / 4);
        // Start no move during a drain, which already loads the other nodes.
        let next =
            state.read(|system| system.drain().is_none().then(|| system.next_move(is_usable))?).flatten();
        let Some(next) = next.filter(|_| self.move_cooldown.try_start(MOVE_INTERVAL)) else { return };
        tracing::info!(group = %next.group, from = ?next.from, to = ?next.to, "moving a group");
        simulation::reached("a group moved");
        if simulation::is_running() {
            state.read(|system| report_given_up(system, &next));
        }
        let op = Op::System(SystemOp::MoveGroup { group: next.group, from: next.from, to: next.to });
        if let Err(refusal) = self.gateway.propose_as_leader(GroupId::SYSTEM, op).await {
            tracing::debug!(group = %next.group, %refusal, "the move did not start: retrying");
        }
    }

    /// Reports to group 0 that a group has arrived on its new nodes. Does not wait: a failed report is repeated by a
    /// later call.
    pub(super) fn report_arrival(&self, group: &Group) {
        let id = group.id();
        let Some(to) = self.handover.state.read(|system| system.moves().get(&id).cloned()).flatten() else {
            return;
        };
        if !has_exact_voters(group, &to) {
            return;
        }

        let (gateway, group) = (self.gateway.clone(), group.clone());
        spawn_supervised("report of a move", async move {
            // Confirm the leadership first: a deposed leader could mistake a later move to the same nodes for the one
            // that it finished.
            if group.read_index().await.is_err() || !has_exact_voters(&group, &to) {
                return;
            }
            let deadline = Instant::now() + REPORT_TIMEOUT;
            match gateway.call_as_node(SystemOp::GroupMoved { group: id, to }, deadline).await {
                Ok(_) => tracing::info!(group = %id, "the group has moved"),
                Err(refusal) => {
                    tracing::debug!(group = %id, %refusal, "the end of the move was not recorded: retrying")
                }
            }
        });
    }
}

/// Reports to the simulator the replicas that a move takes off nodes that are not being removed.
fn report_given_up(system: &System, Move { group, from, to }: &Move) {
    let wanted = system.required_replicas(*group).unwrap_or_default().get().into();
    let current = system.voters_of(*group).unwrap_or(from);
    let is_staying = |node: &&NodeId| system.node(**node).is_some() && !system.is_leaving(**node);

    for node in current.iter().filter(is_staying).filter(|node| !to.contains(node)) {
        simulation::record(|| Fact::GivingUp { group: *group, node: *node, replicas: current.len(), wanted });
    }
}

/// Returns the union of the voters in the group's newest membership and in its applied membership. Returns `None` while
/// the voters are changing.
fn stable_voters(group: &Group) -> Option<BTreeSet<NodeId>> {
    let memberships = [group.members(), group.applied_members()];
    let is_changing = memberships.iter().any(|members| members.is_changing);
    (!is_changing).then(|| memberships.iter().flat_map(quorate_consensus::Members::voting_nodes).collect())
}

/// Finds a leaving node that has no group, is not the target of a move, and does not vote in group 0.
fn find_removable_node(system: &System, voting: &BTreeSet<NodeId>) -> Option<NodeId> {
    let has_group =
        |node: &NodeId| system.groups().iter().any(|placement| system.has_replica_on(placement.group, *node));
    let nodes = system.nodes().into_iter().map(|record| record.node);
    nodes.filter(|node| system.is_leaving(*node)).find(|node| !voting.contains(node) && !has_group(node))
}

/// Returns whether exactly these nodes vote and no membership change is in progress.
fn has_exact_voters(group: &Group, nodes: &[NodeId]) -> bool {
    let wanted: BTreeSet<NodeId> = nodes.iter().copied().collect();
    [group.members(), group.applied_members()].iter().all(|members| {
        let voters: BTreeSet<NodeId> = members.voting_nodes().into_iter().collect();
        !members.is_changing && voters == wanted
    })
}
