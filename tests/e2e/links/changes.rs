//! Tests shovels that are replaced or deleted, or whose source is.

use super::proxy::Proxies;
use super::{Application, CHANNEL, put, start_cluster, wait_for_length, wait_for_link};
use anyhow::Result;
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::QueueDelete;
use quorate_client::v1::LinkState;
use serde_json::json;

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
