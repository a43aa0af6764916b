//! Tests AMQP clients with real nodes during a failover.

use crate::harness::amqp::{CHANNEL, Publisher, connect, exchange, expect_orders, next_delivery, queue};
use crate::harness::{Cluster, WAIT_TIMEOUT};
use anyhow::{Context, Result};
use bytes::Bytes;
use quorate_amqp::client::ConnectOptions;
use quorate_amqp::codec::method::BasicAck;
use quorate_amqp::codec::{Properties, Value};
use quorate_client::{ConsumerOptions, Message, PublisherOptions};
use tokio::time::timeout;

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
