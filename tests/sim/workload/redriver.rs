//! A client that lets a few messages of a batch fail, waits until the leader has compacted their entry, and redrives them.

use super::{Phase, Shared, now};
use crate::oracle::Violation;
use crate::rng::Rng;
use quorate_client::{
    Client, ConfigureMode, ConsumerOptions, Message, PublisherOptions, SubscriptionSettings, v1,
};
use quorate_types::simulation;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Percentage of the runs that have this client.
const RUNS_PERCENT: u64 = 50;
/// A round ends when no message arrives for this long. Other clients check that the cluster makes progress.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Messages in a batch: enough that their entry is worth compacting in every run.
const MESSAGES: u64 = 30;

pub(super) async fn run(shared: Rc<Shared>) {
    let mut rng = Rng::new(shared.seed, "redriver");
    if !rng.percent(RUNS_PERCENT) {
        return;
    }
    let Some(client) = shared.client(&mut rng, None) else { return };
    loop {
        shared.pause(rng.ms(200, 1_000)).await;
        if shared.phase.get() != Phase::Faults {
            return;
        }
        // The time keeps names unique after this host was restarted.
        let name = format!("f{}", now().as_millis());
        if let Some(Err(detail)) = fail_and_redrive(&client, &name, &mut rng).await {
            shared.oracle.borrow_mut().report(Violation::new("redrive", format!("{name}: {detail}")));
        }
        drop(client.delete_subscription(&name).await);
        drop(client.delete_topic(&name).await);
    }
}

fn payload(offset: u64) -> String {
    format!("{offset:0200}")
}

/// Runs one round. Returns `None` if a fault interrupted it.
async fn fail_and_redrive(client: &Client, name: &str, rng: &mut Rng) -> Option<Result<(), String>> {
    client.create_topic(name, v1::TopicConfig::default()).await.ok()?;
    client.create_subscription(name, v1::SubscriptionConfig::default(), &[(name, "#")]).await.ok()?;
    let batch = (0..MESSAGES).map(|offset| Message::new(payload(offset)));
    client.publisher(PublisherOptions::default()).publish_batch(name, batch).await.ok()?;
    let mut consumer = client.consume(name, ConsumerOptions::default()).await.ok()?;
    let mut settings = SubscriptionSettings::default();
    client
        .configure_subscription(name, settings.max_attempts(Some(1)), ConfigureMode::KeepMessages)
        .await
        .ok()?;

    let failing: BTreeSet<u64> = (0..3).map(|_| rng.below(MESSAGES)).collect();
    let mut next =
        async || timeout(DELIVERY_TIMEOUT, consumer.next()).await.ok()??.ok().filter(|d| d.attempt == 1);
    let mut settling = Vec::new();
    for _ in 0..MESSAGES {
        let delivery = next().await?;
        settling.push(if failing.contains(&delivery.offset) { delivery.nack() } else { delivery.ack() });
    }
    futures::future::try_join_all(settling).await.ok()?;
    sleep(rng.ms(300, 2_000)).await;

    let redriven = client.redrive(name, &[]).await.ok()?.messages;
    if redriven != failing.len() as u64 {
        return Some(Err(format!("offsets {failing:?} failed, but {redriven} messages were redriven")));
    }
    for _ in &failing {
        let delivery = next().await?;
        if !failing.contains(&delivery.offset) || delivery.message.payload != payload(delivery.offset) {
            let (offset, payload) = (delivery.offset, &delivery.message.payload);
            return Some(Err(format!(
                "offsets {failing:?} failed, but offset {offset} was redriven as {payload:?}"
            )));
        }
    }
    simulation::reached("dead letters redriven and checked");
    Some(Ok(()))
}
