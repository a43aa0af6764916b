//! Tests of one group with three replicas: confirmed entries survive crashes, restarts and membership changes.

mod refusals;
mod repairs;
mod slow_learner;
mod support;

use quorate_consensus::{GroupEvent, ProposeError, Role};
use quorate_machine::Answer;
use std::collections::BTreeSet;
use std::time::Duration;
use support::batch::{self, commit, stored_count, tick};
use support::{Cluster, MemoryNetwork, Publisher, TestNode, until, voter};
use tokio::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_proposal_gets_one_reply_and_all_replicas_agree() {
    let cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let group = cluster.group(cluster.leader().await);
    let mut proposals = Vec::new();
    for number in 0..200_u64 {
        let entry = publisher.next_entry(&number.to_le_bytes());
        proposals.push(group.propose(entry, true).await.unwrap());
    }
    let mut last = None;
    for (number, proposal) in proposals.into_iter().enumerate() {
        proposal.flushed.await.expect("the leader has synced the entry");
        let (id, replies) = proposal.outcome.await.unwrap();
        assert!(last < Some(id), "entries are in the order of their proposals");
        last = Some(id);
        let [Ok(Answer::Published { outcomes, .. })] = replies.as_slice() else { panic!("{replies:?}") };
        assert_eq!(outcomes[0].as_ref().unwrap().first_offset, number as u64);
    }
    let index = last.unwrap().index;
    for node in 1..=3 {
        let group = cluster.group(node);
        let soon = Instant::now() + Duration::from_secs(20);
        let applied = tokio::spawn(async move { group.wait_applied(index).await });
        tokio::time::timeout_at(soon, applied).await.unwrap().unwrap().unwrap();
    }
    let never = tokio::time::timeout(Duration::ZERO, group.wait_applied(index + 1_000)).await;
    assert!(never.is_err(), "an entry that does not exist is never applied");
    cluster.converge().await;
    for node in 1..=3 {
        assert_eq!(stored_count(&cluster.group(node)), 200);
        let status = cluster.group(node).status();
        assert_eq!(status.members.voters, (1..=3).map(|node| voter(node, 1)).collect());
        assert_eq!(status.role == Role::Leader, status.leadership.is_leader);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_that_travels_for_several_election_timeouts_is_committed() {
    let cluster = Cluster::start_on(MemoryNetwork::slow()).await;
    let entry = Publisher::open(&cluster).await.next_entry(&vec![0; 3 << 20]);

    // A busy host can cause an election too, so one attempt may fail.
    until("the entry is committed", || async {
        let group = cluster.group(cluster.leader().await);
        group.propose(entry.clone(), true).await.ok()?.outcome.await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_continues_over_grpc_if_append_connections_are_silent() {
    let cluster = Cluster::start_on(MemoryNetwork::swallowing_appends()).await;
    let mut publisher = Publisher::open(&cluster).await;

    // With one timeout of two seconds for each entry, this would take minutes.
    let deadline = Instant::now() + Duration::from_secs(30);
    for _ in 0..100 {
        publisher.publish(&cluster, b"payload").await;
        assert!(Instant::now() < deadline);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_publish_survives_a_leader_crash() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let mut confirmed = Vec::new();
    for round in 0..3_u8 {
        for number in 0..30_u8 {
            confirmed.push((publisher.publish(&cluster, &[round, number]).await, [round, number]));
        }
        let leader = cluster.leader().await;
        // An entry in flight during the crash may or may not survive, but must not be applied twice.
        let lost = cluster.group(leader).propose(tick(), false).await.unwrap();
        cluster.nodes.get_mut(&leader).unwrap().kill();
        confirmed.push((publisher.publish(&cluster, &[round, 99]).await, [round, 99]));
        drop(lost);
        cluster.boot(leader).await;
    }
    cluster.converge().await;
    for node in 1..=3 {
        let group = cluster.group(node);
        assert_eq!(stored_count(&group), confirmed.len() as u64);
        for ((id, _), expected) in &confirmed {
            assert_eq!(batch::body(&group, id.index).await.unwrap(), expected.as_slice());
        }
    }
    let offsets: BTreeSet<u64> = confirmed.iter().map(|((_, offset), _)| *offset).collect();
    assert_eq!(offsets.into_iter().collect::<Vec<_>>(), (0..confirmed.len() as u64).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_follower_receives_a_snapshot_with_live_blocks() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let (early, _) = publisher.publish(&cluster, b"before").await;
    cluster.converge().await;
    let away = cluster.follower().await;
    let last_seen = cluster.group(away).status().last_index.unwrap();
    cluster.nodes.get_mut(&away).unwrap().kill();
    let mut entries = Vec::new();
    for number in 0..300_u16 {
        entries.push((publisher.publish(&cluster, &number.to_le_bytes()).await.0, number));
    }
    let leader = cluster.leader().await;
    until("the leader's log no longer has what the follower needs", || async {
        let purged = cluster.group(leader).status().purged;
        purged.filter(|purged| purged.index > last_seen + 1)
    })
    .await;
    cluster.boot(away).await;
    cluster.converge().await;
    let group = cluster.group(away);
    until("the follower reports the installed snapshot", || async {
        cluster.nodes[&away].events().has_installed().then_some(())
    })
    .await;
    assert_eq!(batch::body(&group, early.index).await.unwrap(), b"before".as_slice());
    for (id, number) in &entries {
        assert_eq!(batch::body(&group, id.index).await.unwrap(), number.to_le_bytes().as_slice());
    }
    // The installed snapshot survives a crash.
    cluster.nodes.get_mut(&away).unwrap().kill();
    cluster.boot(away).await;
    cluster.converge().await;
    for (id, number) in &entries {
        let body = batch::body(&cluster.group(away), id.index).await.unwrap();
        assert_eq!(body, number.to_le_bytes().as_slice());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_node_rejoins_as_a_learner_and_is_promoted() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let (entry, _) = publisher.publish(&cluster, b"kept by the others").await;
    let wiped = cluster.follower().await;
    cluster.nodes.get_mut(&wiped).unwrap().kill();

    let (former, present) = (voter(wiped, 1), voter(wiped, 2));
    let node = TestNode::new(present, cluster.hub.clone(), 77);
    cluster.nodes.insert(wiped, node);
    // The new incarnation is not among the initial voters, so it must not initialize the group again.
    cluster.boot(wiped).await;
    for number in 0..150_u8 {
        publisher.publish(&cluster, &[number]).await;
    }
    // The leader has been sending to the old incarnation, and the node refused every frame.
    assert_eq!(cluster.group(wiped).status().last_index, None);
    assert_eq!(cluster.group(wiped).status().role, Role::Learner);

    until("the learner is added", || async {
        cluster.group(cluster.leader().await).add_learner(present).await.ok()
    })
    .await;
    let group = cluster.group(cluster.leader().await);
    let mut voters = group.members().voters;
    voters.remove(&former);
    voters.insert(present);
    until("the learner is promoted", || async {
        cluster.group(cluster.leader().await).change_voters(voters.clone()).await.ok()
    })
    .await;
    cluster.converge().await;
    assert_eq!(cluster.group(wiped).members().voters, voters);
    assert!(!group.members().contains(former), "the former incarnation has left the group");
    let body = batch::body(&cluster.group(wiped), entry.index).await;
    assert_eq!(body.unwrap(), b"kept by the others".as_slice());

    // With another node down, the new voter is needed for a majority.
    let leader = cluster.leader().await;
    let other = (1..=3).find(|node| ![wiped, leader].contains(node)).unwrap();
    cluster.nodes.get_mut(&other).unwrap().kill();
    publisher.publish(&cluster, b"with two of three").await;
}

/// A replica that helped to commit an entry must not elect a leader without it, even after its log was removed (Raft
/// §5.4.1).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readded_replica_does_not_elect_a_leader_that_lacks_its_former_entries() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    cluster.converge().await;
    let leader = cluster.leader().await;
    let [behind, back] = (1..=3).filter(|node| *node != leader).collect::<Vec<_>>()[..] else {
        unreachable!()
    };
    cluster.nodes.get_mut(&behind).unwrap().kill();
    publisher.publish(&cluster, b"confirmed by the other two").await;
    cluster.nodes.get_mut(&leader).unwrap().kill();
    cluster.nodes[&back].remove_and_readd_group().await;
    cluster.boot(behind).await;
    // Several election timeouts.
    tokio::time::sleep(Duration::from_secs(4)).await;
    for node in [behind, back] {
        assert!(
            !cluster.group(node).leadership().borrow().is_leader,
            "node {node} is the leader without having the confirmed entry"
        );
    }
    cluster.boot(leader).await;
    publisher.publish(&cluster, b"the next one").await;
    cluster.converge().await;
    for node in 1..=3 {
        assert_eq!(stored_count(&cluster.group(node)), 2);
    }
    // The re-added replica has caught up, and is now needed for a majority.
    cluster.nodes.get_mut(&behind).unwrap().kill();
    publisher.publish(&cluster, b"with its vote").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check crates`"]
async fn follower_with_a_slow_snapshot_install_catches_up_under_load() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let away = cluster.follower().await;
    let last_seen = cluster.group(away).status().last_index.unwrap();
    cluster.nodes.get_mut(&away).unwrap().kill();
    let leader = cluster.leader().await;
    while cluster.group(leader).status().purged.is_none_or(|purged| purged.index <= last_seen + 1) {
        publisher.publish(&cluster, b"while it is away").await;
    }
    // Make the install take longer than the idle timeout of a transfer.
    cluster.nodes[&away].set_store_latency(Duration::from_millis(1_500));
    cluster.boot(away).await;
    let begun = Instant::now();
    loop {
        let (entry, _) = publisher.publish(&cluster, b"all the time").await;
        let behind = entry.index - cluster.group(away).status().applied.map_or(0, |applied| applied.index);
        if behind < 50 {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(50), "the follower is still {behind} entries behind");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_emits_no_replayed_effects_and_reports_caught_up_once() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    for number in 0..40_u8 {
        publisher.publish(&cluster, &[number]).await;
    }
    cluster.converge().await;
    let node = cluster.follower().await;
    let last = cluster.group(node).status().last_index.unwrap();
    cluster.nodes.get_mut(&node).unwrap().kill();
    cluster.boot(node).await;
    cluster.converge().await;
    let events = until("the follower reports that it has caught up", || async {
        let events = cluster.nodes[&node].events().all();
        events.iter().any(|event| matches!(event, GroupEvent::CaughtUp)).then_some(events)
    })
    .await;
    let caught_up = events.iter().filter(|event| matches!(event, GroupEvent::CaughtUp)).count();
    assert_eq!(caught_up, 1, "{events:?}");
    let effects_index = |event: &GroupEvent| match event {
        GroupEvent::Effects { at, .. } => Some(at.index),
        GroupEvent::CaughtUp | GroupEvent::Installed => None,
    };
    assert!(events.iter().filter_map(effects_index).all(|index| index > last), "{events:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_and_clean_shutdown_keep_all_entries() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    publisher.publish(&cluster, b"one").await;
    cluster.converge().await;
    let leader = cluster.leader().await;
    let successor = (1..=3).find(|node| *node != leader).unwrap();
    until("the successor leads, and the old leader redirects to it", || async {
        let now = cluster.leader().await;
        if now != successor {
            cluster.group(now).transfer_leader(voter(successor, 1)).await.unwrap();
            return None;
        }
        // The old leader may know of no leader until the successor's first message arrives.
        let refused = commit(&cluster.group(leader), tick(), false).await.err()?;
        matches!(refused, ProposeError::NotLeader { leader: Some(to), .. } if to == voter(successor, 1))
            .then_some(())
    })
    .await;
    let hash = cluster.converge().await;
    for node in 1..=3 {
        cluster.nodes.get_mut(&node).unwrap().stop().await;
    }
    for node in 1..=3 {
        cluster.boot(node).await;
        assert_eq!(
            stored_count(&cluster.group(node)),
            1,
            "the final checkpoint has the message before any election"
        );
    }
    publisher.publish(&cluster, b"two").await;
    assert_ne!(cluster.converge().await, hash);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_voter_campaigns_after_the_leader_was_removed() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    publisher.publish(&cluster, b"one").await;
    cluster.converge().await;
    let leader = cluster.leader().await;
    let last = cluster.follower().await;
    cluster.group(leader).change_voters(BTreeSet::from([voter(last, 1)])).await.unwrap();
    // Kill the removed leader before it transfers leadership.
    cluster.nodes.get_mut(&leader).unwrap().kill();
    assert_eq!(cluster.leader().await, last);
    publisher.publish(&cluster, b"two").await;
    assert_eq!(stored_count(&cluster.group(last)), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_a_majority_confirms_nothing() {
    let mut cluster = Cluster::start().await;
    Publisher::open(&cluster).await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.nodes.get_mut(node).unwrap().kill();
    }
    let group = cluster.group(leader);
    let alone = commit(&group, tick(), false).await;
    assert!(alone.is_err(), "{alone:?}");
    let read = group.read_index().await;
    assert!(read.is_err(), "{read:?}");
    for node in others {
        cluster.boot(node).await;
    }
    cluster.leader().await;
    cluster.converge().await;
}
