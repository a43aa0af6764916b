//! Creates one example of each kind of stored state before the upgrade, and checks afterwards that all of it survived.

use anyhow::{Context, Result, ensure};
use quorate_client::{
    Client, ConsumerOptions, Message, ProducerOptions, PublisherOptions, ReadFrom, ReadOptions, Receipt,
    Settings, Start,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

pub(crate) const VHOST: &str = "shop";

const ORDERS: u64 = 200;
const ACKED: usize = 50;
const REJECTED: usize = 5;
const KEYS: u64 = 10;
const PRODUCER_MESSAGES: u64 = 5;
const HOUR: Duration = Duration::from_secs(3_600);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The results recorded before the upgrade, for comparison afterwards.
pub(crate) struct Fixture {
    /// The payloads of the settled orders.
    settled: BTreeSet<String>,
    /// The offset of a delayed message.
    scheduled: u64,
    /// The receipts of the producer's publishes, in sequence order.
    receipts: Vec<Receipt>,
}

fn retained() -> Settings {
    Settings::new().retention_age(Duration::from_secs(86_400))
}

fn text(payload: &[u8]) -> String {
    String::from_utf8_lossy(payload).into_owned()
}

impl Fixture {
    /// Creates the state. Call this while all nodes run the older binary.
    pub(crate) async fn create(client: &Client) -> Result<Self> {
        client.create_vhost(VHOST).await?;
        let shop = client.vhost(VHOST);
        for topic in ["dead", "archive", "ledger"] {
            shop.create_topic(topic, retained()).await?;
        }
        shop.create_topic("orders", retained().deduplication_window(Duration::from_secs(86_400))).await?;
        shop.create_topic("newest", Settings::new().compact(true)).await?;
        shop.bind_topic("orders", "archive", "order.#").await?;
        let config = Settings::new().dead_letter_exchange("dead");
        shop.create_queue("packing", config, &[("orders", "order.#")]).await?;
        let publisher = shop.publisher(PublisherOptions::default());
        for number in 0..ORDERS {
            let id = format!("order {number}");
            publisher
                .publish("orders", Message::new(id.clone()).routing_key("order.new").message_id(id))
                .await?;
            let key = format!("k{}", number % KEYS);
            publisher.publish("newest", Message::new(number.to_string()).key(key)).await?;
        }
        let settled = Self::settle_some(&shop).await?;
        let later = Message::new("later").routing_key("order.later").delay(HOUR);
        let scheduled = publisher.publish("orders", later).await?.offset;
        let producer = shop.producer("ingest", ProducerOptions::default()).await?;
        let mut receipts = Vec::new();
        for number in 1..=PRODUCER_MESSAGES {
            receipts.push(producer.publish_at(number, "ledger", [Message::new(number.to_string())]).await?);
        }
        Ok(Self { settled, scheduled, receipts })
    }

    async fn settle_some(shop: &Client) -> Result<BTreeSet<String>> {
        let mut consumer = shop.consume("packing", ConsumerOptions::default()).await?;
        let mut settled = BTreeSet::new();
        while settled.len() < ACKED + REJECTED {
            let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await?.context("the consumer ended")??;
            let settling = if settled.len() < ACKED { delivery.ack() } else { delivery.reject() };
            settling.await?;
            settled.insert(text(&delivery.message.payload));
        }
        consumer.close().await;
        Ok(settled)
    }

    /// Checks that the state is intact and still usable.
    pub(crate) async fn check(&self, client: &Client) -> Result<()> {
        let shop = client.vhost(VHOST);
        self.check_unsettled(&shop).await.context("checking the unsettled messages")?;
        self.check_producer(&shop).await.context("checking the producer")?;
        let read = async |topic: &str| read(&shop, topic).await;
        ensure!(read("dead").await?.len() == REJECTED, "wrong number of dead letters");
        let forwarded = read("archive").await?.len() as u64;
        ensure!(forwarded == ORDERS + 1, "{forwarded} messages were forwarded");
        let newest: BTreeMap<String, String> =
            read("newest").await?.into_iter().map(|m| (text(&m.key), text(&m.payload))).collect();
        for key in 0..KEYS {
            let (key, value) = (format!("k{key}"), (ORDERS - KEYS + key).to_string());
            ensure!(newest.get(&key) == Some(&value), "the latest value of {key} is {:?}", newest.get(&key));
        }
        let retry = Message::new("order 7").routing_key("order.new").message_id("order 7");
        let receipt = shop.publisher(PublisherOptions::default()).publish("orders", retry).await?;
        ensure!(receipt.duplicate && receipt.offset == 7, "a message id was forgotten: {receipt:?}");
        let cancelled = shop.cancel_scheduled("orders", self.scheduled).await?;
        ensure!(cancelled == 1, "the scheduled message was cancelled in {cancelled} queues");
        shop.seek_queue("packing", Start::Earliest).await.context("seeking")?;
        Ok(())
    }

    async fn check_unsettled(&self, shop: &Client) -> Result<()> {
        let mut consumer = shop.consume("packing", ConsumerOptions::default()).await?;
        let mut seen = self.settled.clone();
        while seen.len() < usize::try_from(ORDERS)? {
            let delivery = timeout(WAIT_TIMEOUT, consumer.next()).await;
            let delivery =
                delivery.with_context(|| format!("only {} orders are accounted for", seen.len()))?;
            let delivery = delivery.context("the consumer ended")??;
            let order = text(&delivery.message.payload);
            delivery.ack().await?;
            ensure!(seen.insert(order.clone()), "{order} was redelivered");
        }
        consumer.close().await;
        Ok(())
    }

    async fn check_producer(&self, shop: &Client) -> Result<()> {
        let producer = shop.producer("ingest", ProducerOptions::default()).await?;
        ensure!(
            producer.last_sequence() == PRODUCER_MESSAGES,
            "the producer's last sequence number is {}",
            producer.last_sequence()
        );
        for (number, receipt) in (1..).zip(&self.receipts) {
            let retry = producer.publish_at(number, "ledger", [Message::new("again")]).await?;
            ensure!(retry == *receipt, "sequence number {number} first returned {receipt:?}, now {retry:?}");
        }
        producer.publish_at(PRODUCER_MESSAGES + 1, "ledger", [Message::new("on")]).await?;
        let stored = read(shop, "ledger").await?.len() as u64;
        ensure!(stored == PRODUCER_MESSAGES + 1, "the producer's topic has {stored} messages");
        Ok(())
    }
}

async fn read(client: &Client, topic: &str) -> Result<Vec<Message>> {
    let all = ReadOptions { from: ReadFrom::Oldest, limit: None, linearizable: true, key: None };
    let (mut reader, mut messages) = (client.read(topic, all), Vec::new());
    while let Some(stored) = reader.next().await {
        messages.push(stored?.message);
    }
    Ok(messages)
}
