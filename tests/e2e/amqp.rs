//! Tests the AMQP port with real nodes: failover, exchanging messages with gRPC clients, logins and permissions.

use crate::access::{ADMIN_PASSWORD, CLERK_PASSWORD, no_extra_arguments, start_with_auth};
use crate::harness::amqp::{
    CHANNEL, Connection, PROPERTIES, Publisher, connect, exchange, expect_orders, next_delivery, queue,
};
use crate::harness::{Cluster, DEFAULT_GROUP, WAIT_TIMEOUT, group, wait_until};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quorate_amqp::client::{ClientError, CloseReason, ConnectOptions};
use quorate_amqp::codec::method::{
    BasicConsume, BasicGet, BasicPublish, ExchangeDeclare, QueueBind, QueueDeclare, QueueDelete, QueuePurge,
    QueueUnbind,
};
use quorate_amqp::codec::{Method, TableBuilder, Value};
use quorate_client::{ConsumerOptions, Message, PublisherOptions, v1};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ACCESS_REFUSED: u16 = 403;

const CLERK: ConnectOptions<'static> =
    ConnectOptions { user: "clerk", password: CLERK_PASSWORD, virtual_host: "/", heartbeat_s: 0, name: None };

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_without_a_replica_relay_amqp_connections_with_their_user() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let cluster = start_with_auth(5, no_extra_arguments).await?;
    cluster.create_subscribed_topic("shop").await?;
    cluster.create_clerk(&[]).await?;
    cluster
        .client(0)?
        .put_role("clerk", vec![grant("publish", "^shop$"), grant("consume", "^shop$")])
        .await?;

    let mut consumer = wait_until("the grants to apply", async || {
        let mut consumer = connect(&cluster, 3, CLERK).await?;
        consumer.consume(CHANNEL, "shop").await?;
        Ok(consumer)
    })
    .await?;

    let publisher = wait_until("the user to exist", async || connect(&cluster, 4, CLERK).await).await?;
    let mut publisher = Publisher::new(publisher).await?;
    publisher.send("shop", 0..500).await?;
    publisher.wait_for_confirms().await?;
    expect_orders(&mut consumer, 0..500).await?;

    let denied = consumer.call(CHANNEL, queue("other")).await;
    assert!(
        matches!(denied, Err(ClientError::ChannelClosed { reason, .. }) if reason.code == ACCESS_REFUSED)
    );

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp_connection_is_relayed_right_after_a_replica_has_crashed() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let mut cluster = Cluster::start(5).await?;
    connect(&cluster, 4, ConnectOptions::default()).await?.close().await?;

    cluster.nodes[0].kill().await?;

    // One of these is the turn of the crashed node.
    for _ in 0..3 {
        let mut connection = connect(&cluster, 4, ConnectOptions::default()).await?;
        connection.call(CHANNEL, queue("orders")).await?;
        connection.close().await?;
    }

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_a_killed_node_move_long_before_its_session_ends() -> Result<()> {
    let mut cluster = start_with_auth(3, |_| Ok(vec!["--session-timeout-ms=10m".to_owned()])).await?;
    cluster.create_subscribed_topic("shop").await?;
    cluster.client(0)?.publisher(PublisherOptions::default()).publish("shop", Message::new("job")).await?;
    let admin = ConnectOptions { user: "admin", password: ADMIN_PASSWORD, ..CLERK };

    let mut first = connect(&cluster, 0, admin).await?;
    first.consume(CHANNEL, "shop").await?;
    next_delivery(&mut first).await?;
    cluster.nodes[0].kill().await?;

    let mut second = connect(&cluster, 1, admin).await?;
    second.consume(CHANNEL, "shop").await?;
    ensure!(next_delivery(&mut second).await?.redelivered);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_of_16_mib_passes_between_amqp_and_grpc() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("files").await?;
    let follower = cluster.followers().await?[0];
    let body: Bytes = (0..=250).cycle().take(16 << 20).collect();

    let grpc = cluster.client_of(follower)?;
    grpc.publisher(PublisherOptions::default()).publish("files", Message::new(body.clone())).await?;

    let mut amqp = connect(&cluster, follower, ConnectOptions::default()).await?;
    let delivery = amqp.get(CHANNEL, "files").await?.context("the queue is empty")?;
    assert!(delivery.message.body == body);

    amqp.ack(&delivery);
    amqp.publish(CHANNEL, BasicPublish { exchange: b"files", ..Default::default() }, PROPERTIES, &body);
    amqp.close().await?;

    let mut consumer = grpc.consume("files", ConsumerOptions::default()).await?;
    let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
    assert!(delivery.offset == 1 && delivery.message.payload == body);
    consumer.close().await;

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn amqp_user_needs_its_password_and_the_permissions_that_rabbitmq_requires() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    for name in ["in", "out", "secret"] {
        cluster.create_subscribed_topic(name).await?;
    }

    let admin = cluster.client(0)?;
    cluster.create_clerk(&[]).await?;
    let grants = vec![
        grant("configure", r"^(amq\.gen.*|app-(?!locked).*)$"),
        grant("publish", "^(app-.*|out)$"),
        grant("consume", "^(app-.*|in)$"),
    ];
    admin.put_role("clerk", grants.clone()).await?;

    let mut clerk = wait_until("the grants to apply", async || {
        let mut clerk = connect(&cluster, 0, CLERK).await?;
        clerk.call(CHANNEL, queue("app-jobs")).await?;
        Ok(clerk)
    })
    .await?;

    for options in [ConnectOptions { password: "a-wrong-password", ..CLERK }, ConnectOptions::default()] {
        let error = connect(&cluster, 0, options).await.err().context("the login succeeded")?;
        expect_access_refused(&error.downcast()?)?;
    }

    check_permissions_of_methods(&mut clerk).await?;

    let mut publisher = Publisher::new(connect(&cluster, 0, CLERK).await?).await?;
    publisher.send("out", 0..1).await?;
    publisher.wait_for_confirms().await?;
    publisher.send("in", 0..1).await?;
    expect_access_refused(&publisher.wait_for_confirms().await.err().context("confirmed")?.downcast()?)?;
    assert_eq!(cluster.counters("in").await?.routed, 0);

    // A running consumer ends when its grant is revoked.
    clerk.consume(CHANNEL, "in").await?;
    admin.put_role("clerk", grants[..2].to_vec()).await?;
    let ended = timeout(WAIT_TIMEOUT, clerk.next_event()).await?;
    expect_access_refused(&ended.err().context("the consumer received an event")?)?;

    // The connection ends when its user has no role left.
    admin.set_roles("clerk", &[]).await?;
    let ended = timeout(WAIT_TIMEOUT, clerk.next_event()).await?;
    assert!(matches!(ended, Err(ClientError::ConnectionClosed(CloseReason { code: 320, .. }))), "{ended:?}");

    cluster.finish().await
}

