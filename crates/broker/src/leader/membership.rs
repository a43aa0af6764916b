//! Reconciles a group's Raft membership with its placement in the system group (group 0).
//!
//! Group 0 records which nodes should be a group's voters, and the current incarnation of each node. The
//! leader adds missing nodes as learners, and promotes them when they have caught up. It makes one change at
//! a time, so that the group always keeps enough live voters.

use super::handover::{Handover, is_caught_up};
use crate::data::gateway::Gateway;
use quorate_consensus::Group;
use quorate_machine::NodeRecord;
use quorate_types::{GroupId, NodeId, Voter, simulation};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long the leader waits for an up-to-date view of group 0 before a change. Short, because the leader's other work
/// must continue while group 0 has no majority.
const PLACEMENT_TIMEOUT: Duration = Duration::from_millis(500);

/// Makes one change towards the desired membership. Returns true if there was none to make, which is also the case
/// while a learner is catching up.
pub(crate) async fn reconcile(group: &Group, gateway: &Gateway, handover: &Handover) -> bool {
    if pending_change(group, handover).is_none() {
        return true;
    }
    // With a stale placement, the leader could re-add a voter whose node deletes its replica as soon as it learns of
    // the move.
    if gateway.caught_up_replica(GroupId::SYSTEM, Instant::now() + PLACEMENT_TIMEOUT).await.is_err() {
        return false;
    }
    let Some(change) = pending_change(group, handover) else { return false };
    let outcome = match change {
        Change::AddLearner(record) => {
            tracing::info!(group = %group.id(), voter = %record.voter(), "adding a learner");
            group.add_learner(record.voter()).await
        }
        Change::SetVoters(voters) => {
            let (me, members) = (gateway.me(), group.members());
            if !voters.contains(&me) && members.voters.iter().any(|v| voters.contains(v)) {
                // A leader that removes itself would lead until the change is committed, and then leave the group
                // without a leader.
                tracing::info!(group = %group.id(), "handing over leadership: this node stops voting in the group");
                simulation::reached("leader handed over because its vote goes");
                handover.to_matching(group, |voter| voters.contains(voter)).await;
                return false;
            }
            tracing::info!(group = %group.id(), ?voters, "changing the voters");
            simulation::reached("learner promoted");
            group.change_voters(voters).await
        }
        Change::RemoveLearner(voter) => group.remove_learner(voter).await,
    };
    if let Err(error) = outcome {
        tracing::warn!(group = %group.id(), %error, "the members were not changed: retrying");
    }
    false
}

/// Returns the next change according to this node's replica of group 0, or `None` if the membership is as desired, a
/// learner must catch up first, or the placement is unknown.
fn pending_change(group: &Group, handover: &Handover) -> Option<Change> {
    let members = group.members();
    let mut desired = desired_members(handover, group.id(), &members.voting_nodes())?;
    desired.silent_voters = desired.voters.iter().filter(|record| handover.is_silent(record.node)).count();

    next_change(&members.voters, &members.learners, members.is_changing, &desired, |v| {
        is_caught_up(&group.status(), v)
    })
}

/// Returns a group's desired membership. Every node has a replica of group 0, so that it knows all placements, but only
/// a few vote in it. The standbys are learners of every group.
fn desired_members(handover: &Handover, group: GroupId, voting: &[NodeId]) -> Option<DesiredMembers> {
    handover.state.read(|system| {
        let is_system = group == GroupId::SYSTEM;
        let voters = if is_system {
            let nodes = system.nodes().into_iter().map(|record| record.node);
            let silent_nodes: Vec<NodeId> = nodes.filter(|node| handover.is_silent(*node)).collect();
            system.system_voters(voting, &silent_nodes)
        } else {
            system.voters_of(group)?.to_vec()
        };

        let is_voter = |r: &NodeRecord| voters.contains(&r.node);
        let (voters, mut learners): (Vec<_>, Vec<_>) = system.nodes().into_iter().partition(is_voter);
        learners.retain(|other| {
            is_system || (system.is_standby(other.node) && system.has_replica_on(group, other.node))
        });
        Some(DesiredMembers { voters, learners, silent_voters: 0 })
    })?
}

/// A change for the group's leader to make.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Change {
    /// Replicate to this node, which does not vote.
    AddLearner(NodeRecord),
    /// Replace the set of voters.
    SetVoters(BTreeSet<Voter>),
    /// Stop replicating to a learner that is no longer wanted, for example because its disk was lost before it was
    /// promoted.
    RemoveLearner(Voter),
}

