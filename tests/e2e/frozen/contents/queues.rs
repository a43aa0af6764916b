//! Messages in each state, and the producers and message IDs that topics and queues remember.

use crate::frozen::question::wait_for_length;
use crate::harness::WAIT_TIMEOUT;
use anyhow::{Context, Result};
use quorate_client::{Client, Consumer, ConsumerOptions, Delivery, Message, ProducerOptions};
use std::time::Duration;
use tokio::time::timeout;

pub const ORDERS: u8 = 6;
pub const PRODUCER: &str = "ingest";

/// The longest expiry of a producer. A delay can hardly be longer.
const YEAR: Duration = Duration::from_hours(365 * 24);

pub async fn fill(shop: &Client) -> Result<()> {
    let publisher = shop.publisher(Default::default());

    for number in 0..ORDERS {
        let id = format!("order-{number}");
        let order = Message::new(id.clone()).routing_key("order.new").message_id(id).priority(number % 3);
        publisher.publish("orders", order).await?;
    }

    // The last message replaces one of three that share a block.
    let price = |item: &str, cents: &str| Message::new(cents.to_owned()).key(item.to_owned());
    publisher
        .publish_batch("prices", [price("tea", "300"), price("milk", "120"), price("rice", "250")])
        .await?;
    publisher.publish("prices", price("milk", "130")).await?;

    // A queue remembers only the IDs of messages that name it.
    let payment = Message::new("paid").routing_key("payments").message_id("payment-1");
    publisher.publish("amq.default", payment).await?;

    publisher.publish("reminders", Message::new("kept").key("anna").delay(YEAR)).await?;
    let cancelled = publisher.publish("reminders", Message::new("cancelled").delay(YEAR)).await?;
    shop.cancel_scheduled("reminders", cancelled.offset).await?;

    shop.pause_queue("latest").await?;

    run_producers(shop).await
}

async fn run_producers(shop: &Client) -> Result<()> {
    let options = ProducerOptions { expiry: YEAR, ..Default::default() };

    // Each instance fences the previous one.
    for sequence in 1..=3_u64 {
        let producer = shop.producer(PRODUCER, options.clone()).await?;
        producer.publish_at(sequence, "ledger", [Message::new(sequence.to_string())]).await?;
    }

    shop.producer("retired", options).await?;
    Ok(shop.delete_producer("retired").await?)
}

/// Acks the first message and rejects the second in three queues. Returns a consumer with its lease on the third order.
pub async fn settle(shop: &Client) -> Result<(Consumer, Delivery)> {
    settle_first_two(shop, "review").await?;
    settle_first_two(shop, "billing").await?;
    wait_for_length(shop, "failed", 1).await?;
    settle_first_two(shop, "packing").await?;

    let mut worker = shop.consume("packing", ConsumerOptions { credit: 1, ..Default::default() }).await?;
    let held = next(&mut worker).await?;
    Ok((worker, held))
}

async fn settle_first_two(shop: &Client, queue: &str) -> Result<()> {
    let mut consumer = shop.consume(queue, ConsumerOptions { messages_max: 2, ..Default::default() }).await?;

    next(&mut consumer).await?.ack().await?;
    next(&mut consumer).await?.with_failure("out of stock").reject().await?;
    consumer.close().await;
    Ok(())
}

async fn next(consumer: &mut Consumer) -> Result<Delivery> {
    Ok(timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer has ended")??)
}
