//! A client that seeks queues of its own. It checks that a seek ends all leases, and that the messages from the
//! target onwards are redelivered.

use super::Shared;
use super::rounds::{RoundResult, Rounds, next_delivery};
use crate::rng::Rng;
use quorate_client::{
    Client, Consumer, ConsumerOptions, Delivery, Message, PublisherOptions, Settings, Start,
};
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) async fn run(shared: Rc<Shared>) {
    Rounds { feature: "replay", runs_percent: 40, wait_ms: (500, 3_000) }.run(&shared, seek).await;
}

/// Publishes to a new topic, then seeks the queue while a consumer holds some messages.
async fn seek(client: &Client, name: &str, rng: &mut Rng) -> RoundResult {
    let count = 5 + rng.below(60);
    let filter = rng.pick(&["#", "a.*"])?;
    let config = Settings::new().retention_bytes(1 << 40);
    client.create_topic(name, config).await.ok()?;
    client.create_queue(name, Settings::new(), &[(name, filter)]).await.ok()?;
    let publisher = client.publisher(PublisherOptions::default());
    let messages =
        Vec::from_iter((0..count).map(|number| Message::new("x").routing_key(format!("a.{number}"))));
    // A round with a confirm for each message would rarely end before the faults do.
    for batch in messages.chunks(messages.len().div_ceil(4)) {
        publisher.publish_batch(name, batch.to_vec()).await.ok()?;
    }
    let options = ConsumerOptions { credit: 10, ..ConsumerOptions::default() };
    let mut consumer = client.consume(name, options).await.ok()?;
    let mut held: Vec<Delivery> = Vec::new();
    while (held.len() as u64) < count.min(8) {
        held.push(next_delivery(&mut consumer).await?);
    }
    let first = held.first().map(|delivery| delivery.position - delivery.offset)?;
    let acked = rng.index(4);
    for delivery in held.drain(..acked) {
        delivery.ack().await.ok()?;
    }
    let begin = rng.below(count);
    client.seek_queue(name, Start::Offset(begin)).await.ok()?;
    for delivery in held {
        let (position, attempt) = (delivery.position, delivery.attempt);
        if delivery.ack().await.is_ok() {
            let detail = format!(
                "an ack of position {position}, attempt {attempt}, succeeded after a seek ended the lease"
            );
            return Some(Err(detail));
        }
    }
    let result = check_redelivery(&mut consumer, first, (count, begin)).await;
    consumer.close().await;
    result
}

/// Checks that offsets `begin..count` are redelivered. The `count` positions from `first` were assigned before the
/// seek.
async fn check_redelivery(consumer: &mut Consumer, first: u64, (count, begin): (u64, u64)) -> RoundResult {
    let mut redelivered = BTreeSet::new();
    while (redelivered.len() as u64) < count - begin {
        let delivery = next_delivery(consumer).await?;
        let (position, offset) = (delivery.position - first, delivery.offset);
        if position >= count {
            if offset < begin || position != count + (offset - begin) {
                let detail = format!("after a seek to {begin} of {count}, offset {offset} is at {position}");
                return Some(Err(detail));
            }
            redelivered.insert(offset);
            drop(delivery.ack());
        }
    }
    Some(Ok(()))
}
