//! Tests shovels that are replaced or deleted, or whose source is.

use super::proxy::Proxies;
use super::{Application, CHANNEL, key, put, start_cluster, wait_for_length, wait_for_link};
use crate::harness::{Run, repeat_if_too_slow, wait_until};
use anyhow::{Result, ensure};
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::QueueDelete;
use quorate_client::Client;
use quorate_client::v1::{ImportDefinitionsRequest, LinkAction, LinkState};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;

/// How long a node waits for a link to stop before it answers a change.
const STOP_WAIT_MAX: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_link_repeats_no_message_of_a_source_that_was_created_again() -> Result<()> {
    let cluster = start_cluster(1).await?;
    let client = cluster.client(0)?;
    let mut application = Application::connect(&cluster, ConnectOptions::default()).await?;

    // Each cut loses the ack of a message that the destination has stored.
    let proxies = Proxies::start([cluster.nodes[0].amqp_address()].into_iter(), 2_000).await?;
    let definition = json!({
        "src-uri": proxies.uris, "src-queue": "from", "src-on-demand": true, "src-prefetch-count": 2, "dest-queue": "to",
    });
    put(&client, "lazy", definition).await?;
    wait_for_link(&client, "lazy", |link| link.state() == LinkState::Waiting).await?;

    application.0.call(CHANNEL, QueueDelete { queue: b"from", ..Default::default() }).await?;
    application.declare("from", json!({})).await?;
    application.publish("", "from", 0..300).await?;

    application.expect("to", 0..300).await?;
    wait_for_length(&cluster, "from", 0).await?;
    assert_eq!(cluster.counters("to").await?.routed, 300);
    assert!(proxies.cuts() > 0);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn next_leader_deletes_the_queues_of_a_deleted_link() -> Result<()> {
    let mut near = start_cluster(1).await?;
    let far = start_cluster(1).await?;
    let client = near.client(0)?;

    let uri = format!("amqp://{}", far.nodes[0].amqp_address());
    put(&client, "tap", json!({ "src-uri": uri, "src-exchange": "amq.fanout", "dest-queue": "to" })).await?;
    wait_for_link(&client, "tap", |link| link.state() == LinkState::Running).await?;
    client.control_link(&key("tap"), LinkAction::Pause).await?;

    far.nodes[0].pause().await?;
    client.delete_link(&key("tap")).await?;
    near.nodes[0].kill().await?;
    far.nodes[0].resume()?;
    near.nodes[0].start()?;
    near.wait_ready().await?;

    for (cluster, expected) in [(&far, &[][..]), (&near, &["to"][..])] {
        let client = cluster.client(0)?;
        wait_until("the queues of the link to be deleted", async || {
            let names = Vec::from_iter(client.queues().await?.iter().map(|queue| queue.name().to_owned()));
            ensure!(names == expected, "{names:?}");
            Ok(())
        })
        .await?;
    }

    far.finish().await?;
    near.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_moves_no_message_that_is_published_after_its_change() -> Result<()> {
    repeat_if_too_slow(publish_after_each_change).await
}

async fn publish_after_each_change() -> Result<Run> {
    let cluster = start_cluster(1).await?;
    let client = cluster.client(0)?;
    let mut application = Application::connect(&cluster, ConnectOptions::default()).await?;

    for name in ["paused", "replaced", "imported", "deleted"] {
        put(&client, name, json!({ "src-queue": name, "dest-queue": "old" })).await?;
        wait_for_link(&client, name, |link| link.state() == LinkState::Running).await?;

        let started_at = Instant::now();
        match name {
            "paused" => client.control_link(&key(name), LinkAction::Pause).await?,
            "deleted" => client.delete_link(&key(name)).await?,
            "imported" => import(&client, name, "new").await?,
            _ => put(&client, name, json!({ "src-queue": name, "dest-queue": "new" })).await?,
        }

        // On an overloaded machine, the node has answered without waiting for the link.
        if started_at.elapsed() >= STOP_WAIT_MAX {
            return cluster.finish().await.map(|()| Run::TooSlow);
        }
        application.publish("", name, 0..3).await?;
    }

    wait_for_length(&cluster, "new", 6).await?;
    application.expect("paused", 0..3).await?;
    wait_for_length(&cluster, "deleted", 3).await?;
    assert_eq!(cluster.counters("old").await?.routed, 0);

    cluster.finish().await.map(|()| Run::Checked)
}

/// Imports a local shovel that has the name of its source.
async fn import(client: &Client, name: &str, destination: &str) -> Result<()> {
    let value =
        json!({ "src-uri": "amqp://", "src-queue": name, "dest-uri": "amqp://", "dest-queue": destination });
    let file =
        json!({ "parameters": [{ "vhost": "/", "component": "shovel", "name": name, "value": value }] });

    client
        .import_definitions(ImportDefinitionsRequest { file: file.to_string().into(), ..Default::default() })
        .await?;
    Ok(())
}
