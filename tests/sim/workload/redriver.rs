//! A client that lets a few messages of a batch fail, waits until the leader has compacted their entry, and redrives them.

use super::Shared;
use super::rounds::{RoundResult, Rounds, next_delivery};
use crate::rng::Rng;
use quorate_client::{Client, ConfigureMode, ConsumerOptions, Message, PublisherOptions, Settings};
use quorate_types::simulation;
use std::collections::BTreeSet;
use std::rc::Rc;
use tokio::time::sleep;

/// Messages in a batch: enough that their entry is worth compacting in every run.
const MESSAGES: u64 = 30;

pub(super) async fn run(shared: Rc<Shared>) {
    Rounds { feature: "redrive", runs_percent: 50, wait_ms: (200, 1_000) }
        .run(&shared, fail_and_redrive)
        .await;
}

fn payload(offset: u64) -> String {
    format!("{offset:0200}")
}

async fn fail_and_redrive(client: &Client, name: &str, rng: &mut Rng) -> RoundResult {
    client.create_topic(name, Settings::new()).await.ok()?;
    client.create_queue(name, Settings::new(), &[(name, "#")]).await.ok()?;
    let batch = (0..MESSAGES).map(|offset| Message::new(payload(offset)));
    client.publisher(PublisherOptions::default()).publish_batch(name, batch).await.ok()?;
    let mut consumer = client.consume(name, ConsumerOptions::default()).await.ok()?;
    client
        .configure_queue(name, &Settings::new().delivery_limit(0), ConfigureMode::KeepMessages)
        .await
        .ok()?;

    let failing: BTreeSet<u64> = (0..3).map(|_| rng.below(MESSAGES)).collect();
    let mut next = async || next_delivery(&mut consumer).await.filter(|d| d.attempt == 1);
    let mut settling = Vec::new();
    for _ in 0..MESSAGES {
        let delivery = next().await?;
        settling.push(if failing.contains(&delivery.offset) {
            delivery.with_failure("try later").nack()
        } else {
            delivery.ack()
        });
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
