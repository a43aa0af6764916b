//! Tests `Reader.Tail`: what it shows to whom, and what happens if its client is slow or its node fails.

use crate::access::{IntoRefusal, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, WAIT_TIMEOUT, mqtt, wait_until};
use anyhow::{Context, Result, bail, ensure};
use quorate_client::{Message, PublisherOptions, Reason, Settings, Tail, TailEvent, TailedMessage, v1};
use quorate_mqtt::client::ConnectOptions;
use quorate_mqtt::codec::{Publish, Qos};
use quorate_types::{DEFAULT_EXCHANGE, HIDDEN_NAME};
use tokio::time::timeout;

async fn next_event(tail: &mut Tail) -> Result<TailEvent> {
    Ok(timeout(WAIT_TIMEOUT, tail.next()).await??)
}

async fn next_message(tail: &mut Tail) -> Result<TailedMessage> {
    match next_event(tail).await? {
        TailEvent::Message(message) => Ok(*message),
        skipped @ TailEvent::Skipped(_) => bail!("{skipped:?}"),
    }
}

/// Checks that the messages and the skipped ones account for each of the first `total` offsets. Returns how many were skipped.
async fn count_skipped(tail: &mut Tail, mut offset: u64, total: u64) -> Result<u64> {
    let mut skipped = 0;

    while offset < total {
        match next_event(tail).await? {
            TailEvent::Message(message) => {
                ensure!(message.stored.offset == offset, "{} instead of {offset}", message.stored.offset);
                offset += 1;
            }
            TailEvent::Skipped(count) => {
                skipped += count;
                offset += count;
            }
        }
    }
    ensure!(offset == total, "{offset} of {total} messages");
    Ok(skipped)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_hides_foreign_queues_and_ends_with_its_permission() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["consume"], "own.#"), (&["consume"], DEFAULT_EXCHANGE)]).await?;
    for topic in ["own.orders", "secret.orders"] {
        admin.create_topic(topic, Settings::new()).await?;
    }
    for queue in ["own.billing", "secret.audit", "secret.fraud"] {
        admin.create_queue(queue, Settings::new(), &[("own.orders", "#")]).await?;
    }

    for topic in ["secret.orders", DEFAULT_EXCHANGE] {
        ensure!(clerk.tail(topic, None).await.map(drop).into_refusal()?.reason == Reason::PermissionDenied);
    }

    let mut tail = clerk.tail("own.orders", None).await?;
    admin.publisher(PublisherOptions::default()).publish("own.orders", Message::new("a lamp")).await?;
    let routes = next_message(&mut tail).await?.routes;
    ensure!(routes.iter().map(|route| &route.queue).eq(["own.billing", HIDDEN_NAME]), "{routes:?}");

    admin.set_roles("clerk", &[]).await?;
    let ending = timeout(WAIT_TIMEOUT, tail.next()).await?;
    ensure!(ending.into_refusal()?.reason == Reason::PermissionDenied);

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_permission_restricts_the_filter_of_a_tail() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["consume"], "#")]).await?;
    admin.create_topic("orders", Settings::new()).await?;
    let restriction = v1::TopicPermission {
        vhost: "/".into(),
        topic: "orders".into(),
        write: String::new(),
        read: r"^eu\.".into(),
    };
    admin.set_topic_permission("clerk", restriction).await?;
    wait_until("the node to know the restriction", async || {
        clerk.tail("orders", None).await.map(drop).into_refusal()
    })
    .await?;

    for filter in [None, Some("#"), Some("*.paid"), Some("us.paid")] {
        ensure!(
            clerk.tail("orders", filter).await.map(drop).into_refusal()?.reason == Reason::PermissionDenied
        );
    }

    let mut tail = clerk.tail("orders", Some("eu.#")).await?;
    let publisher = admin.publisher(PublisherOptions::default());
    for key in ["us.paid", "eu.paid"] {
        publisher.publish("orders", Message::new("").routing_key(key)).await?;
    }
    ensure!(next_message(&mut tail).await?.stored.message.routing_key == "eu.paid");

    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_sees_the_first_mqtt_message_of_a_virtual_host() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    let filter = quorate_client::syntax::parse_key_filter("amq.topic", "rooms/+/temperature")
        .map_err(anyhow::Error::msg)?;
    let mut tail = client.tail("amq.topic", Some(&filter)).await?;

    let mut device =
        mqtt::connect(&cluster, 0, ConnectOptions { client_id: "sensor", ..Default::default() }).await?;
    for name in ["rooms/1/humidity", "rooms/1/temperature"] {
        mqtt::publish(&mut device, Publish::new(name, "21", Qos::AtLeastOnce)).await?;
    }

    let tailed = next_message(&mut tail).await?;
    ensure!(
        tailed.stored.message.routing_key == "rooms.1.temperature" && tailed.routes[0].cause == "unrouted"
    );
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_tail_delays_no_publish_and_counts_skipped_messages() -> Result<()> {
    const TOTAL: u64 = 40_000;
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_topic("orders", Settings::new()).await?;
    let mut tail = client.tail("orders", None).await?;

    // Each message with an ID is a publish of its own, so these overflow the node's buffer.
    let publisher = cluster.client(0)?.publisher(PublisherOptions::default());
    for first in (0..TOTAL).step_by(1_000) {
        let messages =
            (first..first + 1_000).map(|number| Message::new(vec![0; 1_000]).message_id(number.to_string()));
        futures::future::try_join_all(messages.map(|message| publisher.publish("orders", message))).await?;
    }

    ensure!(count_skipped(&mut tail, 0, TOTAL).await? > 0, "the tail has kept everything");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_continues_on_another_node_and_counts_the_messages_in_between() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    cluster.create_subscribed_topic("orders").await?;
    let follower = *cluster.followers().await?.first().context("no follower")?;
    let publisher = cluster.client_of(cluster.leader().await?)?.publisher(PublisherOptions::default());

    let mut tail = cluster.client(follower)?.tail("orders", None).await?;
    publisher.publish("orders", Message::new("before")).await?;
    ensure!(next_message(&mut tail).await?.stored.offset == 0);

    cluster.nodes[follower].kill().await?;
    for _ in 0..5 {
        publisher.publish("orders", Message::new("in between")).await?;
    }
    count_skipped(&mut tail, 1, 6).await?;

    publisher.publish("orders", Message::new("after")).await?;
    ensure!(next_message(&mut tail).await?.stored.message.payload == "after");

    cluster.nodes[follower].start()?;
    cluster.wait_ready().await?;
    cluster.finish().await
}
