//! Tests a consumer whose messages are too large to prefetch up to its credit.

use crate::harness::{Cluster, WAIT_TIMEOUT, get};
use anyhow::{Context, Result, ensure};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, Settings};
use std::time::Duration;
use tokio::time::{interval, timeout};

const MESSAGES: u64 = 100;
const MESSAGE_BYTES: usize = 1_000_000;
/// The most messages that may be sent ahead of the worker: the prefetch limit of 4, the HTTP/2 window and the node's
/// queue, plus a margin.
const AHEAD_MAX: u64 = 30;
/// Processing time per message. The total exceeds the consumer timeout, so the leases of unsent messages must be extended.
const WORK: Duration = Duration::from_millis(100);
const CONSUMER_TIMEOUT_MS: u64 = 5_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn slow_worker_prefetches_few_large_messages_and_uses_up_no_attempts() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_topic("videos", Default::default()).await?;
    let config = Settings::new().consumer_timeout(Duration::from_millis(CONSUMER_TIMEOUT_MS));
    client.create_queue("videos", config, &[("videos", "#")]).await?;
    let publisher = client.publisher(PublisherOptions::default());
    for _ in 0..MESSAGES {
        publisher.publish("videos", Message::new(vec![b'x'; MESSAGE_BYTES])).await?;
    }

    let options = ConsumerOptions { prefetch_bytes: 4 * MESSAGE_BYTES, ..ConsumerOptions::default() };
    let mut consumer = client.consume("videos", options).await?;
    let mut work = interval(WORK);
    for position in 0..MESSAGES {
        let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
        let found = (delivery.position, delivery.attempt);
        ensure!(found == (position, 1), "expected the first attempt of {position}, found {found:?}");
        work.tick().await;
        delivery.ack().await?;
        let sent = delivered(&cluster).await?;
        ensure!(sent <= position + AHEAD_MAX, "{sent} were sent when message {position} was acked");
    }
    consumer.close().await;
    cluster.finish().await
}

/// The number of messages that the node has sent to consumers.
async fn delivered(cluster: &Cluster) -> Result<u64> {
    let (_, metrics) = get(cluster.nodes[0].ports.http, "/metrics").await?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_delivered_messages_total "));
    Ok(value.context("the metric is missing")?.parse()?)
}