/// Calls each kind of method with and without the permissions that it needs.
async fn check_permissions_of_methods(clerk: &mut Connection) -> Result<()> {
    let mut to_secret = TableBuilder::default();
    to_secret.push("alternate-exchange", Value::String(b"secret"));
    let mut to_out = TableBuilder::default();
    to_out.push("alternate-exchange", Value::String(b"out"));

    let allowed: [Method<'_>; 8] = [
        QueueDeclare { exclusive: true, ..Default::default() }.into(),
        QueueDeclare { passive: true, ..queue("out") }.into(),
        exchange("app-events").into(),
        ExchangeDeclare { arguments: to_out.table(), ..exchange("app-routed") }.into(),
        bind("app-jobs", "in").into(),
        bind("out", "app-events").into(),
        QueuePurge { queue: b"in", ..Default::default() }.into(),
        QueueDelete { queue: b"app-jobs", ..Default::default() }.into(),
    ];
    for method in allowed {
        clerk.call(CHANNEL, method).await.with_context(|| format!("{method:?}"))?;
    }

    let refused: [Method<'_>; 10] = [
        queue("app-locked").into(),
        QueueDeclare { passive: true, ..queue("secret") }.into(),
        exchange("events").into(),
        ExchangeDeclare { arguments: to_secret.table(), ..exchange("app-leaking") }.into(),
        bind("out", "secret").into(),
        bind("in", "app-events").into(),
        BasicConsume { queue: b"out", ..Default::default() }.into(),
        BasicGet { queue: b"out", ..Default::default() }.into(),
        QueuePurge { queue: b"out", ..Default::default() }.into(),
        QueueDelete { queue: b"in", ..Default::default() }.into(),
    ];
    for method in refused {
        let error =
            clerk.call(CHANNEL, method).await.err().with_context(|| format!("allowed: {method:?}"))?;
        expect_access_refused(&error).with_context(|| format!("{method:?}"))?;

        // Only the channel is closed.
        clerk.open_channel(CHANNEL).await?;
    }

    Ok(())
}

