//! The target for Quorate, using its public Rust client.

use crate::target::{Consumer, DeliveredMessage, Layout, Producer, Target};
use bytes::Bytes;
use quorate_client::{
    CallError, Client, ConnectError, ConsumeError, ConsumerOptions, Message, PublishError, Publisher,
    PublisherOptions, v1,
};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use thiserror::Error;

/// The retention limit of topics that retain their messages. Larger than any load publishes.
const RETENTION_BYTES: u64 = 1 << 40;

/// A Quorate cluster. Producers and consumers are spread over the given clients.
#[derive(Clone, Debug)]
pub struct Quorate {
    clients: Vec<Client>,
    /// The clients for consumers. If empty, consumers use `clients`.
    consumers: Vec<Client>,
    /// Whether topics without a subscription retain their messages.
    retain_unconsumed: bool,
}

/// An error of the Quorate client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum QuorateError {
    /// The list of clients is empty.
    #[error("no node to connect to")]
    NoNode,
    /// Connecting failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// A topic or subscription could not be created or deleted.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A publish failed.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// A consumer failed.
    #[error(transparent)]
    Consume(#[from] ConsumeError),
}

impl Quorate {
    /// Creates a target that assigns producers and consumers to the clients round-robin. Pass one client per node to
    /// use all nodes.
    #[must_use]
    pub fn new(clients: Vec<Client>) -> Self {
        Self { clients, consumers: Vec::new(), retain_unconsumed: false }
    }

    /// Assigns consumers to these clients instead. To pin consumers to certain nodes, give each client one address.
    #[must_use]
    pub fn consumers(self, consumers: Vec<Client>) -> Self {
        Self { consumers, ..self }
    }

    /// Makes topics without a subscription retain their messages, as the other brokers do. By default Quorate removes
    /// such messages as soon as they are stored.
    #[must_use]
    pub fn with_retention(self) -> Self {
        Self { retain_unconsumed: true, ..self }
    }

    fn client(&self, index: u32) -> Result<&Client, QuorateError> {
        pick_round_robin(&self.clients, index)
    }
}

fn pick_round_robin(clients: &[Client], index: u32) -> Result<&Client, QuorateError> {
    let index = (index as usize).checked_rem(clients.len());
    index.and_then(|i| clients.get(i)).ok_or(QuorateError::NoNode)
}

impl Target for Quorate {
    type Error = QuorateError;
    type Producer = QuorateProducer;
    type Consumer = QuorateConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<(), QuorateError> {
        let client = self.client(0)?;
        let retention_bytes =
            (self.retain_unconsumed && layout.subscriptions == 0).then_some(RETENTION_BYTES);
        for topic in &layout.topics {
            client.create_topic(topic, v1::TopicConfig { retention_bytes, ..Default::default() }).await?;
            for subscription in layout.subscriptions(topic) {
                let config = v1::SubscriptionConfig::default();
                client.create_subscription(&subscription, config, &[(topic, "#")]).await?;
            }
        }
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<QuorateProducer, QuorateError> {
        let options = PublisherOptions { window_messages: window, ..PublisherOptions::default() };
        Ok(QuorateProducer(self.client(index)?.publisher(options)))
    }

    async fn consumer(
        &self,
        subscription: &str,
        index: u32,
        credit: u32,
    ) -> Result<QuorateConsumer, QuorateError> {
        let clients = if self.consumers.is_empty() { &self.clients } else { &self.consumers };
        let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
        Ok(QuorateConsumer(pick_round_robin(clients, index)?.consume(subscription, options).await?))
    }

    async fn remove(&self, layout: &Layout) -> Result<(), QuorateError> {
        let client = self.client(0)?;
        for topic in &layout.topics {
            client.delete_topic(topic).await?;
            for subscription in layout.subscriptions(topic) {
                client.delete_subscription(&subscription).await?;
            }
        }
        Ok(())
    }
}

/// A publisher of the Quorate client.
#[derive(Debug)]
pub struct QuorateProducer(Publisher);

/// Resolves when the message is confirmed, and discards the receipt.
#[derive(Debug)]
pub struct Confirm(quorate_client::Confirmation);

impl Future for Confirm {
    type Output = Result<(), QuorateError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(Pin::new(&mut self.0).poll(context))?;
        Poll::Ready(Ok(()))
    }
}

impl Producer for QuorateProducer {
    type Error = QuorateError;
    type Confirm = Confirm;

    async fn send(&mut self, topic: &str, subject: &str, payload: Bytes) -> Result<Confirm, QuorateError> {
        Ok(Confirm(self.0.send(topic, Message::new(payload).subject(subject)).await?))
    }
}

/// A consumer of the Quorate client.
#[derive(Debug)]
pub struct QuorateConsumer(quorate_client::Consumer);

impl Consumer for QuorateConsumer {
    type Error = QuorateError;

    async fn next(&mut self) -> Option<Result<DeliveredMessage, QuorateError>> {
        let delivery = match self.0.next().await? {
            Ok(delivery) => delivery,
            Err(error) => return Some(Err(error.into())),
        };
        // The ack is sent even though its future is dropped.
        drop(delivery.ack());
        Some(Ok(DeliveredMessage { redelivered: delivery.attempt > 1, payload: delivery.message.payload }))
    }

    async fn close(self) {
        self.0.close().await;
    }
}
