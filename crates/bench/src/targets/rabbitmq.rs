//! The target for RabbitMQ, using AMQP 0-9-1 through the lapin client.
//!
//! A topic is a fanout exchange. The queues that are bound to it depend on [`RabbitMqKind`]:
//! - Quorum: one queue per subscription. A topic without subscriptions gets one queue too, so that a confirm always
//!   means that the message was stored.
//! - Stream: one stream, which every subscription reads from the start. The broker does not store a reader's position,
//!   so acks only return credit, which allows the broker to send further messages.
//!
//! Acks are batched: one is sent after [`ACK_BATCH_MAX`] deliveries, and whenever no further delivery is waiting.

use crate::target::{Consumer, DeliveredMessage, Layout, Producer, Target};
use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    ExchangeDeclareOptions, ExchangeDeleteOptions, QueueBindOptions, QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties, ExchangeKind};
use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of deliveries per ack. Much smaller than a typical credit, so that batching does not stall a
/// consumer.
const ACK_BATCH_MAX: u32 = 64;

/// The delivery mode for messages that survive a broker restart (AMQP 0-9-1 §1.8.3.2).
const PERSISTENT: u8 = 2;

/// The RabbitMQ queue type that stores the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RabbitMqKind {
    /// Queues replicated by Raft.
    Quorum,
    /// A replicated log. Consuming does not remove messages.
    Stream,
}

/// A RabbitMQ cluster. Producers and consumers are spread over its nodes.
#[derive(Debug)]
pub struct RabbitMq {
    addresses: Vec<String>,
    kind: RabbitMqKind,
    /// The stream subscriptions that already have a consumer.
    consumed_subscriptions: Mutex<BTreeSet<String>>,
}

/// An error of the RabbitMQ client.
#[derive(Debug, Error)]
pub enum RabbitMqError {
    /// The list of addresses is empty.
    #[error("no node to connect to")]
    NoNode,
    /// The client library or the broker reported an error.
    #[error(transparent)]
    Client(#[from] lapin::Error),
    /// The broker did not store a message.
    #[error("the broker refused a message")]
    Refused,
    /// A second consumer was requested for a stream subscription. Stream readers cannot share messages.
    #[error("subscription {subscription} already has a consumer, and a stream supports only one")]
    SecondReader {
        /// The name of the subscription.
        subscription: String,
    },
}

impl RabbitMq {
    /// Creates a target from one address per node, such as `127.0.0.1:5672`. Producers and consumers are assigned to
    /// the addresses round-robin.
    #[must_use]
    pub fn new(addresses: Vec<String>, kind: RabbitMqKind) -> Self {
        Self { addresses, kind, consumed_subscriptions: Mutex::default() }
    }

    async fn connect(&self, index: u32) -> Result<OpenChannel, RabbitMqError> {
        let index = (index as usize).checked_rem(self.addresses.len());
        let address = index.and_then(|i| self.addresses.get(i)).ok_or(RabbitMqError::NoNode)?;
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

    /// Returns the queue that holds a subscription's messages. For a stream, also registers its only consumer.
    fn queue<'a>(&self, subscription: &'a str) -> Result<&'a str, RabbitMqError> {
        if self.kind == RabbitMqKind::Quorum {
            return Ok(subscription);
        }
        // A panic cannot leave the set inconsistent, so poisoning is ignored.
        let mut consumed_subscriptions =
            self.consumed_subscriptions.lock().unwrap_or_else(PoisonError::into_inner);
        if !consumed_subscriptions.insert(subscription.to_owned()) {
            return Err(RabbitMqError::SecondReader { subscription: subscription.to_owned() });
        }
        // `Layout` names subscriptions `TOPIC.NUMBER`.
        Ok(subscription.rsplit_once('.').map_or(subscription, |(topic, _)| topic))
    }
}

