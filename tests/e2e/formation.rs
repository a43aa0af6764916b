//! Tests that a cluster forms only once, and that a data directory is tied to one node of one cluster.

use crate::harness::{Cluster, Node, consume, free_ports, get, numbered_payloads, publish, wait_until};
use anyhow::{Result, ensure};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Time allowed for a node that cannot start to report the error and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);

/// The exit status of a node that cannot start.
const CANNOT_START: Option<i32> = Some(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_starts_never_form_a_second_cluster() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let cluster_id = cluster.status().await?.cluster_id;
    ensure!(!cluster_id.is_empty(), "a ready cluster must have an ID");
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &confirmed).await?;
    for node in &mut cluster.nodes {
        node.kill().await?;
    }

    // The first node starts with an empty disk. It must wait for the others instead of forming a new cluster.
    cluster.nodes[0].wipe()?;
    cluster.nodes[0].start()?;
    cluster.nodes[1].start()?;
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    for node in 0..3 {
        let client = cluster.client_of(node)?;
        let id = wait_until("the node to know its cluster", async || {
            let id = client.status().await?.cluster_id;
            ensure!(!id.is_empty(), "the node has no cluster ID yet");
            Ok(id)
        })
        .await?;
        assert_eq!(id, cluster_id, "node {} must be in the original cluster", node + 1);
    }
    let consumed = consume(&cluster.client(0)?, "orders", 100).await?;
    consumed.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn cluster_does_not_form_while_a_listed_node_is_missing() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    cluster.nodes[0].start()?;
    cluster.nodes[1].start()?;
    // Peers are contacted in order, so a node that waits for node 3 has already reached the other node.
    for node in &cluster.nodes[..2] {
        let missing = format!("node 3 at 127.0.0.1:{}", cluster.nodes[2].ports.peer);
        wait_until("the node to log the missing peer", async || {
            ensure!(node.log().contains(&missing), "the log does not contain: {missing}");
            Ok(())
        })
        .await?;
        let (status, _) = get(node.ports.http, "/readyz").await?;
        assert_eq!(status, 503, "two of three nodes formed a cluster");
    }
    cluster.nodes[2].start()?;
    cluster.wait_ready().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_of_another_node_or_cluster_is_refused_and_untouched() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;

    // Node 2 is given the directory of node 1.
    cluster.nodes[0].kill().await?;
    cluster.nodes[1].kill().await?;
    let ports = free_ports(1)?[0];
    let mut wrong_id =
        Node::new(2, ports, cluster.nodes[0].directory.clone(), cluster.nodes[1].peers.clone());
    wrong_id.log.set_extension("confused.log");
    wrong_id.start()?;
    assert_eq!(wrong_id.wait(EXIT_TIMEOUT).await?.code(), CANNOT_START);
    let log = wrong_id.log();
    ensure!(log.contains("node 1") && log.contains("node 2"), "the error must name both nodes:\n{log}");
    cluster.nodes[0].start()?;
    cluster.nodes[1].start()?;
    cluster.wait_ready().await?;

    // Node 1 of a separate single-node cluster is started with the peers of this cluster.
    let foreign_directory = cluster.nodes[0].directory.with_file_name("elsewhere");
    let mut foreign = Node::new(1, free_ports(1)?[0], foreign_directory, String::new());
    foreign.peers = format!("1=127.0.0.1:{}", foreign.ports.peer);
    foreign.start()?;
    foreign.wait_ready().await?;
    foreign.terminate(EXIT_TIMEOUT).await?;
    cluster.nodes[0].kill().await?;
    let mut wrong_cluster =
        Node::new(1, cluster.nodes[0].ports, foreign.directory.clone(), cluster.nodes[0].peers.clone());
    wrong_cluster.log.set_extension("intruder.log");
    wrong_cluster.start()?;
    wrong_cluster.wait_halted("its peers belong to another cluster").await?;
    cluster.wait_ready().await?;

    // The halt ends with its cause.
    for node in &mut cluster.nodes[1..] {
        node.kill().await?;
    }
    wrong_cluster.wait_ready().await?;
    wrong_cluster.kill().await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_fails_and_names_the_port_in_use() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let directory = cluster.nodes[0].directory.with_file_name("second");
    for taken in cluster.nodes[0].ports.all() {
        let mut ports = free_ports(1)?[0];
        match taken {
            p if p == cluster.nodes[0].ports.client => ports.client = p,
            p if p == cluster.nodes[0].ports.peer => ports.peer = p,
            p if p == cluster.nodes[0].ports.http => ports.http = p,
            p if p == cluster.nodes[0].ports.amqp => ports.amqp = p,
            p if p == cluster.nodes[0].ports.mqtt => ports.mqtt = p,
            p => ports.dashboard = p,
        }
        let mut second = Node::new(1, ports, directory.clone(), format!("1=127.0.0.1:{}", ports.peer));
        second.log = directory.with_extension(format!("{taken}.log"));
        second.start()?;
        assert_eq!(second.wait(EXIT_TIMEOUT).await?.code(), CANNOT_START, "port {taken} is taken");
        ensure!(second.log().contains(&taken.to_string()), "the error must name the port:\n{}", second.log());
    }
    cluster.finish().await
}
