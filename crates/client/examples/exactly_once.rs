//! A worker that bills each order exactly once: it publishes the invoice and acks the order in one atomic commit.
//!
//! Start a cluster (`quorate dev`), then run `cargo run -p quorate-client --example exactly_once [-- host:port …]`, in
//! several terminals if you like. The first run publishes 1,000 orders. You can kill and restart workers and nodes at
//! any time: in the end, `quorate topic describe invoices` shows exactly 1,000 messages.

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_client::{
    Client, ClientOptions, Commit, ConsumerOptions, Delivery, Message, PublishError, PublisherOptions,
    Reason, Settings,
};
use std::time::Duration;

const ORDERS: &str = "orders-to-bill";
const INVOICES: &str = "invoices";
const QUEUE: &str = "billing";
/// Invoices are retained for a day, so that you can count them.
const RETENTION_MS: u64 = 86_400_000;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut nodes: Vec<String> = std::env::args().skip(1).collect();
    if nodes.is_empty() {
        nodes.extend([7411, 7412, 7413].map(|port| format!("127.0.0.1:{port}")));
    }
    let client = Client::connect(&nodes, ClientOptions::default()).await?;
    client.create_topic(ORDERS, Default::default()).await?;
    let config = Settings::new().retention_age(Duration::from_millis(RETENTION_MS));
    client.create_topic(INVOICES, config).await?;
    client.create_queue(QUEUE, Default::default(), &[(ORDERS, "#")]).await?;
    let publisher = client.publisher(PublisherOptions::default());
    if client.describe_topic(ORDERS).await?.topic.is_none_or(|topic| topic.published == 0) {
        let orders = (0..1_000).map(|number| Message::new(format!("order {number}")));
        publisher.publish_batch(ORDERS, orders).await?;
    }

    let mut consumer = client.consume(QUEUE, ConsumerOptions { credit: 100, ..Default::default() }).await?;
    let mut committing = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((delivery, outcome)) = committing.next(), if !committing.is_empty() => handle_outcome(&delivery, outcome)?,
            delivery = consumer.next() => {
                let Some(delivery) = delivery.transpose()? else { return Ok(()) };
                let invoice = Message::new(invoice_of(&delivery));
                let commit = Commit::new().ack(&delivery).publish(INVOICES, invoice);
                let confirmation = publisher.send_commit(commit).await?;
                committing.push(async move { (delivery, confirmation.await) });
            }
        }
    }
}

fn invoice_of(delivery: &Delivery) -> String {
    format!("invoice for {}", String::from_utf8_lossy(&delivery.message.payload))
}

fn handle_outcome<T>(delivery: &Delivery, outcome: Result<T, PublishError>) -> anyhow::Result<()> {
    match outcome {
        Ok(_) => println!("order {} is billed", delivery.offset),
        // The lease expired, so the order is redelivered and billed then, possibly by another worker.
        Err(PublishError::Refused(refusal)) if refusal.reason == Reason::StaleLease => {}
        Err(PublishError::Refused(refusal)) => anyhow::bail!("order {}: {refusal}", delivery.offset),
        Err(error) => {
            // The outcome is unknown. A nack is safe: it requeues the order if the commit failed, and is stale
            // otherwise.
            println!("order {}: {error}", delivery.offset);
            drop(delivery.nack());
        }
    }
    Ok(())
}
