//! Tests of one running replica, whose peers the test plays itself.

use super::*;
use crate::codec::AppendRequest;
use crate::replica::Image;
use crate::test_support::{GROUP, isolated_node};
use crate::{ConsensusOptions, Registry};

/// Time limit for each wait. The clock is paused, so the limit does not depend on the machine.
const DEADLINE: Duration = Duration::from_secs(60);

/// Starts node 1 as the only voter and the leader, and adds nodes 2 and 3 as learners.
async fn start_leader() -> (Registry, Group) {
    let me = Voter::from(1);
    let registry = isolated_node(me).await;
    let group = registry.start_group(GROUP, Some(vec![me])).await.unwrap();

    // The first entry of the leader follows the initial membership.
    timeout(DEADLINE, group.wait_applied(1)).await.unwrap().unwrap();
    for learner in [2, 3] {
        group.add_learner(Voter::from(learner)).await.unwrap();
    }

    (registry, group)
}

/// Begins to make both learners voters. The change never commits, because they do not answer.
async fn begin_promotion(leader: &Group) {
    let voters = BTreeSet::from([1, 2, 3].map(Voter::from));
    let changed = timeout(Duration::from_millis(10), leader.change_voters(voters)).await;

    assert!(changed.is_err(), "{changed:?}");
}

/// Transfers the leadership to node 2, and waits until the leader has given up.
async fn transfer_to_dead_node(leader: &Group) {
    leader.transfer_leader(Voter::from(2)).await.unwrap();

    let limit = ConsensusOptions::default().election_timeout_max * 3;
    let mut leadership = leader.leadership();
    let stepped_down = timeout(limit, leadership.wait_for(|current| !current.is_leader)).await.is_ok();
    assert!(stepped_down, "the leader still waits for its successor");
}

#[tokio::test(start_paused = true)]
async fn unfinished_change_of_voters_is_reported_before_it_is_applied() {
    let (_registry, leader) = start_leader().await;
    assert!(!leader.members().is_changing);

    begin_promotion(&leader).await;

    assert!(leader.members().is_changing);
    assert!(!leader.applied_members().is_changing);
}

#[tokio::test(start_paused = true)]
async fn leader_steps_down_if_its_successor_does_not_take_over() {
    let (_registry, leader) = start_leader().await;
    begin_promotion(&leader).await;
    let term = leader.leading_term().unwrap();

    transfer_to_dead_node(&leader).await;

    assert!(leader.status().leadership.term > term);
}

#[tokio::test(start_paused = true)]
async fn leader_that_stepped_down_does_not_vote_for_a_successor_with_a_shorter_log() {
    let (_registry, leader) = start_leader().await;
    begin_promotion(&leader).await;
    let term = leader.leading_term().unwrap();
    transfer_to_dead_node(&leader).await;

    let candidacy = Vote::new(term + 1, Voter::from(2));
    let response = leader.raft().vote(VoteRequest::new(candidacy, None)).await.unwrap();

    assert!(!response.vote_granted);
    assert_ne!(response.vote, candidacy, "openraft counts a response that names the candidate as a vote");
}

#[tokio::test(start_paused = true)]
async fn follower_reports_an_installed_snapshot_as_committed() {
    let (_leader_registry, leader) = start_leader().await;
    let vote = Vote::new_committed(leader.leading_term().unwrap(), Voter::from(1));
    let registry = isolated_node(Voter::from(2)).await;
    let follower = registry.start_group(GROUP, None).await.unwrap();

    // The last commit index that the leader sends is older than the snapshot.
    let records = leader.replica().storage.read(0, 2, usize::MAX).await.unwrap();
    let entries: Vec<_> = records.into_iter().map(|record| codec::decode_entry(record).unwrap()).collect();
    let leader_commit = entries.last().map(|entry| entry.log_id);
    let append = AppendRequest { vote, prev_log_id: None, entries, leader_commit };
    assert!(follower.raft().append_entries(append).await.unwrap().is_ok());

    let (meta, rows) = leader.replica().read_state().await.unwrap();
    let last = meta.last_log_id;
    assert!(last > leader_commit);

    let snapshot = openraft::Snapshot { meta, snapshot: Arc::new(Image::stored(rows)) };
    follower.raft().install_full_snapshot(vote, snapshot).await.unwrap();
    let wait = follower.raft().wait(Some(DEADLINE));
    wait.metrics(|metrics| metrics.last_applied == last, "the snapshot is installed").await.unwrap();

    assert_eq!(follower.status().committed, last.as_ref().map(log_id));
}