fn expect_access_refused(error: &ClientError) -> Result<()> {
    ensure!(error.reason().is_some_and(|reason| reason.code == ACCESS_REFUSED), "expected 403, got: {error}");
    Ok(())
}

fn bind<'a>(queue: &'a str, exchange: &'a str) -> QueueBind<'a> {
    QueueBind {
        queue: queue.as_bytes(),
        exchange: exchange.as_bytes(),
        routing_key: b"key",
        ..Default::default()
    }
}

fn grant(permission: &str, regex: &str) -> v1::Grant {
    v1::Grant {
        permissions: vec![permission.to_owned()],
        vhost: "/".to_owned(),
        name_regex: Some(regex.to_owned()),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by `cargo xtask check e2e`"]
async fn single_node_keeps_its_consumers_after_a_pause() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut consumer = connect(&cluster, 0, ConnectOptions::default()).await?;
    consumer.call(CHANNEL, queue("jobs")).await?;
    consumer.consume(CHANNEL, "jobs").await?;

    cluster.nodes[0].pause().await?;
    sleep(Duration::from_secs(12)).await;
    cluster.nodes[0].resume()?;
    sleep(Duration::from_secs(2)).await;

    consumer.call(CHANNEL, queue("jobs")).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relayed_connections_are_spread_over_the_replicas() -> Result<()> {
    // The default virtual host is on the first three nodes.
    let cluster = Cluster::start(5).await?;

    // On a slow machine, a replica whose heartbeat is late loses its turn.
    wait_until("each replica to serve a third of the connections", async || {
        let mut connections = Vec::new();
        for number in 0..24 {
            connections.push(connect(&cluster, 3 + number % 2, ConnectOptions::default()).await?);
        }

        let nodes = cluster.status().await?.nodes;
        let counts = Vec::from_iter(nodes.iter().take(3).map(|node| node.client_connections));
        ensure!(counts.iter().all(|count| *count >= 8), "the replicas have {counts:?} connections");
        Ok(())
    })
    .await?;

    let output = cluster.command(&["rebalance"]).await?;
    ensure!(output.stdout.contains("node 5 holds no virtual host"), "{}", output.stdout);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_bind_needs_no_entry_unless_another_node_has_removed_the_binding() -> Result<()> {
    const REPEATS: u64 = 50;
    let cluster = Cluster::start(3).await?;
    let follower = cluster.followers().await?[0];
    let mut binder = connect(&cluster, follower, ConnectOptions::default()).await?;
    let mut other = connect(&cluster, cluster.leader().await?, ConnectOptions::default()).await?;
    binder.call(CHANNEL, queue("jobs")).await?;
    binder.call(CHANNEL, bind("jobs", "amq.direct")).await?;

    let before = group(&cluster.status().await?, DEFAULT_GROUP)?.commit_index;
    for _ in 0..REPEATS {
        binder.call(CHANNEL, bind("jobs", "amq.direct")).await?;
    }
    let entries = group(&cluster.status().await?, DEFAULT_GROUP)?.commit_index - before;
    assert!(entries < REPEATS / 2, "{entries} entries");

    // The follower still has the binding when it continues.
    cluster.nodes[follower].pause().await?;
    let unbind =
        QueueUnbind { queue: b"jobs", exchange: b"amq.direct", routing_key: b"key", ..Default::default() };
    other.call(CHANNEL, unbind).await?;
    let resumed = async { cluster.nodes[follower].resume() };
    let (bound, resumed) = futures::join!(binder.call(CHANNEL, bind("jobs", "amq.direct")), resumed);
    bound?;
    resumed?;

    let publish = BasicPublish { exchange: b"amq.direct", routing_key: b"key", ..Default::default() };
    other.publish(CHANNEL, publish, PROPERTIES, &Bytes::from("job"));
    assert!(other.get(CHANNEL, "jobs").await?.is_some());

    cluster.finish().await
}
