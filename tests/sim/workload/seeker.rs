//! A client that seeks subscriptions of its own. It checks that a seek ends all leases, and that the messages from the
//! target onwards are redelivered.

use super::{Phase, Shared};
use crate::oracle::Violation;
use crate::rng::Rng;
use quorate_client::{Client, Consumer, ConsumerOptions, Delivery, Message, PublisherOptions, SeekTo, v1};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::timeout;

const NAME: &str = "seeks";
/// Percentage of the runs that have this client.
const RUNS_PERCENT: u64 = 40;
/// A round ends when no message arrives for this long. Other clients check that the cluster makes progress.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(shared: Rc<Shared>) {
    // A separate random stream, so that this client does not shift the choices of the others.
    let mut rng = Rng::new(shared.seed, "seeker");
    if !rng.percent(RUNS_PERCENT) {
        return;
    }
    let Some(client) = shared.client(&mut rng, None) else { return };
    for round in 0_u64.. {
        let pause = rng.ms(500, 3_000);
        shared.pause(pause).await;
        if shared.phase.get() != Phase::Faults {
            return;
        }
        // The time keeps names unique after this host was restarted.
        let name = format!("q{}-{round}", crate::determinism::elapsed().as_millis());
        if let Some(Err(violation)) = seek(&client, &name, &mut rng).await {
            shared.oracle.borrow_mut().report(violation);
        }
        drop(client.delete_subscription(&name).await);
        drop(client.delete_topic(&name).await);
    }
}

/// Runs one round: publishes to a new topic, then seeks the subscription while a consumer holds some messages. Returns
/// `None` if a fault interrupted the round.
async fn seek(client: &Client, name: &str, rng: &mut Rng) -> Option<Result<(), Violation>> {
    let count = 5 + rng.below(60);
    let filter = rng.pick(&["#", "a.*"])?;
    let config = v1::TopicConfig { retention_bytes: Some(1 << 40), ..Default::default() };
    client.create_topic(name, config).await.ok()?;
    client.create_subscription(name, v1::SubscriptionConfig::default(), &[(name, filter)]).await.ok()?;
    let publisher = client.publisher(PublisherOptions::default());
    for number in 0..count {
        publisher.publish(name, Message::new("x").subject(format!("a.{number}"))).await.ok()?;
    }
    let options = ConsumerOptions { credit: 10, ..ConsumerOptions::default() };
    let mut consumer = client.consume(name, options).await.ok()?;
    let mut held: Vec<Delivery> = Vec::new();
    while (held.len() as u64) < count.min(8) {
        held.push(timeout(DELIVERY_TIMEOUT, consumer.next()).await.ok()??.ok()?);
    }
    let first = held.first().map(|delivery| delivery.position - delivery.offset)?;
    let acked = rng.index(4);
    for delivery in held.drain(..acked) {
        delivery.ack().await.ok()?;
    }
    let (to, begin) = match rng.percent(50) {
        true => {
            client.mark_subscription(name, "m").await.ok()?;
            (SeekTo::Mark("m".to_owned()), acked as u64)
        }
        false => {
            let offset = rng.below(count);
            (SeekTo::Offset(offset), offset)
        }
    };
    client.seek_subscription(name, to).await.ok()?;
    for delivery in held {
        let (position, attempt) = (delivery.position, delivery.attempt);
        if delivery.ack().await.is_ok() {
            let detail = format!(
                "{name}: an ack of position {position}, attempt {attempt}, succeeded after a seek ended the lease"
            );
            return Some(Err(Violation::new(NAME, detail)));
        }
    }
    let result = check_redelivery(&mut consumer, first, (count, begin), name).await;
    consumer.close().await;
    result
}

/// Checks that offsets `begin..count` are redelivered. The `count` positions from `first` were assigned before the
/// seek.
async fn check_redelivery(
    consumer: &mut Consumer,
    first: u64,
    (count, begin): (u64, u64),
    name: &str,
) -> Option<Result<(), Violation>> {
    let mut redelivered = BTreeSet::new();
    while (redelivered.len() as u64) < count - begin {
        let delivery = timeout(DELIVERY_TIMEOUT, consumer.next()).await.ok()??.ok()?;
        let (position, offset) = (delivery.position - first, delivery.offset);
        if position >= count {
            if offset < begin || position != count + (offset - begin) {
                let detail =
                    format!("{name}: after a seek to {begin} of {count}, offset {offset} is at {position}");
                return Some(Err(Violation::new(NAME, detail)));
            }
            redelivered.insert(offset);
            drop(delivery.ack());
        }
    }
    Some(Ok(()))
}
