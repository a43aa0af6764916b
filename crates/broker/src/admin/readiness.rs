//! Finds out why this node is not ready for clients.

use super::node_status::NodeStatus;
use quorate_auth::AccessControl;
use quorate_consensus::{Group, Members};
use quorate_machine::System;
use quorate_types::{GroupId, NodeId, Voter};

impl NodeStatus {
    /// Says how many groups are on this node's disk but not running yet. `None` when all have been recovered, or while
    /// their placement is unknown. Groups that must be copied from other nodes do not count.
    pub(crate) fn recovering(&self) -> Option<String> {
        let mut groups = self.storage.groups();
        self.state.read(|system| groups.retain(|group| system.has_replica_on(*group, self.me())))?;
        let diverged = self.registry.diverged().borrow().clone();
        groups.retain(|group| self.registry.group(*group).is_none() && !diverged.contains(group));
        (!groups.is_empty()).then(|| format!("{} groups on the disk are not running yet", groups.len()))
    }

    /// Why this node is not ready to serve. `None` if it is not draining, runs all its groups, votes where it should,
    /// has nearly caught up with the leaders, and both reaches them and is reached. A node without virtual hosts needs only
    /// group 0: it forwards calls to other nodes. A virtual host that has lost its majority does not count.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        if self.parts.serving.is_draining() {
            let why = if self.parts.serving.is_shutting_down() { "stopping" } else { "being drained" };
            return Some(format!("the node is {why}"));
        }
        let (groups, me) = (self.registry.groups(), self.me());
        if let Some(group) = self.registry.diverged().borrow().first() {
            return Some(format!("the state of group {group} differs from that of the other replicas"));
        }
        let placed = self.state.read(|s| s.node(me).map(|_| placed_groups(s, me)));
        let Some(placed) = placed.flatten() else {
            return Some("the placement of groups on this node is not known yet".to_owned());
        };

        // Group 0 is not placed, because it runs on every node.
        let expected = placed.len() + 1;
        let running = placed.iter().filter(|id| self.registry.group(**id).is_some()).count() + 1;
        if running < expected {
            return Some(format!("only {running} of {expected} groups are running on this node"));
        }

        let has_old_users = self.access.as_ref().is_some_and(AccessControl::is_outdated);
        let lacks_users = self.access.as_ref().is_some_and(|access| !access.is_ready());
        groups
            .iter()
            .find_map(|group| self.group_unready_reason(group))
            .or_else(|| self.provisioning.lock().clone())
            .or_else(|| has_old_users.then(|| "the node has not loaded the current users yet".to_owned()))
            .or_else(|| lacks_users.then(|| "the first user has not been created yet".to_owned()))
    }

    fn group_unready_reason(&self, group: &Group) -> Option<String> {
        let (id, me, liveness) = (group.id(), self.gateway.me(), &self.parts.liveness);
        let must_vote = self.should_vote(group).unwrap_or(true);
        if !must_vote && id != GroupId::SYSTEM {
            // The replica is being built or removed, and other nodes serve the group.
            return None;
        }
        // Read first, so that the memberships are at least as new.
        let applied = *group.applied().borrow();
        if let Some(reason) =
            membership_unready_reason(id, me, must_vote, &group.members(), &group.applied_members())
        {
            return Some(reason);
        }
        if self.parts.health.is_stalled(id) {
            return Some(format!("this node makes no progress in group {id}"));
        }
        if !liveness.may_deliver(id) {
            // No other node could serve such a virtual host either, and a load balancer must keep this node for the others.
            let is_vhost_down = id != GroupId::SYSTEM && !self.hears_majority_of(group);

            let silence = || format!("the leader of group {id} does not answer this node");
            return (!is_vhost_down)
                .then(|| self.parts.peers.pool.dialler().refusal().unwrap_or_else(silence));
        }
        // After a restart with a new address, this node reaches the leader long before the leader reaches this node.
        if !group.is_reached_by_leader(liveness.session_timeout() / 2) {
            let address = &self.record.peer_address;
            return Some(format!("the leader of group {id} does not reach this node at {address}"));
        }

        let lag = liveness.leader_index(id).saturating_sub(applied);
        (applied < liveness.required_index(id))
            .then(|| format!("this node is {lag} entries behind the leader of group {id}"))
    }

    /// Whether this node should vote in a group of which it has a replica. Group 0 has a limited number of voters, and all other nodes
    /// are learners. A node to which a group is moving is a learner too. `None` while the placement is unknown.
    fn should_vote(&self, group: &Group) -> Option<bool> {
        let me = self.me();
        if group.id() != GroupId::SYSTEM {
            return self
                .state
                .read(|system| system.placement(group.id()).is_some_and(|p| p.nodes.contains(&me)));
        }

        let silent_nodes = self.gateway.silent_nodes();
        self.state.read(|system| system.system_voters(&group.voting_nodes(), &silent_nodes).contains(&me))
    }

    /// Answers count as well as heartbeats, because the others may not know this node's new address yet. A node that has returned
    /// with an empty disk is not the voter that the group needs.
    fn hears_majority_of(&self, group: &Group) -> bool {
        let liveness = &self.parts.liveness;
        let voters = group.members().voters;
        let intact = voters
            .iter()
            .filter(|voter| self.record_of(voter.node).is_some_and(|record| record.voter() == **voter));
        let heard = intact.map(|voter| voter.node).filter(|&node| {
            node == self.me()
                || liveness.silence_of(node) < liveness.silence_max()
                || self.parts.health.report_of(node).is_some()
        });

        2 * heard.count() > voters.len()
    }
}

