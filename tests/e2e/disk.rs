//! Tests the behaviour of a cluster that is low on disk space.

use crate::harness::{Cluster, consume, numbered_payloads, publish, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::PublishRequest;
use quorate_client::v1::publisher_client::PublisherClient;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tonic::Code;

/// Requires more free space than any disk has.
const UNREACHABLE_FREE_SPACE: &str = "--disk-free-bytes-min=18446744073709551615";

/// Publishes one message and returns the reason code if it is refused, or `None` if it is accepted.
async fn publish_refusal(address: &str) -> Result<Option<String>> {
    let mut publisher = PublisherClient::connect(format!("http://{address}")).await?;
    let messages = vec![Default::default()];
    let response = publisher
        .publish(PublishRequest { topic: "orders".to_owned(), messages, ..Default::default() })
        .await;
    let Some(status) = response.err() else { return Ok(None) };
    ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
    Ok(Some(
        status.metadata().get("quorate-reason").context("the error has no reason code")?.to_str()?.to_owned(),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_on_a_majority_blocks_publishing_but_not_consuming() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 100), &confirmed).await?;

    // Two nodes run out of space. The third alone is not a majority, whichever node leads.
    for node in &mut cluster.nodes[..2] {
        node.kill().await?;
        node.arguments = vec![UNREACHABLE_FREE_SPACE.to_owned()];
        node.start()?;
    }
    cluster.wait_ready().await?;
    for node in &cluster.nodes {
        wait_until("publishes to be refused", async || {
            ensure!(
                publish_refusal(&node.address()).await?.as_deref() == Some("DISK_LOW"),
                "node {} did not refuse the publish with DISK_LOW",
                node.id
            );
            Ok(())
        })
        .await?;
    }
    let consumed = consume(&cluster.client(2)?, "orders", 100).await?;
    consumed.check(&[published])?;

    for node in &mut cluster.nodes[..2] {
        node.kill().await?;
        node.arguments.clear();
        node.start()?;
    }
    cluster.wait_ready().await?;
    wait_until("publishes to be accepted again", async || {
        ensure!(publish_refusal(&cluster.nodes[2].address()).await?.is_none(), "the publish was refused");
        Ok(())
    })
    .await?;
    cluster.finish().await
}