impl Target for RabbitMq {
    type Error = RabbitMqError;
    type Producer = RabbitMqProducer;
    type Consumer = RabbitMqConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<(), RabbitMqError> {
        let OpenChannel { connection, channel } = self.connect(0).await?;
        let kind = match self.kind {
            RabbitMqKind::Quorum => "quorum",
            RabbitMqKind::Stream => "stream",
        };
        for topic in &layout.topics {
            let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
            let exchange = short_string(topic);
            channel
                .exchange_declare(exchange.clone(), ExchangeKind::Fanout, durable, FieldTable::default())
                .await?;
            for queue in self.queues(topic, layout) {
                let (queue, kind) = (short_string(&queue), field_table("x-queue-type", kind));
                channel.queue_declare(queue.clone(), QueueDeclareOptions::durable(), kind).await?;
                let (key, options) = (ShortString::default(), QueueBindOptions::default());
                channel.queue_bind(queue, exchange.clone(), key, options, FieldTable::default()).await?;
            }
        }
        close(&connection).await;
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<RabbitMqProducer, RabbitMqError> {
        let link = self.connect(index).await?;
        link.channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(RabbitMqProducer { link, window: Arc::new(Semaphore::new(window as usize)) })
    }

    async fn consumer(
        &self,
        subscription: &str,
        index: u32,
        credit: u32,
    ) -> Result<RabbitMqConsumer, RabbitMqError> {
        let queue = self.queue(subscription)?;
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
        let deliveries = link.channel.basic_consume(short_string(queue), tag, options, arguments).await?;
        Ok(RabbitMqConsumer { link, deliveries, last_tag: 0, unacked_count: 0 })
    }

    async fn remove(&self, layout: &Layout) -> Result<(), RabbitMqError> {
        self.consumed_subscriptions.lock().unwrap_or_else(PoisonError::into_inner).clear();
        let OpenChannel { connection, channel } = self.connect(0).await?;
        for topic in &layout.topics {
            channel.exchange_delete(short_string(topic), ExchangeDeleteOptions::default()).await?;
            for queue in self.queues(topic, layout) {
                channel.queue_delete(short_string(&queue), QueueDeleteOptions::default()).await?;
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

fn short_string(name: &str) -> ShortString {
    ShortString::from(name)
}

fn field_table(key: &str, value: &str) -> FieldTable {
    let mut table = FieldTable::default();
    table.insert(short_string(key), AMQPValue::LongString(value.into()));
    table
}

/// A connection that publishes to RabbitMQ.
pub struct RabbitMqProducer {
    link: OpenChannel,
    window: Arc<Semaphore>,
}

/// Resolves once the broker confirms the message.
pub struct RabbitMqConfirm {
    published: Pin<Box<dyn Future<Output = lapin::Result<Confirmation>> + Send>>,
    /// The message's slot in the window, released when the confirm is dropped.
    _permit: Option<OwnedSemaphorePermit>,
}

impl Future for RabbitMqConfirm {
    type Output = Result<(), RabbitMqError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmation = ready!(self.published.as_mut().poll(context))?;
        Poll::Ready(if confirmation.is_ack() { Ok(()) } else { Err(RabbitMqError::Refused) })
    }
}

impl Producer for RabbitMqProducer {
    type Error = RabbitMqError;
    type Confirm = RabbitMqConfirm;

    async fn send(
        &mut self,
        topic: &str,
        subject: &str,
        payload: Bytes,
    ) -> Result<RabbitMqConfirm, RabbitMqError> {
        // Acquiring cannot fail, because the semaphore is never closed.
        let permit = Arc::clone(&self.window).acquire_owned().await.ok();
        let (channel, exchange, key) =
            (self.link.channel.clone(), short_string(topic), short_string(subject));
        let mut published = Box::pin(async move {
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let options = BasicPublishOptions::default();
            channel.basic_publish(exchange, key, options, &payload, properties).await?.await
        });
        // The first poll queues the message. lapin then waits until its I/O thread has written it, but the producer can
        // continue with the next message.
        match published.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => Ok(RabbitMqConfirm { published, _permit: permit }),
            Poll::Ready(ready) => {
                let published = Box::pin(std::future::ready(ready));
                Ok(RabbitMqConfirm { published, _permit: permit })
            }
        }
    }
}

/// A connection that consumes from RabbitMQ.
pub struct RabbitMqConsumer {
    link: OpenChannel,
    deliveries: lapin::Consumer,
    /// The tag of the last delivery.
    last_tag: u64,
    unacked_count: u32,
}

impl RabbitMqConsumer {
    /// Acks all deliveries so far with one frame. If the ack fails, the stream of deliveries ends.
    fn ack(&mut self) {
        if std::mem::take(&mut self.unacked_count) > 0 {
            // The first poll queues the ack.
            drop(
                self.link.channel.basic_ack(self.last_tag, BasicAckOptions { multiple: true }).now_or_never(),
            );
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
    type Error = RabbitMqError;

    async fn next(&mut self) -> Option<Result<DeliveredMessage, RabbitMqError>> {
        let next = match self.deliveries.next().now_or_never() {
            Some(next) => next,
            None => {
                self.ack();
                self.deliveries.next().await
            }
        };
        Some(match next? {
            Ok(delivery) => Ok(self.record_delivery(delivery)),
            Err(error) => Err(error.into()),
        })
    }

    async fn close(mut self) {
        self.ack();
        close(&self.link.connection).await;
    }
}
