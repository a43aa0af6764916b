//! Tests AMQP clients with real nodes: a failover, a worker that stops reading, and a burst.

use crate::harness::amqp::{CHANNEL, Publisher, connect, exchange, expect_orders, next_delivery, queue};
use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::{BasicAck, QueueDeclare};
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, Settings};
use std::time::Duration;
use tokio::time::{sleep, timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rule_4_amqp_connections_to_followers_survive_leader_crash() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let leader = cluster.leader().await?;
    let followers = cluster.followers().await?;

    let mut consumer = connect(&cluster, followers[0], ConnectOptions::default()).await?;
    consumer.call(CHANNEL, exchange("shop")).await?;
    for name in ["orders", "audit"] {
        consumer.call(CHANNEL, queue(name)).await?;
        consumer.bind_queue(CHANNEL, name, "shop", "order.*").await?;
    }
    consumer.consume(CHANNEL, "orders").await?;

    let mut publisher =
        Publisher::new(connect(&cluster, followers[1], ConnectOptions::default()).await?).await?;
    publisher.send("shop", 0..500).await?;
    publisher.wait_for_confirms().await?;
    expect_orders(&mut consumer, 0..500).await?;

    // When the leader dies, the consumer holds 500 unacked messages and the publisher has 500 without a confirm.
    publisher.send("shop", 500..1_000).await?;
    cluster.nodes[leader].kill().await?;
    publisher.send("shop", 1_000..1_500).await?;
    publisher.wait_for_confirms().await?;
    expect_orders(&mut consumer, 500..1_500).await?;

    let grpc = cluster.client_of(followers[0])?;
    let message = Message::new("from gRPC").routing_key("order.paid").header("region", "us");
    grpc.publisher(PublisherOptions::default()).publish("shop", message).await?;

    let delivery = next_delivery(&mut consumer).await?;
    let headers = Properties::decode(&delivery.message.properties)?.headers.context("no headers")?;
    assert_eq!(delivery.message.body, "from gRPC");
    assert_eq!(delivery.message.routing_key, "order.paid");
    assert_eq!(headers.get("region"), Some(Value::String(b"us")));

    consumer.send(CHANNEL, BasicAck { delivery_tag: delivery.tag, multiple: true });
    consumer.close().await?;
    let counters = cluster.counters("orders").await?;
    assert_eq!((counters.routed, counters.acked), (1_501, 1_501));

    let mut audit = grpc.consume("audit", ConsumerOptions::default()).await?;
    for number in 0..1_500 {
        let delivery = timeout(WAIT_TIMEOUT, audit.next()).await?.context("the consumer ended")??;
        assert_eq!(delivery.message.payload, number.to_string());
        assert_eq!(delivery.message.routing_key, "order.new");
        assert!(delivery.message.headers.contains(&("region".to_owned(), Bytes::from("eu"))));
        drop(delivery.ack());
    }
    audit.close().await;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_worker_neither_takes_the_backlog_nor_returns_its_messages() -> Result<()> {
    // 64 MiB, of which the buffers of the socket and the send window hold less than half.
    const JOBS: u64 = 256;
    const JOB_BYTES: usize = 256 << 10;
    const WINDOW_JOBS: u64 = 48;

    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_topic("jobs", Settings::new()).await?;
    let expiring = Settings::new().message_ttl(Duration::from_secs(86_400));
    for (name, settings) in [("plain", Settings::new()), ("expiring", expiring)] {
        client.create_queue(name, settings, &[("jobs", "#")]).await?;
    }

    let publisher = client.publisher(PublisherOptions::default());
    for _ in 0..JOBS {
        publisher.publish("jobs", Message::new(vec![0; JOB_BYTES])).await?;
    }

    for name in ["plain", "expiring"] {
        let mut hung = connect(&cluster, 0, ConnectOptions::default()).await?;
        hung.consume(CHANNEL, name).await?;
        wait_until("the hung worker to hold messages", async || {
            ensure!(cluster.counters(name).await?.leased >= WINDOW_JOBS);
            Ok(())
        })
        .await?;

        // No event shows that nothing is returned. A slow host can only make the test miss a fault.
        sleep(Duration::from_millis(500)).await;
        let counters = cluster.counters(name).await?;
        ensure!(counters.leased < JOBS / 2, "the hung worker has taken the backlog of {name}: {counters:?}");
        ensure!(counters.leased >= WINDOW_JOBS, "{name} could drop the returned messages: {counters:?}");

        // This worker acks nothing either, so only its socket can make room for its next messages.
        let mut healthy = connect(&cluster, 0, ConnectOptions::default()).await?;
        healthy.consume(CHANNEL, name).await?;
        for _ in 0..JOBS / 2 {
            next_delivery(&mut healthy).await?;
        }
    }
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_queue_keeps_a_burst_within_the_window() -> Result<()> {
    const BURST: u64 = 20_000;

    let cluster = Cluster::start(1).await?;
    let mut short = TableBuilder::default();
    short.push("x-max-length", Value::Integer(10));

    let mut consumer = connect(&cluster, 0, ConnectOptions::default()).await?;
    consumer.call(CHANNEL, exchange("shop")).await?;
    consumer.call(CHANNEL, QueueDeclare { arguments: short.table(), ..queue("orders") }).await?;
    consumer.bind_queue(CHANNEL, "orders", "shop", "#").await?;
    consumer.consume(CHANNEL, "orders").await?;

    let mut publisher = Publisher::new(connect(&cluster, 0, ConnectOptions::default()).await?).await?;
    publisher.send("shop", 0..BURST).await?;
    publisher.wait_for_confirms().await?;

    expect_orders(&mut consumer, 0..BURST).await?;
    cluster.finish().await
}
