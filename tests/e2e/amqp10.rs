//! Tests AMQP 1.0 with real nodes: the relay, the drain of a node, and the cost of a link's drain.

use crate::access::{ADMIN_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::amqp10::{check_numbers, connect, drain, expect_accepted, send_numbers};
use crate::harness::{Cluster, DEFAULT_GROUP, WAIT_TIMEOUT, group, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_amqp10::client::{ClientError, ConnectOptions, Event, Message, Verdict};
use quorate_amqp10::codec::{Outcome, Value};
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_replica_relay_connections_with_their_user() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let cluster = start_with_auth(5, no_extra_arguments).await?;
    cluster.create_subscribed_topic("shop").await?;
    let admin = ConnectOptions { user: Some("admin"), password: ADMIN_PASSWORD, ..ConnectOptions::default() };

    let mut publisher =
        wait_until("the user to exist", async || connect(&cluster.nodes[3], admin).await).await?;
    let sender = publisher.attach_sender(Some("/exchanges/shop")).await?;
    send_numbers(&mut publisher, sender, 0..500);
    expect_accepted(&mut publisher, 500).await?;

    // The replica must know the user and the client's frame size, which this message exceeds.
    let body = vec![7; 300 << 10];
    let mut large = Message::new(&body);
    large.properties.user_id = Value::Binary(b"admin");
    publisher.send(sender, large.encode());
    expect_accepted(&mut publisher, 1).await?;

    let mut consumer =
        wait_until("the user to exist", async || connect(&cluster.nodes[4], admin).await).await?;
    let receiver = consumer.attach_receiver("/queues/shop", false).await?;
    let deliveries = drain(&mut consumer, receiver, 1_000).await?;
    let (last, numbers) = deliveries.split_last().context("the drain has delivered nothing")?;
    check_numbers(numbers, 0..500)?;
    ensure!(last.message()?.data() == body && last.message()?.properties == large.properties);

    consumer.settle(numbers[0].id..=last.id, Outcome::Accepted);
    consumer.close().await?;
    assert_eq!(cluster.counters("shop").await?.acked, 501);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_node_sends_the_outstanding_outcomes_before_it_closes() -> Result<()> {
    const WINDOW: u64 = 200;

    let cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let leader = cluster.leader().await?;
    let node = &cluster.nodes[cluster.followers().await?[0]];

    let mut publisher = connect(node, ConnectOptions::default()).await?;
    let sender = publisher.attach_sender(Some("/queues/orders")).await?;
    send_numbers(&mut publisher, sender, 0..WINDOW + 1);
    expect_accepted(&mut publisher, 1).await?;
    let mut accepted = 1;

    // Each outcome is followed by a new message, so the drain always finds some without an outcome.
    let publishing = async {
        loop {
            match publisher.next_event().await {
                Ok(Event::Outcome { verdict: Verdict::Accepted, .. }) => accepted += 1,
                Err(ClientError::ConnectionClosed(refusal)) => return Ok(refusal),
                other => bail!("{other:?}"),
            }
            publisher.send(sender, Message::new(b"order").encode());
        }
    };
    let operator = cluster.client_of(leader)?;
    let (closed, drained) =
        tokio::join!(timeout(WAIT_TIMEOUT, publishing), operator.drain(node.id, WAIT_TIMEOUT, WAIT_TIMEOUT));
    drained?;

    assert_eq!(closed??.condition, "amqp:connection:forced");
    assert_eq!(cluster.counters("orders").await?.routed, accepted);

    operator.undrain(node.id).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_drain_appends_no_log_entry() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("jobs").await?;
    let applied_index =
        async || anyhow::Ok(group(&cluster.status().await?, DEFAULT_GROUP)?.replicas[0].applied_index);

    let mut client = connect(&cluster.nodes[0], ConnectOptions::default()).await?;
    let sender = client.attach_sender(Some("/queues/jobs")).await?;
    let receiver = client.attach_receiver("/queues/jobs", true).await?;

    // The node also writes entries of its own, so one quiet round is enough.
    let idle_index = wait_until("drains that write nothing", async || {
        let before = applied_index().await?;
        for _ in 0..20 {
            ensure!(drain(&mut client, receiver, 10).await?.is_empty());
        }

        let after = applied_index().await?;
        ensure!(after == before, "20 drains have written {} entries", after - before);
        Ok(after)
    })
    .await?;

    // The link still works, and the status shows an entry without delay.
    send_numbers(&mut client, sender, 0..1);
    expect_accepted(&mut client, 1).await?;
    check_numbers(&drain(&mut client, receiver, 10).await?, 0..1)?;
    ensure!(applied_index().await? > idle_index);

    cluster.finish().await
}
