//! A client that pauses queues of its own. It checks that a paused queue delivers no new messages, also
//! after a restart or a change of leader.

use super::Shared;
use super::rounds::{RoundResult, Rounds, next_delivery};
use crate::rng::Rng;
use quorate_client::{Client, ConsumerOptions, Message, PublisherOptions, Settings};
use quorate_types::simulation;
use std::collections::BTreeSet;
use std::rc::Rc;
use tokio::time::timeout;

pub(super) async fn run(shared: Rc<Shared>) {
    Rounds { feature: "pause", runs_percent: 40, wait_ms: (200, 2_000) }.run(&shared, pause_and_resume).await;
}

async fn pause_and_resume(client: &Client, name: &str, rng: &mut Rng) -> RoundResult {
    client.create_topic(name, Settings::new()).await.ok()?;
    client.create_queue(name, Settings::new(), &[(name, "#")]).await.ok()?;
    let mut consumer = client.consume(name, ConsumerOptions::default()).await.ok()?;
    client.pause_queue(name).await.ok()?;

    let count = rng.between(1, 20);
    let batch = (0..count).map(|_| Message::new("x"));
    client.publisher(PublisherOptions::default()).publish_batch(name, batch).await.ok()?;
    if let Ok(delivery) = timeout(rng.ms(200, 3_000), consumer.next()).await {
        let offset = delivery?.ok()?.offset;
        return Some(Err(format!("offset {offset} was delivered while the queue was paused")));
    }

    client.resume_queue(name).await.ok()?;
    let mut delivered = BTreeSet::new();
    while (delivered.len() as u64) < count {
        let delivery = next_delivery(&mut consumer).await?;
        delivered.insert(delivery.offset);
        drop(delivery.ack());
    }
    simulation::reached("paused queue resumed and drained");
    Some(Ok(()))
}
