//! Runs benchmark loads against Quorate: implements [`Target`] with the public Rust client.

use crate::target::{Consumer, DeliveredMessage, Layout, Producer, Target, pick_round_robin};
use bytes::Bytes;
use futures::future::{FutureExt, Map};
use quorate_client::{
    CallError, Client, Confirmation, ConsumeError, ConsumerOptions, Message, PublishError, Publisher,
    PublisherOptions, Settings,
};
use thiserror::Error;

/// The retention limit of topics that retain their messages. Larger than any load publishes.
const RETENTION_BYTES: u64 = 1 << 40;

/// A Quorate cluster. Producers and consumers are spread over the given clients.
#[derive(Clone, Debug)]
pub struct Quorate {
    clients: Vec<Client>,
    /// The clients for consumers. If empty, consumers use `clients`.
    consumers: Vec<Client>,
    /// Whether topics without a queue retain their messages.
    retain_unconsumed: bool,
}

/// An error of the Quorate client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum QuorateError {
    /// The list of clients is empty.
    #[error("no node to connect to")]
    NoNode,
    /// A topic or queue could not be created or deleted.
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
    /// spread consumers over all nodes. A producer prefers the virtual host's leader, if that is one of the nodes that
    /// its client was configured with.
    pub fn new(clients: Vec<Client>) -> Self {
        Self { clients, consumers: Vec::new(), retain_unconsumed: false }
    }

    /// Sets separate clients for the consumers. To pin consumers to certain nodes, give each client one address.
    #[must_use]
    pub fn consumers(self, consumers: Vec<Client>) -> Self {
        Self { consumers, ..self }
    }

    /// Makes topics without a queue retain their messages, as the other brokers do. By default Quorate removes
    /// such messages as soon as they are stored.
    #[must_use]
    pub fn with_retention(self) -> Self {
        Self { retain_unconsumed: true, ..self }
    }

    fn client(&self, index: u32) -> Result<&Client, QuorateError> {
        pick_round_robin(&self.clients, index).ok_or(QuorateError::NoNode)
    }
}

impl Target for Quorate {
    type Error = QuorateError;
    type Producer = Publisher;
    type Consumer = quorate_client::Consumer;

    async fn prepare(&self, layout: &Layout) -> Result<(), QuorateError> {
        let client = self.client(0)?;
        let retention_bytes = (self.retain_unconsumed && layout.queues == 0).then_some(RETENTION_BYTES);
        for topic in &layout.topics {
            client.create_topic(topic, Settings::new().with("retention-bytes", retention_bytes)).await?;
            for queue in layout.queues(topic) {
                let config = Settings::new();
                client.create_queue(&queue, config, &[(topic, "#")]).await?;
            }
        }
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<Publisher, QuorateError> {
        let options = PublisherOptions { window_messages: window, ..PublisherOptions::default() };
        Ok(self.client(index)?.publisher(options))
    }

    async fn consumer(&self, queue: &str, index: u32, credit: u32) -> Result<Self::Consumer, QuorateError> {
        let clients = if self.consumers.is_empty() { &self.clients } else { &self.consumers };
        let options = ConsumerOptions { credit, ..ConsumerOptions::default() };
        let client = pick_round_robin(clients, index).ok_or(QuorateError::NoNode)?;
        Ok(client.consume(queue, options).await?)
    }

    async fn remove(&self, layout: &Layout) -> Result<(), QuorateError> {
        let client = self.client(0)?;
        for topic in &layout.topics {
            client.delete_topic(topic).await?;
            for queue in layout.queues(topic) {
                client.delete_queue(&queue).await?;
            }
        }
        Ok(())
    }
}

/// Resolves when the message is confirmed, and discards the receipt.
type Confirm = Map<Confirmation, fn(<Confirmation as Future>::Output) -> Result<(), QuorateError>>;

impl Producer for Publisher {
    type Error = QuorateError;
    type Confirm = Confirm;

    async fn send(
        &mut self,
        topic: &str,
        routing_key: &str,
        payload: Bytes,
    ) -> Result<Confirm, QuorateError> {
        let confirmation =
            Publisher::send(self, topic, Message::new(payload).routing_key(routing_key)).await?;
        Ok(confirmation.map(|receipt| Ok(receipt.map(drop)?)))
    }
}

impl Consumer for quorate_client::Consumer {
    type Error = QuorateError;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>, QuorateError> {
        let Some(delivery) = quorate_client::Consumer::next(self).await.transpose()? else { return Ok(None) };
        // The ack is sent even though its future is dropped.
        drop(delivery.ack());
        Ok(Some(DeliveredMessage { redelivered: delivery.attempt > 1, payload: delivery.message.payload }))
    }

    async fn close(self) {
        quorate_client::Consumer::close(self).await;
    }
}
