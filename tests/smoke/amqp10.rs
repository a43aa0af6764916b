//! Tests a failover with AMQP 1.0 clients.

use crate::harness::Cluster;
use crate::harness::amqp10::{check_numbers, connect, drain, expect_accepted, send_numbers};
use anyhow::Result;
use quorate_amqp10::client::ConnectOptions;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drain_delivers_the_accepted_messages_after_a_leader_crash() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let followers = cluster.followers().await?;

    let mut publisher = connect(&cluster.nodes[followers[0]], ConnectOptions::default()).await?;
    let sender = publisher.attach_sender(Some("/queues/orders")).await?;
    send_numbers(&mut publisher, sender, 0..100);
    expect_accepted(&mut publisher, 100).await?;

    // When the leader dies, 100 messages have no outcome.
    send_numbers(&mut publisher, sender, 100..200);
    publisher.flush().await?;
    cluster.nodes[leader].kill().await?;
    expect_accepted(&mut publisher, 100).await?;

    let mut consumer = connect(&cluster.nodes[followers[1]], ConnectOptions::default()).await?;
    let receiver = consumer.attach_receiver("/queues/orders", true).await?;
    check_numbers(&drain(&mut consumer, receiver, 1_000).await?, 0..200)?;

    cluster.finish().await
}
