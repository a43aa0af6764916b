//! Tests what descriptions, peeks, traces and reads show, and what they hide.

use crate::access::{IntoRefusal, no_extra_arguments, start_with_auth};
use crate::harness::{Cluster, WAIT_TIMEOUT, run, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::v1::TraceRequest;
use quorate_client::v1::reader_client::ReaderClient;
use quorate_client::{Client, ClientOptions, ConsumerOptions, Message, PublisherOptions, Settings, v1};
use quorate_types::HIDDEN_NAME;
use std::time::Duration;
use tokio::time::timeout;

fn first_of(topic: &str) -> TraceRequest {
    TraceRequest { topic: topic.to_owned(), linearizable: true, ..Default::default() }
}

fn retained() -> Settings {
    Settings::new().retention_age(Duration::from_secs(3_600))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_show_failure_texts_and_client_names() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    cluster.create_subscribed_topic("jobs").await?;

    let options = ClientOptions { name: "packer-7".to_owned(), ..cluster.options.clone() };
    let client = Client::new(&cluster.addresses(), options)?;
    let publisher = client.publisher(PublisherOptions::default());
    let mut consumer = client.consume("jobs", ConsumerOptions::default()).await?;

    let mut deliveries = Vec::new();
    for _ in 0..3 {
        publisher.publish("jobs", Message::new("x")).await?;
        deliveries.push(timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??);
    }
    let first = deliveries.remove(0).with_failure("out of\nstock").reject();
    let second = deliveries.remove(0).with_failure("no address").reject();
    tokio::try_join!(first, second)?;

    for (command, expected) in [
        ("queue peek jobs --state dead --linearizable", "\"out of stock\""),
        ("topic trace jobs 1", "\"no address\""),
        ("topic trace jobs 2", "by packer-7"),
        ("queue peek jobs", "(packer-7)"),
        ("queue describe jobs", "client packer-7"),
        ("connection list", "packer-7"),
    ] {
        let line = format!("{command} --nodes {}", cluster.nodes[0].address());
        let output = run(&line.split(' ').collect::<Vec<_>>()).await?.stdout;
        ensure!(output.contains(expected), "{command}: {output}");
    }

    drop(consumer);
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_without_a_permission_are_hidden() -> Result<()> {
    let cluster = start_with_auth(1, no_extra_arguments).await?;
    let admin = cluster.client(0)?;
    let clerk = cluster.create_clerk(&[(&["publish", "consume", "configure"], "own.#")]).await?;

    admin.create_topic("secret.topic", retained()).await?;
    admin.create_topic("own.failed", retained()).await?;
    admin.create_topic("own.topic", retained().alternate_exchange("secret.topic")).await?;

    let moving_to = |topic: &str| Settings::new().dead_letter_exchange(topic);
    let limited = Settings::new().dead_letter_messages_max(1).max_length(1);
    admin.create_queue("own.work", moving_to("secret.topic"), &[("secret.topic", "#")]).await?;
    admin.create_queue("secret.moving", moving_to("own.failed"), &[("own.topic", "#")]).await?;
    admin.create_queue("secret.full", limited, &[("own.topic", "#")]).await?;

    let publisher = clerk.publisher(PublisherOptions::default());
    publisher.publish("own.topic", Message::new("x").message_id("order-17")).await?;
    for queue in ["secret.moving", "secret.full"] {
        let mut consumer = admin.consume(queue, ConsumerOptions::default()).await?;
        timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??.reject().await?;
    }
    wait_until("the dead letter to move", async || Ok(admin.trace(first_of("own.failed"), drop).await?))
        .await?;
    publisher.publish("own.topic", Message::new("fills the queue")).await?;

    for response in responses(&admin).await? {
        ensure!(response.contains("secret") && !response.contains(HIDDEN_NAME), "{response}");
    }
    for response in responses(&clerk).await? {
        ensure!(!response.contains("secret"), "{response}");
    }

    cluster.finish().await
}

/// The responses about the clerk's own objects that refer to others.
async fn responses(client: &Client) -> Result<Vec<String>> {
    let publisher = client.publisher(PublisherOptions::default());

    Ok(vec![
        format!("{:?}", client.describe_topic("own.topic").await?),
        format!("{:?}", client.describe_queue("own.work").await?),
        format!("{:?}", client.topics().await?),
        format!("{:?}", client.queues().await?),
        format!("{:?}", client.trace(first_of("own.topic"), drop).await?),
        format!("{:?}", client.trace(TraceRequest { id: "order-17".into(), ..first_of("") }, drop).await?),
        format!("{:?}", client.status().await?),
        client.delete_topic("own.failed").await.into_refusal()?.message,
        publisher.publish("own.topic", Message::new("x")).await.into_refusal()?.message,
    ])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_does_not_slow_down_the_search_for_a_key() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let client = cluster.client(0)?;
    client.create_topic("events", retained()).await?;

    let publisher = client.publisher(PublisherOptions::default());
    for _ in 0..100 {
        drop(publisher.send("events", Message::new("x").key("other")).await?);
    }
    for _ in 0..2 {
        publisher.publish("events", Message::new("x").key("wanted")).await?;
    }

    let mut reader = ReaderClient::connect(format!("http://{}", cluster.nodes[0].address())).await?;
    let request = v1::ReadRequest {
        topic: "events".into(),
        key: Some("wanted".into()),
        limit: 1,
        ..Default::default()
    };
    let first = reader.read(request).await?.into_inner().message().await?.context("no response")?;
    ensure!(first.runs.len() == 1 && first.next_offset == 101, "{first:?}");

    cluster.finish().await
}
