//! Tests of a learner behind a network that carries 1 MB/s.

use crate::support::{Cluster, GROUP, MemoryNetwork, Publisher, TestNode, batch, node, until, voter};
use quorate_consensus::ConsensusOptions;
use std::time::Duration;

const LEARNER: u64 = 4;
const MESSAGE_BYTES: usize = 20_000;

async fn start_voters(options: ConsensusOptions) -> Cluster {
    Cluster::start_with(MemoryNetwork::slow_towards(LEARNER), options).await
}

async fn add_learner(cluster: &mut Cluster) {
    let mut learner = TestNode::new(voter(LEARNER, 1), cluster.hub.clone(), LEARNER);
    learner.boot(None).await;
    cluster.nodes.insert(LEARNER, learner);

    until("the learner is added", || async {
        cluster.group(cluster.leader().await).add_learner(voter(LEARNER, 1)).await.ok()
    })
    .await;
}

/// Publishes messages as fast as the voters allow, and returns the indexes of their entries.
async fn publish(cluster: &Cluster, publisher: &mut Publisher, count: usize, bytes: usize) -> Vec<u64> {
    let mut indexes = Vec::new();
    for _ in 0..count {
        indexes.push(publisher.publish(cluster, &vec![7; bytes]).await.0.index);
    }
    indexes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_learner_does_not_keep_the_leader_from_purging_its_log() {
    let options = ConsensusOptions { catch_up_bytes: 200_000, append_bytes: 100_000, ..node::options() };
    let mut cluster = start_voters(options).await;
    let mut publisher = Publisher::open(&cluster).await;
    add_learner(&mut cluster).await;
    cluster.converge().await;

    // The learner needs 36 seconds for these. With smaller messages, it could keep up with voters on a busy machine.
    let indexes = publish(&cluster, &mut publisher, 400, 90_000).await;
    until("the leader has purged its log", || async {
        cluster.group(cluster.leader().await).status().purged.filter(|purged| purged.index > indexes[250])
    })
    .await;

    let received = cluster.group(LEARNER).status().last_index;
    let has_installed = cluster.nodes[&LEARNER].events().has_installed();
    assert!(has_installed || received < Some(indexes[250]), "the purge has waited for entry {received:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_that_outlasts_its_time_limit_arrives_in_several_transfers() {
    let options = ConsensusOptions {
        transfer_timeout: Duration::from_secs(1),
        transfer_idle_timeout: Duration::from_secs(5),
        ..node::options()
    };
    let mut cluster = start_voters(options).await;
    let mut publisher = Publisher::open(&cluster).await;
    let indexes = publish(&cluster, &mut publisher, 250, MESSAGE_BYTES).await;
    until("the leader has purged its log", || async {
        cluster.group(cluster.leader().await).status().purged
    })
    .await;

    add_learner(&mut cluster).await;
    cluster.converge().await;

    for index in indexes {
        assert_eq!(batch::body(&cluster.group(LEARNER), index).await.unwrap().len(), MESSAGE_BYTES);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_transfer_does_not_retain_a_deleted_backlog_on_a_full_disk() {
    let mut cluster = start_voters(node::options()).await;
    let mut publisher = Publisher::open(&cluster).await;
    // The learner needs twenty seconds for these.
    let indexes = publish(&cluster, &mut publisher, 1_000, MESSAGE_BYTES).await;
    add_learner(&mut cluster).await;

    let held_blocks = |node: u64| cluster.nodes[&node].storage().group(GROUP).held_blocks(u64::MAX).len();
    until("the transfer has begun", || async { (held_blocks(LEARNER) > 0).then_some(()) }).await;
    let leader = cluster.leader().await;
    publisher.delete_queue(&cluster).await;

    until("the leader has released the backlog", || async {
        assert!(held_blocks(LEARNER) < indexes.len() * 9 / 10, "the leader has waited for the transfer");
        cluster.nodes[&leader].registry().divide_log_budget(0);
        (held_blocks(leader) < indexes.len() / 2).then_some(())
    })
    .await;
}
