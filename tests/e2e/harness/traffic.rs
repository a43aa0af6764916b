//! Publishes and consumes test messages, and compares what was confirmed with what was delivered.

use super::wait::WAIT_TIMEOUT;
use anyhow::{Context, Result, ensure};
use quorate_client::{Client, ConsumerOptions, Delivery, Message, PublisherOptions, Receipt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::time::timeout;

/// The confirmed messages of one publisher: payload → receipt.
pub type Published = BTreeMap<String, Receipt>;

/// Generates payloads that consist of the publisher's name and an increasing number. Every 50th is padded, to exercise
/// the path for payloads that are too large to be copied into a shared buffer.
pub fn numbered_payloads(publisher: &str, count: usize) -> Vec<String> {
    let padding = |n| if n % 50 == 49 { 20_000 } else { 0 };
    (0..count).map(|n| format!("{publisher} {n:06}{}", " ".repeat(padding(n)))).collect()
}

/// The most unconfirmed messages per publisher. Small, so that a test can inject a fault while publishing is in
/// progress.
const WINDOW: u32 = 64;

/// Publishes the payloads pipelined and waits for all confirms. Increments `confirmed` as each one arrives.
pub async fn publish(
    client: &Client,
    topic: &str,
    payloads: Vec<String>,
    confirmed: &Arc<AtomicU64>,
) -> Result<Published> {
    // Publish through the client's first node, even if it is not the leader.
    let options =
        PublisherOptions { window_messages: WINDOW, prefer_leader: false, ..PublisherOptions::default() };
    let publisher = client.publisher(options);
    let mut confirmations = Vec::new();
    for payload in payloads {
        let message =
            Message::new(payload.clone()).routing_key(payload.split(' ').next().unwrap_or_default());
        let sent = publisher.send(topic, message).await.with_context(|| format!("sending {payload}"))?;
        let confirmed = Arc::clone(confirmed);
        confirmations.push(tokio::spawn(async move {
            let receipt = sent.await.with_context(|| format!("confirming {payload}"))?;
            confirmed.fetch_add(1, Ordering::Relaxed);
            anyhow::Ok((payload, receipt))
        }));
    }
    let mut published = Published::new();
    for confirmation in confirmations {
        let (payload, receipt) = confirmation.await??;
        published.insert(payload, receipt);
    }
    Ok(published)
}

/// The consumed messages, in order of first delivery.
#[derive(Debug, Default)]
pub struct Consumed {
    pub payloads: Vec<String>,
    /// Number of deliveries of messages that had already been delivered.
    pub redeliveries: u64,
    seen: BTreeMap<(String, u64), u64>,
}

impl Consumed {
    pub fn add(&mut self, delivery: &Delivery) -> Result<()> {
        let times = self.seen.entry((delivery.topic.to_string(), delivery.offset)).or_default();
        *times += 1;
        if *times > 1 {
            self.redeliveries += 1;
            return Ok(());
        }
        self.payloads.push(String::from_utf8(delivery.message.payload.to_vec())?);
        Ok(())
    }

    /// Checks that exactly the confirmed messages were consumed, once each and in each publisher's order.
    pub fn check(&self, published: &[Published]) -> Result<()> {
        let mut remaining: BTreeMap<&str, std::collections::btree_map::Keys<'_, String, Receipt>> =
            BTreeMap::new();
        for receipts in published {
            let name = receipts
                .keys()
                .next()
                .and_then(|p| p.split(' ').next())
                .context("a publisher has no confirmed messages")?;
            remaining.insert(name, receipts.keys());
        }
        for payload in &self.payloads {
            let name = payload.split(' ').next().unwrap_or_default();
            let expected = remaining.get_mut(name).and_then(Iterator::next);
            ensure!(
                expected == Some(payload),
                "expected {expected:?}, got {payload}: a message was lost, duplicated or reordered"
            );
        }
        for (name, mut missing) in remaining {
            ensure!(missing.next().is_none(), "confirmed messages of {name} were never delivered: LOST");
        }
        Ok(())
    }
}

/// Consumes and acks `count` distinct messages, and waits until all acks are confirmed.
pub async fn consume(client: &Client, queue: &str, count: usize) -> Result<Consumed> {
    let mut consumed = Consumed::default();
    let mut consumer = client.consume(queue, ConsumerOptions::default()).await?;
    let mut acks = Vec::new();
    while consumed.payloads.len() < count {
        let next = timeout(WAIT_TIMEOUT, consumer.next()).await;
        let next = next.with_context(|| {
            format!("only {} of {count} messages were delivered", consumed.payloads.len())
        })?;
        let delivery = next.context("the consumer ended")??;
        consumed.add(&delivery)?;
        acks.push(delivery.ack());
    }
    for settle in acks {
        timeout(WAIT_TIMEOUT, settle).await.context("an ack timed out")??;
    }
    consumer.close().await;
    Ok(consumed)
}
