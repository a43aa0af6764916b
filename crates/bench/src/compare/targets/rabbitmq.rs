//! The target for RabbitMQ, using AMQP 0-9-1 through the lapin client.
//!
//! A topic is a fanout exchange. The queues that are bound to it depend on [`RabbitMqKind`]:
//! - Quorum: one queue per subscription. A topic without subscriptions gets one queue too, so that a confirm always
//!   means that the message was stored.
//! - Stream: one stream, which every subscription reads from the start. The broker does not store a reader's position,
//!   so acks only return credit, which allows the broker to send further messages.
//!
//! Acks are batched: one is sent after [`ACK_BATCH_MAX`] deliveries, and whenever no further delivery is waiting.

use super::topic_of;
use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, ExchangeKind};
use parking_lot::Mutex;
use quorate_bench::{Consumer, DeliveredMessage, Layout, Producer, Target, pick_round_robin};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The maximum number of deliveries per ack. Much smaller than a typical credit, so that batching does not stall a
/// consumer.
const ACK_BATCH_MAX: u32 = 64;

/// The value of AMQP's `delivery-mode` property for messages that survive a broker restart.
const PERSISTENT: u8 = 2;

/// The RabbitMQ queue type that stores the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RabbitMqKind {
    /// Queues replicated by Raft.
    Quorum,
    /// A replicated log. Consuming does not remove messages.
    Stream,
}

/// A RabbitMQ cluster. Producers and consumers are spread over its nodes.
#[derive(Debug)]
pub(crate) struct RabbitMq {
    addresses: Vec<String>,
    kind: RabbitMqKind,
    /// The stream subscriptions that already have a consumer.
    consumed_subscriptions: Mutex<BTreeSet<String>>,
}

impl RabbitMq {
    /// Creates a target from one address per node, such as `127.0.0.1:5672`. Producers and consumers are assigned to
    /// the addresses round-robin.
    pub(crate) fn new(addresses: Vec<String>, kind: RabbitMqKind) -> Self {
        Self { addresses, kind, consumed_subscriptions: Mutex::default() }
    }

    async fn connect(&self, index: u32) -> Result<OpenChannel> {
        let address = pick_round_robin(&self.addresses, index).context("no node to connect to")?;
        // %2f: the default virtual host.
        let uri = format!("amqp://{address}/%2f");
        let connection = Connection::connect(&uri, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        Ok(OpenChannel { connection, channel })
    }

    /// The queues of a topic.
    fn queues(&self, topic: &str, layout: &Layout) -> Vec<String> {
        match self.kind {
            RabbitMqKind::Quorum if layout.subscriptions > 0 => layout.subscriptions(topic).collect(),
            RabbitMqKind::Quorum | RabbitMqKind::Stream => vec![topic.to_owned()],
        }
    }

    /// Returns the queue that holds a subscription's messages. For a stream, fails on the second call for the same
    /// subscription, because two consumers would each receive all messages instead of sharing them.
    fn claim_queue<'a>(&self, subscription: &'a str) -> Result<&'a str> {
        if self.kind == RabbitMqKind::Quorum {
            return Ok(subscription);
        }
        let is_first = self.consumed_subscriptions.lock().insert(subscription.to_owned());
        ensure!(
            is_first,
            "subscription {subscription} already has a consumer, and a stream supports only one"
        );
        Ok(topic_of(subscription))
    }
}

impl Target for RabbitMq {
    type Error = anyhow::Error;
    type Producer = RabbitMqProducer;
    type Consumer = RabbitMqConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        let OpenChannel { connection, channel } = self.connect(0).await?;
        let kind = match self.kind {
            RabbitMqKind::Quorum => "quorum",
            RabbitMqKind::Stream => "stream",
        };
        for topic in &layout.topics {
            let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
            let exchange = ShortString::from(topic.as_str());
            channel
                .exchange_declare(exchange.clone(), ExchangeKind::Fanout, durable, FieldTable::default())
                .await?;
            for queue in self.queues(topic, layout) {
                let (queue, kind) = (ShortString::from(queue), field_table("x-queue-type", kind));
                channel.queue_declare(queue.clone(), QueueDeclareOptions::durable(), kind).await?;
                let (key, options) = (ShortString::default(), QueueBindOptions::default());
                channel.queue_bind(queue, exchange.clone(), key, options, FieldTable::default()).await?;
            }
        }
        close(&connection).await;
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<RabbitMqProducer> {
        let link = self.connect(index).await?;
        link.channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(RabbitMqProducer { link, window: Arc::new(Semaphore::new(window as usize)) })
    }