/// Why the members of group `id` keep the node `me` from being ready, if they do.
fn membership_unready_reason(
    id: GroupId,
    me: Voter,
    must_vote: bool,
    appended: &Members,
    applied: &Members,
) -> Option<String> {
    // Until the previous incarnation of this node is removed from the voters, its vote is missing. Stopping another
    // node because this one is ready could then lose the majority. A membership change takes effect when it is
    // appended (Raft §6) and is complete when it is applied, so check both.
    for members in [appended, applied] {
        if !must_vote && !members.learners.contains(&me) && !members.voters.contains(&me) {
            return Some(format!("this node is not a member of group {id} yet"));
        }
        if must_vote && !members.voters.contains(&me) {
            return Some(format!("this node is not a voter of group {id} yet"));
        }
        if must_vote && members.is_changing {
            return Some(format!("the voters of group {id} are changing"));
        }
        if members.voters.iter().any(|voter| voter.node == me.node && *voter != me) {
            return Some(format!("group {id} still has a previous incarnation of this node as a voter"));
        }
    }
    None
}

/// The groups, without group 0, that are placed on a node.
pub(crate) fn placed_groups(system: &System, node: NodeId) -> Vec<GroupId> {
    let placements = system.groups().into_iter().filter(|placement| placement.nodes.contains(&node));
    placements.map(|placement| placement.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Incarnation;

    const ME: Voter = Voter { node: NodeId::new(1), incarnation: Incarnation::new(7) };

    /// A group whose voters are nodes 2 and 3, and `more`.
    fn voters_with(more: &[Voter]) -> Members {
        let voters = [2, 3].map(Voter::from).into_iter().chain(more.iter().copied());

        Members { voters: voters.collect(), ..Members::default() }
    }

    /// Asserts that the node is not ready if `unready` is either its appended or its applied membership.
    fn assert_unready(unready: &Members, expected: &str) {
        let ready = voters_with(&[ME]);
        assert_eq!(membership_unready_reason(GroupId::SYSTEM, ME, true, &ready, &ready), None);

        for (appended, applied) in [(unready, &ready), (&ready, unready)] {
            let reason = membership_unready_reason(GroupId::SYSTEM, ME, true, appended, applied);
            assert!(reason.as_ref().is_some_and(|reason| reason.contains(expected)), "{reason:?}");
        }
    }

    #[test]
    fn node_is_not_ready_until_its_vote_is_appended_and_applied() {
        assert_unready(&Members { learners: [ME].into(), ..voters_with(&[]) }, "not a voter");
    }

    #[test]
    fn node_is_not_ready_while_the_voters_are_changing() {
        assert_unready(&Members { is_changing: true, ..voters_with(&[ME]) }, "are changing");
    }

    #[test]
    fn node_is_not_ready_while_its_previous_incarnation_is_a_voter() {
        let previous = Voter { incarnation: Incarnation::new(6), ..ME };

        assert_unready(&voters_with(&[ME, previous]), "previous incarnation");
    }
}
