//! Clients that replace a producer or a consumer while it is still at work. The two must never work at the same time.

use super::Shared;
use super::rounds::{RoundResult, Rounds, next_delivery};
use crate::rng::Rng;
use quorate_client::{Client, ConsumerOptions, Message, ProducerOptions, PublisherOptions, Settings};
use std::rc::Rc;
use tokio::time::timeout;

pub(super) async fn of_producers(shared: Rc<Shared>) {
    Rounds { feature: "fencing", runs_percent: 40, wait_ms: (500, 3_000) }
        .run(&shared, replace_producer)
        .await;
}

pub(super) async fn of_consumers(shared: Rc<Shared>) {
    Rounds { feature: "takeover", runs_percent: 40, wait_ms: (500, 3_000) }
        .run(&shared, replace_consumer)
        .await;
}

async fn replace_producer(client: &Client, name: &str, _: &mut Rng) -> RoundResult {
    client.create_topic(name, Settings::new()).await.ok()?;
    let fenced = client.producer(name, ProducerOptions::default()).await.ok()?;
    fenced.publish(name, [Message::new("before")]).await.ok()?;

    let _successor = client.producer(name, ProducerOptions::default()).await.ok()?;
    if fenced.publish(name, [Message::new("after")]).await.is_ok() {
        return Some(Err("a producer has published after its successor was opened".to_owned()));
    }
    Some(Ok(()))
}

async fn replace_consumer(client: &Client, name: &str, rng: &mut Rng) -> RoundResult {
    let config = Settings::new().single_active_consumer(true);
    client.create_topic(name, Settings::new()).await.ok()?;
    client.create_queue(name, config, &[(name, "#")]).await.ok()?;
    let batch = [Message::new("first"), Message::new("second")];
    client.publisher(PublisherOptions::default()).publish_batch(name, batch).await.ok()?;

    let options = |priority| ConsumerOptions { credit: 1, priority, ..ConsumerOptions::default() };
    let mut former = client.consume(name, options(0)).await.ok()?;
    let held = next_delivery(&mut former).await?;

    // The successor may receive a message only if a fault has ended the lease, and then the ack fails.
    let mut successor = client.consume(name, options(1)).await.ok()?;
    let early = timeout(rng.ms(200, 1_000), next_delivery(&mut successor)).await;
    held.ack().await.ok()?;

    Some(match early {
        Ok(Some(delivery)) => {
            Err(format!("two consumers held the offsets {} and {}", held.offset, delivery.offset))
        }
        _ => Ok(()),
    })
}
