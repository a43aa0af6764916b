//! Tests that confirmed messages and acks survive node crashes, without duplicates or reordering.

use crate::harness::{Cluster, consume, numbered_payloads, publish, wait_until};
use anyhow::{Result, ensure};
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const MESSAGES: usize = 10_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_1_confirmed_messages_survive_leader_crash_under_load() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let confirmed = Arc::new(AtomicU64::new(0));

    let mut clients = Vec::new();
    for node in 0..3 {
        let share = MESSAGES / 3 + usize::from(node < MESSAGES % 3);
        clients.push((cluster.client(node)?, numbered_payloads(&format!("via-{node}"), share)));
    }
    let publishing =
        clients.iter().map(|(client, payloads)| publish(client, "orders", payloads.clone(), &confirmed));
    let killing = async {
        wait_until("half of the messages to be confirmed", async || {
            let count = confirmed.load(Ordering::Relaxed);
            ensure!(count >= MESSAGES as u64 / 2, "{count} are confirmed");
            Ok(())
        })
        .await?;
        cluster.nodes[leader].kill().await
    };
    let (published, killed) = tokio::join!(try_join_all(publishing), killing);
    killed?;
    let published = published?;

    let offsets: BTreeSet<u64> = published.iter().flat_map(|p| p.values().map(|r| r.offset)).collect();
    assert_eq!(offsets, (0..MESSAGES as u64).collect(), "offsets must be unique and without gaps");
    let survivor = (leader + 1) % 3;
    let consumed = consume(&cluster.client(survivor)?, "orders", MESSAGES).await?;
    consumed.check(&published)?;
    assert_eq!(consumed.redeliveries, 0, "no message may be delivered twice");
    let topic = cluster.client(survivor)?.describe_topic("orders").await?.topic.unwrap_or_default();
    assert_eq!(topic.next_offset, MESSAGES as u64, "rule 8: a retried publish must be stored once");
    let counters = cluster.counters("orders").await?;
    assert_eq!((counters.routed, counters.acked), (MESSAGES as u64, MESSAGES as u64));

    // The killed leader restarts with its old data directory.
    cluster.nodes[leader].start()?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_1_confirmed_messages_survive_crash_of_all_nodes() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    let published = publish(&cluster.client(0)?, "orders", numbered_payloads("p", 1_000), &confirmed).await?;
    for node in &mut cluster.nodes {
        node.kill().await?;
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.wait_ready().await?;
    let consumed = consume(&cluster.client(1)?, "orders", 1_000).await?;
    consumed.check(&[published])?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_2_acked_messages_are_not_redelivered_after_leader_crash() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let client = cluster.client((leader + 1) % 3)?;
    let confirmed = Arc::new(AtomicU64::new(0));
    publish(&client, "orders", numbered_payloads("early", 500), &confirmed).await?;
    consume(&client, "orders", 500).await?;
    cluster.nodes[leader].kill().await?;

    let late = publish(&client, "orders", numbered_payloads("late", 100), &confirmed).await?;
    let consumed = consume(&client, "orders", 100).await?;
    consumed.check(&[late])?;
    cluster.finish().await
}
