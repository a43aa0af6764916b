//! Tests that failed messages are moved to a dead-letter topic.

use crate::harness::{Cluster, WAIT_TIMEOUT, wait_until};
use anyhow::{Context, Result, ensure};
use quorate_client::Backoff;
use quorate_client::{
    Client, ConsumerOptions, Delivery, Message, PublisherOptions, ReadFrom, ReadOptions, Settings,
};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Long enough to measure, short enough to keep the test fast.
const BACKOFF: Duration = Duration::from_millis(300);

/// Creates the queue `packing` of `orders`, which moves a message to `failed` after two attempts.
async fn create_packing(client: &Client) -> Result<()> {
    client.create_topic("orders", Settings::new()).await?;
    let retained = Settings::new().retention_age(Duration::from_secs(3_600));
    client.create_topic("failed", retained).await?;

    let config = Settings::new()
        .delivery_limit(1)
        .backoff(Backoff::Fixed { delay: BACKOFF })
        .dead_letter_exchange("failed");
    Ok(client.create_queue("packing", config, &[("orders", "#")]).await?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_are_readable_through_another_node() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let client = cluster.client(0)?;
    create_packing(&client).await?;

    let publisher = client.publisher(PublisherOptions::default());
    for payload in ["fine", "broken", "difficult"] {
        let message = Message::new(payload).routing_key("7.paid").header("own", "1");
        publisher.publish("orders", message).await?;
    }
    ensure!(client.delete_empty_queue("packing").await.is_err(), "waiting messages were deleted");

    let mut consumer = client.consume("packing", ConsumerOptions::default()).await?;
    let mut next = async || -> Result<Delivery> {
        Ok(timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??)
    };
    next().await?.ack().await?;
    next().await?.with_failure("it is broken").reject().await?;
    let difficult = next().await?;
    difficult.extend().await?;
    difficult.nack().await?;
    let start = Instant::now();
    let redelivered = next().await?;
    ensure!(redelivered.attempt == 2, "{redelivered:?}");
    ensure!(start.elapsed() > BACKOFF / 2, "redelivered before the backoff, after {:?}", start.elapsed());
    redelivered.with_failure("it is difficult").nack_after(Duration::from_secs(3_600)).await?;
    wait_until("two dead letters", async || {
        let counters = cluster.counters("packing").await?;
        ensure!((counters.acked, counters.dead_lettered, counters.delayed) == (1, 2, 0), "{counters:?}");
        Ok(())
    })
    .await?;

    // Read through another node. A follower reads the payloads from its own log.
    let options = ReadOptions { from: ReadFrom::Offset(0), limit: None, linearizable: true, key: None };
    let mut reader = cluster.client(2)?.read("failed", options);
    for (payload, offset, reason, attempts) in
        [("broken", "1", "rejected", "1"), ("difficult", "2", "max_attempts", "2")]
    {
        let stored = timeout(WAIT_TIMEOUT, reader.next()).await?.context("a dead letter is missing")??;
        ensure!(stored.message.payload == payload, "{stored:?}");
        ensure!(stored.message.routing_key == "7.paid", "{stored:?}");
        let header = |name: &str| {
            let found = stored.message.headers.iter().find(|(n, _)| n == name);
            found.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
        };

        let failure = format!("it is {payload}");

        let expected = [
            ("quorate-dead-letter-failure", failure.as_str()),
            ("own", "1"),
            ("quorate-dead-letter-topic", "orders"),
            ("quorate-dead-letter-offset", offset),
            ("quorate-dead-letter-queue", "packing"),
            ("quorate-dead-letter-reason", reason),
            ("quorate-dead-letter-attempts", attempts),
        ];
        for (name, value) in expected {
            ensure!(header(name).as_deref() == Some(value), "{name}: {stored:?}");
        }
    }
    ensure!(
        timeout(WAIT_TIMEOUT, reader.next()).await?.is_none(),
        "there are more dead letters than expected"
    );

    let refused = client.delete_topic("failed").await.err().context("a topic in use was deleted")?;
    ensure!(refused.to_string().contains("TOPIC_IN_USE"), "{refused}");
    drop(consumer);
    cluster.finish().await
}
