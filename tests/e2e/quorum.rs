//! Tests that a cluster without a majority confirms nothing and fails requests in time.

use crate::harness::{Cluster, consume, numbered_payloads, publish};
use anyhow::{Context, Result};
use quorate_client::v1::PublishRequest;
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::{Kind, Reason};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Code;

/// How long a node waits for a majority before it answers NO_QUORUM. Shorter than the default of 10 s, to save time.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(3);
/// The answer must arrive within this time. A busy machine may delay it a little.
const DEADLINE: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publish_without_majority_fails_retryably_within_the_deadline() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    for node in &mut cluster.nodes {
        node.arguments.push(format!("--operation-timeout-ms={}", OPERATION_TIMEOUT.as_millis()));
        node.start()?;
    }
    cluster.wait_ready().await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let early = publish(&cluster.client(0)?, "orders", numbered_payloads("early", 100), &confirmed).await?;
    let leader = cluster.leader().await?;
    for follower in cluster.followers().await? {
        cluster.nodes[follower].kill().await?;
    }

    let address = format!("http://{}", cluster.nodes[leader].address());
    let mut publisher = PublisherClient::connect(address).await?;
    let start = Instant::now();
    // The request needs one message, which can be empty.
    let request = PublishRequest {
        topic: "orders".to_owned(),
        messages: vec![Default::default()],
        ..Default::default()
    };
    let response = timeout(DEADLINE, publisher.publish(request)).await.context("the publish timed out")?;
    let status = response.err().context("a publish without a majority must not be confirmed")?;
    let reason =
        status.metadata().get("quorate-reason").context("the error has no reason code")?.to_str()?.to_owned();
    let reason =
        Reason::from_code(&reason).with_context(|| format!("{reason} is not a known reason code"))?;
    assert_eq!(reason.kind(), Kind::Retryable, "{status:?} after {:?}", start.elapsed());
    assert_eq!(status.code(), Code::Unavailable, "{status:?}");

    // After the majority is restored, every confirmed message must be delivered.
    for node in cluster.nodes.iter_mut().filter(|n| !n.is_running()) {
        node.start()?;
    }
    cluster.wait_ready().await?;
    let client = cluster.client(0)?;
    publish(&client, "orders", numbered_payloads("late", 100), &confirmed).await?;
    let consumed = consume(&client, "orders", 200).await?;
    let lost: Vec<&String> = early.keys().filter(|p| !consumed.payloads.contains(p)).collect();
    assert!(lost.is_empty(), "LOST: {lost:?}");
    cluster.finish().await
}