    async fn consumer(&self, subscription: &str, index: u32, credit: u32) -> Result<RabbitMqConsumer> {
        let queue = self.claim_queue(subscription)?;
        let link = self.connect(index).await?;
        // AMQP's prefetch count has 16 bits.
        let prefetch = u16::try_from(credit).unwrap_or(u16::MAX);
        link.channel.basic_qos(prefetch, BasicQosOptions::default()).await?;
        let arguments = match self.kind {
            RabbitMqKind::Quorum => FieldTable::default(),
            RabbitMqKind::Stream => field_table("x-stream-offset", "first"),
        };
        // With an empty consumer tag, the broker generates one.
        let (tag, options) = (ShortString::default(), BasicConsumeOptions::default());
        let deliveries = link.channel.basic_consume(queue.into(), tag, options, arguments).await?;
        Ok(RabbitMqConsumer { link, deliveries, last_tag: 0, unacked_count: 0 })
    }

    async fn remove(&self, layout: &Layout) -> Result<()> {
        self.consumed_subscriptions.lock().clear();
        let OpenChannel { connection, channel } = self.connect(0).await?;
        for topic in &layout.topics {
            channel.exchange_delete(topic.as_str().into(), ExchangeDeleteOptions::default()).await?;
            for queue in self.queues(topic, layout) {
                channel.queue_delete(ShortString::from(queue), QueueDeleteOptions::default()).await?;
            }
        }
        close(&connection).await;
        Ok(())
    }
}

/// A connection and its only channel.
struct OpenChannel {
    /// Dropping it closes the connection.
    connection: Connection,
    channel: Channel,
}

/// Closes the connection gracefully. Errors are ignored, because the connection may be closed already.
async fn close(connection: &Connection) {
    // AMQP 0-9-1 §1.2: 200, the reply code of success.
    let _ = connection.close(200, ShortString::default()).await;
}

fn field_table(key: &str, value: &str) -> FieldTable {
    let mut table = FieldTable::default();
    table.insert(key.into(), AMQPValue::LongString(value.into()));
    table
}

/// A connection that publishes to RabbitMQ.
pub(crate) struct RabbitMqProducer {
    link: OpenChannel,
    window: Arc<Semaphore>,
}

impl Producer for RabbitMqProducer {
    type Error = anyhow::Error;
    type Confirm = BoxFuture<'static, Result<()>>;

    async fn send(&mut self, topic: &str, subject: &str, payload: Bytes) -> Result<Self::Confirm> {
        // Acquiring cannot fail, because the semaphore is never closed.
        let permit = Arc::clone(&self.window).acquire_owned().await.ok();
        let (channel, exchange, key) = (self.link.channel.clone(), topic.into(), subject.into());
        let mut confirm: Self::Confirm = Box::pin(async move {
            // The message's slot in the window.
            let _permit = permit;
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let options = BasicPublishOptions::default();
            let confirmation =
                channel.basic_publish(exchange, key, options, &payload, properties).await?.await?;
            if confirmation.is_ack() { Ok(()) } else { Err(anyhow!("the broker refused a message")) }
        });
        // The first poll queues the message. lapin then waits until its I/O thread has written it, but the producer can
        // continue with the next message.
        match confirm.as_mut().now_or_never() {
            None => Ok(confirm),
            Some(result) => Ok(Box::pin(std::future::ready(result))),
        }
    }
}

/// A connection that consumes from RabbitMQ.
pub(crate) struct RabbitMqConsumer {
    link: OpenChannel,
    deliveries: lapin::Consumer,
    /// The tag of the last delivery.
    last_tag: u64,
    unacked_count: u32,
}

impl RabbitMqConsumer {
    /// Acks all deliveries so far with one frame. If the ack fails, `deliveries` ends.
    fn ack(&mut self) {
        if std::mem::take(&mut self.unacked_count) > 0 {
            // The first poll queues the ack.
            let ack = self.link.channel.basic_ack(self.last_tag, BasicAckOptions { multiple: true });
            drop(ack.now_or_never());
        }
    }

    fn record_delivery(&mut self, delivery: Delivery) -> DeliveredMessage {
        let Delivery { delivery_tag, redelivered, data, .. } = delivery;
        self.last_tag = delivery_tag;
        self.unacked_count += 1;
        if self.unacked_count >= ACK_BATCH_MAX {
            self.ack();
        }
        DeliveredMessage { payload: data.into(), redelivered }
    }
}

impl Consumer for RabbitMqConsumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        let next = match self.deliveries.next().now_or_never() {
            Some(next) => next,
            None => {
                self.ack();
                self.deliveries.next().await
            }
        };
        Ok(next.transpose()?.map(|delivery| self.record_delivery(delivery)))
    }

    async fn close(mut self) {
        self.ack();
        close(&self.link.connection).await;
    }
}