/// The members that a group should have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DesiredMembers {
    /// The nodes that should vote.
    voters: Vec<NodeRecord>,
    /// The nodes that should receive the log without voting.
    learners: Vec<NodeRecord>,
    /// How many of the `voters` have sent no recent heartbeat.
    silent_voters: usize,
}

/// Returns the next change towards one up-to-date replica on each desired node.
///
/// The voters are replaced in a single change, once all new voters have caught up. So a move does not pass through a
/// smaller or an even number of voters. The exception is a node that lost its disk: its new incarnation replaces the
/// old one without waiting for other learners, because the old one is gone.
///
/// `is_changing` is true while a change of voters is in progress. `has_caught_up` returns whether a learner has nearly
/// all of the leader's entries.
fn next_change(
    voters: &BTreeSet<Voter>,
    learners: &BTreeSet<Voter>,
    is_changing: bool,
    desired: &DesiredMembers,
    has_caught_up: impl Fn(Voter) -> bool,
) -> Option<Change> {
    let is_known = |r: &&NodeRecord| voters.contains(&r.voter()) || learners.contains(&r.voter());
    if let Some(missing) = desired.voters.iter().find(|r| !is_known(r)) {
        return Some(Change::AddLearner(missing.clone()));
    }
    let target: BTreeSet<Voter> = desired.voters.iter().map(NodeRecord::voter).collect();
    let is_ready = |v: &Voter| voters.contains(v) || (learners.contains(v) && has_caught_up(*v));
    // Five voters with two silent ones have a majority, but three of them might not.
    let loses_majority = target.len() < voters.len() && desired.silent_voters * 2 >= target.len();
    let may_begin = target != *voters && !loses_majority;
    if !target.is_empty() && target.iter().all(is_ready) && (is_changing || may_begin) {
        return Some(Change::SetVoters(target));
    }
    let is_new_incarnation =
        |v: &&Voter| !voters.contains(*v) && voters.iter().any(|old| old.node == v.node) && is_ready(v);
    if let Some(voter) = target.iter().find(is_new_incarnation) {
        let others = voters.iter().filter(|v| v.node != voter.node).copied();
        return Some(Change::SetVoters(others.chain([*voter]).collect()));
    }
    // Finish a change that an earlier leader started. Until it is finished, commits also need a majority of the old
    // voters, one of which may be dead.
    let is_replaced =
        |v: &Voter| !target.contains(v) && target.iter().any(|t| t.node == v.node && voters.contains(t));
    if is_changing || voters.iter().any(is_replaced) {
        return Some(Change::SetVoters(voters.iter().filter(|v| !is_replaced(v)).copied().collect()));
    }
    let is_wanted = |l: &Voter| target.contains(l) || desired.learners.iter().any(|r| r.voter() == *l);
    if let Some(extra) = learners.iter().find(|l| !is_wanted(l)) {
        return Some(Change::RemoveLearner(*extra));
    }
    desired.learners.iter().find(|r| !is_known(r)).map(|missing| Change::AddLearner(missing.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Incarnation, NodeId};

    fn voter(node: u64, incarnation: u64) -> Voter {
        Voter { node: NodeId::new(node), incarnation: Incarnation::new(incarnation) }
    }

    fn record(node: u64, incarnation: u64) -> NodeRecord {
        NodeRecord {
            node: NodeId::new(node),
            incarnation: Incarnation::new(incarnation),
            peer_address: String::new(),
            client_address: String::new(),
        }
    }

    fn wanted(voters: &[NodeRecord]) -> DesiredMembers {
        DesiredMembers { voters: voters.to_vec(), ..DesiredMembers::default() }
    }

    fn set(voters: &[Voter]) -> BTreeSet<Voter> {
        voters.iter().copied().collect()
    }

    #[test]
    fn a_group_with_the_right_voters_is_left_alone() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 1), record(3, 1)]);
        assert_eq!(next_change(&voters, &set(&[]), false, &desired, |_| true), None);
    }

    #[test]
    fn a_wiped_node_becomes_a_learner_then_takes_over_its_old_vote() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 1), record(3, 9)]);
        assert_eq!(
            next_change(&voters, &set(&[]), false, &desired, |_| true),
            Some(Change::AddLearner(record(3, 9)))
        );
        let learners = set(&[voter(3, 9)]);
        assert_eq!(next_change(&voters, &learners, false, &desired, |_| false), None);
        assert_eq!(
            next_change(&voters, &learners, false, &desired, |_| true),
            Some(Change::SetVoters(set(&[voter(1, 1), voter(2, 1), voter(3, 9)])))
        );
    }

    #[test]
    fn replacement_started_by_former_leader_is_finished() {
        let joint = set(&[voter(1, 1), voter(2, 1), voter(2, 7), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 7), record(3, 1)]);
        assert_eq!(
            next_change(&joint, &set(&[]), false, &desired, |_| true),
            Some(Change::SetVoters(set(&[voter(1, 1), voter(2, 7), voter(3, 1)])))
        );
    }

    #[test]
    fn change_started_by_former_leader_is_finished() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 1), record(3, 1)]);
        let ended = next_change(&voters, &set(&[]), true, &desired, |_| true);
        assert_eq!(ended, Some(Change::SetVoters(voters)));
    }

    #[test]
    fn old_incarnation_keeps_its_vote_until_new_one_has_caught_up() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 7), record(3, 1)]);
        assert_eq!(next_change(&voters, &set(&[voter(2, 7)]), false, &desired, |_| false), None);
    }

    #[test]
    fn a_learner_whose_disk_was_lost_again_is_dropped() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 10)]);
        let desired = wanted(&[record(1, 1), record(2, 1), record(3, 10)]);
        assert_eq!(
            next_change(&voters, &set(&[voter(3, 9)]), false, &desired, |_| true),
            Some(Change::RemoveLearner(voter(3, 9)))
        );
    }

    #[test]
    fn vote_moves_in_one_change_after_learner_has_caught_up() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = wanted(&[record(1, 1), record(2, 1), record(4, 1)]);
        assert_eq!(
            next_change(&voters, &set(&[]), false, &desired, |_| true),
            Some(Change::AddLearner(record(4, 1)))
        );
        let learners = set(&[voter(4, 1)]);
        assert_eq!(next_change(&voters, &learners, false, &desired, |_| false), None);
        let after = set(&[voter(1, 1), voter(2, 1), voter(4, 1)]);
        let change = Some(Change::SetVoters(after.clone()));
        assert_eq!(next_change(&voters, &learners, false, &desired, |_| true), change);
        let joint = set(&[voter(1, 1), voter(2, 1), voter(3, 1), voter(4, 1)]);
        assert_eq!(next_change(&joint, &set(&[]), true, &desired, |_| true), change);
        assert_eq!(next_change(&after, &set(&[]), false, &desired, |_| true), None);
    }

    #[test]
    fn one_voter_becomes_three_at_once() {
        let (voters, desired) = (set(&[voter(1, 1)]), wanted(&[record(1, 1), record(2, 1), record(3, 1)]));
        let learners = set(&[voter(2, 1), voter(3, 1)]);
        assert_eq!(next_change(&voters, &learners, false, &desired, |v| v == voter(2, 1)), None);
        let three = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        assert_eq!(
            next_change(&voters, &learners, false, &desired, |_| true),
            Some(Change::SetVoters(three))
        );
    }

    #[test]
    fn five_voters_become_three_only_while_two_of_the_three_answer() {
        let five = (1..=5).map(|node| voter(node, 1)).collect();
        let three = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let mut desired = wanted(&[record(1, 1), record(2, 1), record(3, 1)]);
        desired.learners.push(record(9, 1));
        desired.silent_voters = 1;
        assert_eq!(next_change(&five, &set(&[]), false, &desired, |_| true), Some(Change::SetVoters(three)));

        // Other changes do not wait.
        desired.silent_voters = 2;
        assert_eq!(
            next_change(&five, &set(&[]), false, &desired, |_| true),
            Some(Change::AddLearner(record(9, 1)))
        );
    }

    #[test]
    fn missing_learners_are_added_and_unknown_ones_removed() {
        let voters = set(&[voter(1, 1), voter(2, 1), voter(3, 1)]);
        let desired = DesiredMembers {
            voters: vec![record(1, 1), record(2, 1), record(3, 1)],
            learners: vec![record(4, 4), record(5, 5)],
            silent_voters: 0,
        };
        let next = |learners: &[Voter]| next_change(&voters, &set(learners), false, &desired, |_| false);
        assert_eq!(next(&[voter(4, 4)]), Some(Change::AddLearner(record(5, 5))));
        assert_eq!(next(&[voter(4, 4), voter(5, 5)]), None);
        assert_eq!(next(&[voter(4, 4), voter(5, 5), voter(6, 6)]), Some(Change::RemoveLearner(voter(6, 6))));
    }
}
