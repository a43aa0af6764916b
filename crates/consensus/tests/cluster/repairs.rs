//! Tests that damaged log entries are repaired from any replica that has them.

use crate::support::batch::{self, stored_count};
use crate::support::{CLUSTER, Cluster, GROUP, Publisher, TestNode, until, voter};
use futures::{StreamExt, stream};
use quorate_storage::Storage;
use quorate_wire::member;
use quorate_wire::peer::raft_client::RaftClient;
use quorate_wire::peer::{Link, SnapshotEnd, SnapshotFrame, SnapshotHeader, snapshot_frame::Frame};
use std::time::Duration;

/// Returns a unique message body, which tests can find in the log files.
fn content(number: usize) -> Vec<u8> {
    format!("<the content of message {number:03}>").into_bytes()
}

async fn publish(cluster: &Cluster, publisher: &mut Publisher, count: usize) -> Vec<u64> {
    let mut entries = Vec::new();
    for number in 0..count {
        entries.push(publisher.publish(cluster, &content(number)).await.0.index);
    }
    entries
}

/// Asserts that every replica has every message, and that no damaged entry remains.
async fn assert_all_intact(cluster: &Cluster, entries: &[u64]) {
    until("all replicas run", || async {
        cluster.nodes.values().all(|node| node.try_group().is_some()).then_some(())
    })
    .await;
    cluster.converge().await;
    for node in cluster.nodes.values() {
        for (number, index) in entries.iter().enumerate() {
            assert_eq!(batch::body(&node.group(), *index).await, Some(content(number).into()), "{}", node.me);
        }
        until("everything is repaired", || async { node.storage().log().damaged().is_empty().then_some(()) })
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_12_replicas_damaged_in_different_places_repair_each_other() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let entries = publish(&cluster, &mut publisher, 30).await;
    cluster.converge().await;
    for node in cluster.nodes.values_mut() {
        node.kill();
    }
    // Damage entries before and after the checkpoint. Avoid the last write, where damage counts as a torn write.
    for (at, node) in cluster.nodes.values().enumerate() {
        for number in [at, 10 + at, 25 + at] {
            node.damage(&content(number)).await;
        }
    }
    for node in 1..=3 {
        cluster.boot(node).await;
    }
    assert_all_intact(&cluster, &entries).await;
    publisher.publish(&cluster, b"after the repair").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_found_by_a_read_is_repaired_during_a_leader_change() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let entries = publish(&cluster, &mut publisher, 20).await;
    cluster.converge().await;
    // Restart, so that entries are read from disk instead of the cache.
    for node in 1..=3 {
        cluster.nodes.get_mut(&node).unwrap().kill();
        cluster.boot(node).await;
    }
    let leader = cluster.leader().await;
    cluster.nodes[&leader].damage(&content(7)).await;
    let group = cluster.group(leader);
    let reading = tokio::spawn(async move { batch::body(&group, entries[7]).await });
    cluster.group(leader).transfer_leader(cluster.nodes[&(leader % 3 + 1)].me).await.unwrap();
    assert_eq!(reading.await.unwrap().unwrap(), content(7));
    assert!(cluster.nodes[&leader].storage().log().damaged().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_entry_is_truncated_only_if_no_other_voter_had_it() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let entries = publish(&cluster, &mut publisher, 5).await;
    cluster.converge().await;
    let leader = cluster.leader().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    for node in &others {
        cluster.nodes.get_mut(node).unwrap().kill();
    }
    // Two entries, so that the damaged one is not in the last write.
    for body in [&b"<never confirmed>"[..], b"last"] {
        let proposal = cluster.group(leader).propose(publisher.next_entry(body), true).await.unwrap();
        proposal.flushed.await.unwrap();
    }
    let node = cluster.nodes.get_mut(&leader).unwrap();
    node.kill();
    node.damage(b"<never confirmed>").await;
    cluster.boot(leader).await;
    cluster.boot(others[0]).await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert!(cluster.nodes[&leader].try_group().is_none(), "the node that is down may have the entry");
    cluster.boot(others[1]).await;
    assert_all_intact(&cluster, &entries).await;
    assert_eq!(stored_count(&cluster.group(leader)), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_entry_purged_by_the_others_is_replaced_by_a_snapshot() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let away = cluster.follower().await;
    let node = cluster.nodes.get_mut(&away).unwrap();
    node.kill();
    // No checkpoint covers the next entries.
    node.options.checkpoint_interval = Duration::from_secs(3_600);
    cluster.boot(away).await;
    let mut entries = publish(&cluster, &mut publisher, 20).await;
    cluster.converge().await;
    let last = cluster.group(away).status().last_index.unwrap();
    let node = cluster.nodes.get_mut(&away).unwrap();
    node.kill();
    node.damage(&content(10)).await;
    for number in 20..320 {
        entries.push(publisher.publish(&cluster, &content(number)).await.0.index);
    }
    until("the other nodes have purged the damaged entry", || async {
        let purged = |node: &TestNode| {
            node.try_group().is_none_or(|g| g.status().purged.is_some_and(|p| p.index > last))
        };
        cluster.nodes.values().all(purged).then_some(())
    })
    .await;
    cluster.boot(away).await;
    assert_all_intact(&cluster, &entries).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_replica_that_cannot_apply_a_purged_entry_stops_and_fetches_a_snapshot() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    let sick = cluster.follower().await;
    let others: Vec<u64> = (1..=3).filter(|node| *node != sick).collect();
    let node = cluster.nodes.get_mut(&sick).unwrap();
    node.kill();
    // No checkpoint covers the next entries.
    node.options.checkpoint_interval = Duration::from_secs(3_600);
    node.options.checkpoint_bytes = u64::MAX;
    node.options.snapshot_entries = 10_000;
    cluster.boot(sick).await;
    cluster.converge().await;

    let leader = cluster.group(cluster.leader().await);
    let (marker, _) = batch::commit(&leader, batch::marker("only-copy"), false).await.unwrap();
    let entries = publish(&cluster, &mut publisher, 320).await;
    cluster.converge().await;
    for node in &others {
        let purged = || async { cluster.group(*node).status().purged.filter(|id| id.index > marker.index) };
        until("the entry is purged", purged).await;
    }

    // Without a leader, the replica does not apply its entries again.
    cluster.nodes.values_mut().for_each(TestNode::kill);
    cluster.boot(sick).await;
    until("the replica runs", || async { cluster.nodes[&sick].try_group() }).await;
    cluster.nodes[&sick].damage(b"only-copy").await;
    for node in others {
        cluster.boot(node).await;
    }

    let failure =
        until("the node stops", || async { cluster.nodes[&sick].registry().failed().borrow().clone() }).await;
    assert!(failure.to_string().contains("fetches a snapshot"), "{failure}");
    cluster.nodes.get_mut(&sick).unwrap().kill();
    cluster.boot(sick).await;
    assert_all_intact(&cluster, &entries).await;
}

/// Kills all nodes, damages the same message on each, and starts them again.
async fn damage_every_copy(cluster: &mut Cluster, message: &[u8]) {
    cluster.converge().await;
    for node in cluster.nodes.values_mut() {
        node.kill();
    }
    for node in cluster.nodes.values() {
        node.damage(message).await;
    }
    for node in 1..=3 {
        cluster.boot(node).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_is_marked_as_lost_when_every_copy_is_destroyed() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    cluster.converge().await;
    for id in 1..=3 {
        let node = cluster.nodes.get_mut(&id).unwrap();
        node.stop().await;
        // No checkpoint covers the next entries, so the group cannot start without them.
        node.options.checkpoint_interval = Duration::from_secs(3_600);
        cluster.boot(id).await;
    }

    publish(&cluster, &mut publisher, 10).await;
    damage_every_copy(&mut cluster, &content(5)).await;
    let has_lost_entry =
        |storage: Storage| storage.log().damaged().iter().any(|entry| storage.log().is_lost(entry));
    until("an entry is lost", || async {
        cluster.nodes.values().any(|node| has_lost_entry(node.storage())).then_some(())
    })
    .await;
    assert!(cluster.nodes.values().all(|node| node.registry().failed().borrow().is_none()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_replica_refuses_a_snapshot_that_is_not_newer_than_its_state() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    cluster.converge().await;
    let node = cluster.nodes.get_mut(&1).unwrap();
    node.stop().await;
    // No checkpoint covers the next entries.
    node.options.checkpoint_interval = Duration::from_secs(3_600);
    cluster.boot(1).await;
    for number in 0..3 {
        publisher.publish(&cluster, &content(number)).await;
        cluster.converge().await;
    }
    cluster.nodes.values_mut().for_each(TestNode::kill);
    cluster.nodes[&1].damage(&content(0)).await;
    cluster.boot(1).await;

    let storage = cluster.nodes[&1].storage().group(GROUP);
    let before = storage.recovered().await.unwrap();
    let (source, target) = (Some(member(voter(2, 1))), Some(member(voter(1, 1))));
    let header = SnapshotHeader {
        link: Some(Link { cluster_id: CLUSTER.to_string(), source, target }),
        group: GROUP.get(),
        vote: storage.vote().unwrap().into(),
        meta: before.meta.clone().unwrap().into(),
    };
    let frames = [Frame::Header(header), Frame::End(SnapshotEnd::default())];
    let frames = stream::iter(frames.map(|frame| SnapshotFrame { frame: Some(frame) }));
    let channel = cluster.hub.channel(1);
    let replies: Vec<_> =
        RaftClient::new(channel).snapshot(frames).await.unwrap().into_inner().collect().await;
    let refusal = replies.last().unwrap().as_ref().unwrap_err();
    assert!(refusal.message().contains("not newer"), "{refusal}");
    assert_eq!(storage.recovered().await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_catches_up_when_the_only_copy_of_an_entry_that_it_needs_is_damaged() {
    let mut cluster = Cluster::start().await;
    let mut publisher = Publisher::open(&cluster).await;
    cluster.converge().await;
    let restart_node_1 = async |cluster: &mut Cluster| {
        let node = cluster.nodes.get_mut(&1).unwrap();
        node.stop().await;
        node.options.tail_entries = 10_000;
        cluster.boot(1).await;
    };
    restart_node_1(&mut cluster).await;
    cluster.nodes.get_mut(&3).unwrap().kill();
    let leader = cluster.group(cluster.leader().await);
    let (marker, _) = batch::commit(&leader, batch::marker("only-copy"), false).await.unwrap();
    let entries = publish(&cluster, &mut publisher, 250).await;
    until("node 2 has purged the entry", || async {
        cluster.group(2).status().purged.filter(|p| p.index > marker.index)
    })
    .await;
    // Restart, so that entries are read from disk instead of the cache.
    restart_node_1(&mut cluster).await;
    while cluster.leader().await != 1 {
        cluster.converge().await;
        cluster.group(2).transfer_leader(cluster.nodes[&1].me).await.unwrap();
    }
    cluster.nodes[&1].damage(b"only-copy").await;
    cluster.boot(3).await;
    assert_all_intact(&cluster, &entries).await;
}
