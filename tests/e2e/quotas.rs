//! Tests the quotas on a virtual host's publish rate and number of streams.

use crate::harness::{Cluster, numbered_payloads, publish, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::publisher_client::PublisherClient;
use quorate_client::v1::{self, PublishRequest, quota::Scope};
use quorate_client::{ConsumeError, ConsumerOptions};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

fn default_vhost() -> Option<Scope> {
    Some(Scope::Vhost("/".to_owned()))
}

/// Publishes `messages` messages in one unary call to a node, and returns the error if the call fails.
async fn publish_unary(address: &str, messages: usize) -> Result<Option<Status>> {
    let mut publisher = PublisherClient::connect(format!("http://{address}")).await?;
    let messages = vec![Default::default(); messages];
    let request = PublishRequest { topic: "orders".to_owned(), messages, ..Default::default() };
    Ok(publisher.publish(request).await.err())
}

fn reason(status: &Status) -> Option<&str> {
    status.metadata().get("quorate-reason")?.to_str().ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_quota_throttles_streams_and_refuses_calls_with_a_retry_delay() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    let quota = v1::Quota { scope: default_vhost(), messages_per_second: Some(100), ..Default::default() };
    wait_until("the quota to be accepted", async || Ok(client.put_quota(quota.clone()).await?)).await?;
    ensure!(client.quotas().await? == [quota.clone()], "the quota must be listed");

    // The quota reaches every node shortly, and each node enforces it separately.
    for node in &cluster.nodes {
        wait_until("a call to be refused", async || {
            let status = publish_unary(&node.address(), 200).await?.context("the request was accepted")?;
            ensure!(status.code() == Code::ResourceExhausted, "{status:?}");
            ensure!(reason(&status) == Some("QUOTA_EXCEEDED"), "{status:?}");
            let wait =
                status.metadata().get("quorate-retry-after-ms").context("the error has no retry delay")?;
            ensure!(wait.to_str()?.parse::<u64>()? > 0, "{status:?}");
            Ok(())
        })
        .await?;
    }
    // A stream is throttled instead of refused. The first 400 messages use four seconds of quota, so the rest wait for
    // three.
    let (start, confirmed) = (Instant::now(), Arc::new(AtomicU64::new(0)));
    for part in ["p", "q"] {
        publish(&client, "orders", numbered_payloads(part, 400), &confirmed).await?;
    }
    ensure!(start.elapsed() > Duration::from_secs(2), "800 messages took only {:?}", start.elapsed());

    client.delete_quota(Scope::Vhost("/".to_owned())).await?;
    wait_until("calls to be accepted again", async || {
        for _ in 0..3 {
            ensure!(publish_unary(&cluster.nodes[0].address(), 200).await?.is_none(), "the call was refused");
        }
        Ok(())
    })
    .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn consumer_above_the_stream_quota_is_refused() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    let quota = v1::Quota { scope: default_vhost(), streams_max: Some(1), ..Default::default() };
    wait_until("the quota to be accepted", async || Ok(client.put_quota(quota.clone()).await?)).await?;
    let first = client.consume("orders", ConsumerOptions::default()).await?;
    // The client retries a refused attach until its call timeout expires.
    cluster.options.call_timeout = Duration::from_secs(2);
    let impatient = cluster.client(0)?;
    wait_until("a second consumer to be refused", async || {
        match impatient.consume("orders", ConsumerOptions::default()).await {
            Err(ConsumeError::TimedOut { last, .. }) if last.to_string().contains("QUOTA_EXCEEDED") => Ok(()),
            Err(error) => Err(error.into()),
            Ok(second) => {
                second.close().await;
                anyhow::bail!("the request was accepted")
            }
        }
    })
    .await?;
    first.close().await;
    client.consume("orders", ConsumerOptions::default()).await?.close().await;
    cluster.finish().await
}
