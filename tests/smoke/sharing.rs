//! Tests several consumers that share one queue.

use crate::harness::{Cluster, DEFAULT_GROUP, WAIT_TIMEOUT, group, numbered_payloads, publish, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::{Consumer, ConsumerOptions, Delivery, SettleError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::time::timeout;

/// Small, so that no consumer can lease all messages.
const CREDIT: u32 = 20;

async fn next(consumer: &mut Consumer) -> Result<Delivery> {
    let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await.context("nothing was delivered")?;
    Ok(delivery.context("the consumer ended")??)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_3_consumers_on_different_nodes_receive_each_message_once() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let mut consumers = Vec::new();
    for node in 0..3 {
        consumers.push(
            cluster
                .client_of(node)?
                .consume("orders", ConsumerOptions { credit: CREDIT, ..ConsumerOptions::default() })
                .await?,
        );
    }
    let nodes: BTreeSet<u64> = consumers.iter().map(|c| c.attachment().borrow().node).collect();
    assert_eq!(nodes, BTreeSet::from([1, 2, 3]), "each consumer must be attached to its own node");
    let confirmed = Arc::new(AtomicU64::new(0));
    publish(&cluster.client(0)?, "orders", numbered_payloads("p", 3 * CREDIT as usize), &confirmed).await?;

    // No message is settled yet and the total credit equals the number of messages, so each consumer holds exactly its
    // share.
    let mut positions = BTreeSet::new();
    let mut held = Vec::new();
    for consumer in &mut consumers {
        for _ in 0..CREDIT {
            let delivery = next(consumer).await?;
            ensure!(positions.insert(delivery.position), "position {} is leased twice", delivery.position);
            held.push(delivery);
        }
    }
    assert_eq!(cluster.counters("orders").await?.leased, u64::from(3 * CREDIT));
    for delivery in &held {
        delivery.ack().await?;
    }
    let second_ack = held[0].ack().await;
    assert!(
        matches!(second_ack, Err(SettleError::Stale { .. })),
        "a second ack must be stale: {second_ack:?}"
    );
    let counters = cluster.counters("orders").await?;
    assert_eq!((counters.acked, counters.redelivered), (u64::from(3 * CREDIT), 0));
    for consumer in consumers {
        consumer.close().await;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_4_leader_crash_causes_no_redelivery_on_other_nodes() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let term = group(&cluster.status().await?, DEFAULT_GROUP)?.term;
    let mut consumers = Vec::new();
    for node in cluster.followers().await? {
        consumers.push(
            cluster
                .client_of(node)?
                .consume("orders", ConsumerOptions { credit: CREDIT, ..ConsumerOptions::default() })
                .await?,
        );
    }
    let confirmed = Arc::new(AtomicU64::new(0));
    publish(&cluster.client(0)?, "orders", numbered_payloads("p", 2 * CREDIT as usize), &confirmed).await?;
    let mut held = Vec::new();
    for consumer in &mut consumers {
        for _ in 0..CREDIT {
            held.push(next(consumer).await?);
        }
    }

    cluster.nodes[leader].kill().await?;
    wait_until("another leader", async || {
        let status = cluster.status().await?;
        let group = group(&status, DEFAULT_GROUP)?;
        ensure!(group.term > term && group.leader != 0, "node {} leads in term {}", group.leader, group.term);
        Ok(())
    })
    .await?;

    // The leases remain valid under the new leader, and no message was redelivered.
    for delivery in &held {
        ensure!(delivery.attempt == 1, "position {} was redelivered", delivery.position);
        delivery.ack().await.with_context(|| format!("acking position {}", delivery.position))?;
    }
    let counters = cluster.counters("orders").await?;
    assert_eq!((counters.acked, counters.redelivered), (u64::from(2 * CREDIT), 0));
    for consumer in consumers {
        assert_eq!(consumer.attachment().borrow().generation, 1, "the consumer must not have reattached");
        consumer.close().await;
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_limited_to_one_message_leases_no_more() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let client = cluster.client(0)?;
    publish(&client, "orders", numbered_payloads("p", 2), &Arc::new(AtomicU64::new(0))).await?;
    let one = ConsumerOptions { messages_max: 1, ..ConsumerOptions::default() };
    let mut first = client.consume("orders", one).await?;
    let held = next(&mut first).await?;
    let mut second = client.consume("orders", ConsumerOptions::default()).await?;
    ensure!(next(&mut second).await?.position != held.position, "{held:?} was delivered twice");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsettled_messages_are_redelivered_in_their_original_order() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("orders").await?;
    let confirmed = Arc::new(AtomicU64::new(0));
    publish(&cluster.client(0)?, "orders", numbered_payloads("p", 10), &confirmed).await?;
    let client = cluster.client(0)?;
    let mut first =
        client.consume("orders", ConsumerOptions { credit: 5, ..ConsumerOptions::default() }).await?;
    for _ in 0..5 {
        let delivery = next(&mut first).await?;
        if delivery.position % 2 == 0 {
            delivery.ack().await?;
        }
    }
    first.close().await;
    wait_until("the leased messages to be requeued", async || {
        let counters = cluster.counters("orders").await?;
        ensure!(counters.leased == 0, "{counters:?}");
        Ok(())
    })
    .await?;

    let mut second = client.consume("orders", ConsumerOptions::default()).await?;
    let mut delivered = Vec::new();
    while delivered.last().is_none_or(|(position, _)| *position < 9) {
        let delivery = next(&mut second).await?;
        delivered.push((delivery.position, delivery.attempt));
        delivery.ack().await?;
    }
    let redelivered: Vec<u64> =
        delivered.iter().filter(|(_, attempt)| *attempt == 2).map(|(p, _)| *p).collect();
    assert_eq!(redelivered[..2], [1, 3], "an unsettled delivery must count as an attempt: {delivered:?}");
    assert!(delivered.is_sorted(), "redeliveries must precede newer messages: {delivered:?}");
    second.close().await;
    cluster.finish().await
}
