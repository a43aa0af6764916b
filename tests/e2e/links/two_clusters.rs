//! Moves messages between two clusters, while connections are cut and nodes are killed on both sides.

use super::proxy::Proxies;
use super::{Application, put, start_cluster, wait_for_length};
use crate::harness::{Cluster, Node, wait_until};
use anyhow::{Result, ensure};
use quorate_amqp::client::ConnectOptions;
use serde_json::json;

/// A number is published in at least this many bytes: the frames of its method, its header and its body.
const MESSAGE_BYTES_MIN: u64 = 50;
/// The ack of a batch with its commit has 33 bytes, and the handshake about 400.
const SOURCE_BYTES_MAX: u64 = 1_500;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_between_clusters_moves_each_message_once_and_in_order() -> Result<()> {
    move_through_faults(20_000, 5, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn link_between_clusters_moves_a_million_messages_through_50_cuts_and_10_kills() -> Result<()> {
    move_through_faults(1_000_000, 50, 10).await
}

/// The source's cluster runs the link, and reaches both ends through proxies.
async fn move_through_faults(messages: u64, cuts: u64, kills: u64) -> Result<()> {
    let mut source = start_cluster(3).await?;
    let mut destination = start_cluster(3).await?;
    let to_source = Proxies::start(source.nodes.iter().map(Node::amqp_address), SOURCE_BYTES_MAX).await?;
    let bytes_max = messages * MESSAGE_BYTES_MIN / (cuts + 2 * kills);
    let to_destination = Proxies::start(destination.nodes.iter().map(Node::amqp_address), bytes_max).await?;

    Application::connect(&source, ConnectOptions::default()).await?.declare("from", json!({})).await?;
    let definition = json!({
        "src-uri": to_source.uris,
        "src-queue": "from",
        "dest-uri": to_destination.uris,
        "dest-queue": "to",
        "reconnect-delay": 1,
    });
    put(&source.client(0)?, "across", definition).await?;

    // Each kill follows a part of the messages, so that the link is busy at that moment.
    for round in 0..kills {
        let numbers = messages * round / kills..messages * (round + 1) / kills;
        let publisher = wait_until("a connection", async || {
            Application::connect(&source, ConnectOptions::default()).await
        });
        publisher.await?.publish("", "from", numbers.clone()).await?;

        wait_until("the link to begin with the new messages", async || {
            ensure!(destination.counters("to").await?.routed > numbers.start);
            Ok(())
        })
        .await?;
        restart_leader(if round.is_multiple_of(2) { &mut source } else { &mut destination }).await?;
        wait_for_length(&source, "from", 0).await?;
    }

    assert_eq!(destination.counters("to").await?.routed, messages);
    Application::connect(&destination, ConnectOptions::default()).await?.expect("to", 0..messages).await?;
    let done = to_source.cuts() + to_destination.cuts();
    ensure!(done >= cuts, "only {done} connections were cut");

    source.client(0)?.delete_link(&super::key("across")).await?;
    source.finish().await?;
    destination.finish().await
}

async fn restart_leader(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    cluster.nodes[leader].kill().await?;
    cluster.nodes[leader].start()?;

    cluster.wait_ready().await
}
