//! The target for AMQP 0-9-1. Quorate and RabbitMQ are both measured with it, so that they get the same client.
//!
//! A topic is a fanout exchange. The queues that are bound to it depend on the [`QueueType`]:
//! - Quorum: a quorum queue for each queue of the load. A topic without queues gets one too, so that a confirm
//!   always means that the message was stored.
//! - Stream: one stream, with a reader for each queue of the load. The broker does not store a reader's position,
//!   so acks only return credit, which allows the broker to send further messages.

mod consumer;
mod producer;
mod publisher;
mod version1;

pub(crate) use version1::Amqp10;

use super::topic_of;
use anyhow::{Context, Result, ensure};
use consumer::AmqpConsumer;
use parking_lot::Mutex;
use producer::AmqpProducer;
use publisher::AmqpPublisher;
use quorate_amqp::client::{Client, ConnectOptions};
use quorate_amqp::codec::method::{
    BasicConsume, ConfirmSelect, ExchangeDeclare, ExchangeDelete, QueueDeclare, QueueDelete,
};
use quorate_amqp::codec::{TableBuilder, Value};
use quorate_bench::{Layout, Target, pick_round_robin};
use std::collections::BTreeSet;
use tokio::net::TcpStream;

/// The only channel of each connection.
pub(crate) const CHANNEL: u16 = 1;

/// A connection on which [`CHANNEL`] is open.
pub(crate) type Connection = Client<TcpStream>;

/// The `x-queue-type` of the queues that store the messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueType {
    /// Queues replicated by Raft.
    Quorum,
    /// A replicated log. Consuming does not remove messages.
    Stream,
}

/// A cluster that speaks AMQP. Producers and consumers are spread over its nodes.
#[derive(Debug)]
pub(crate) struct Amqp {
    addresses: Vec<String>,
    virtual_host: String,
    queue_type: QueueType,
    /// The queues of the load for which a consumer already reads the stream.
    consumed_queues: Mutex<BTreeSet<String>>,
}

impl Amqp {
    /// Creates a target from one address per node, such as `127.0.0.1:5672`. Producers and consumers are assigned to
    /// the addresses round-robin.
    pub(crate) fn new(addresses: Vec<String>, queue_type: QueueType) -> Self {
        Self { addresses, virtual_host: "/".to_owned(), queue_type, consumed_queues: Mutex::default() }
    }

    /// Uses this virtual host instead of `/`.
    pub(crate) fn in_virtual_host(self, virtual_host: String) -> Self {
        Self { virtual_host, ..self }
    }

    /// Connects to the node that `index` selects, and opens [`CHANNEL`].
    pub(crate) async fn connect(&self, index: u32) -> Result<Connection> {
        let options = ConnectOptions { virtual_host: &self.virtual_host, ..ConnectOptions::default() };
        let mut connection = Client::connect(self.socket(index).await?, options).await?;
        connection.open_channel(CHANNEL).await?;
        Ok(connection)
    }

    async fn socket(&self, index: u32) -> Result<TcpStream> {
        let address = pick_round_robin(&self.addresses, index).context("no node to connect to")?;
        let socket = TcpStream::connect(address).await.with_context(|| format!("connecting to {address}"))?;

        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// The queues of a topic.
    fn queues(&self, topic: &str, layout: &Layout) -> Vec<String> {
        match self.queue_type {
            QueueType::Quorum if layout.queues > 0 => layout.queues(topic).collect(),
            QueueType::Quorum | QueueType::Stream => vec![topic.to_owned()],
        }
    }

    /// Returns the AMQP name to consume from for a queue of the load. For a stream, fails on the second call for the
    /// same queue, because two consumers would each receive all messages instead of sharing them.
    fn claim_queue<'a>(&self, queue: &'a str) -> Result<&'a str> {
        if self.queue_type == QueueType::Quorum {
            return Ok(queue);
        }

        let is_first = self.consumed_queues.lock().insert(queue.to_owned());
        ensure!(is_first, "queue {queue} already has a consumer, and a stream supports only one");
        Ok(topic_of(queue))
    }
}

impl Target for Amqp {
    type Error = anyhow::Error;
    type Producer = AmqpProducer;
    type Consumer = AmqpConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        let queue_type = match self.queue_type {
            QueueType::Quorum => b"quorum",
            QueueType::Stream => b"stream",
        };
        let mut arguments = TableBuilder::default();
        arguments.push("x-queue-type", Value::String(queue_type));

        let mut connection = self.connect(0).await?;
        for topic in &layout.topics {
            let exchange = topic.as_bytes();
            let declare = ExchangeDeclare { exchange, kind: b"fanout", durable: true, ..Default::default() };
            connection.call(CHANNEL, declare).await?;

            for queue in self.queues(topic, layout) {
                let declare = QueueDeclare {
                    queue: queue.as_bytes(),
                    durable: true,
                    arguments: arguments.table(),
                    ..Default::default()
                };
                connection.call(CHANNEL, declare).await?;
                connection.bind_queue(CHANNEL, &queue, topic, "").await?;
            }
        }

        Ok(connection.close().await?)
    }

    async fn producer(&self, index: u32, window: u32) -> Result<AmqpProducer> {
        let mut connection = self.connect(index).await?;
        connection.call(CHANNEL, ConfirmSelect::default()).await?;

        Ok(AmqpProducer::start(AmqpPublisher::new(connection), window))
    }

    async fn consumer(&self, queue: &str, index: u32, credit: u32) -> Result<AmqpConsumer> {
        let queue = self.claim_queue(queue)?.as_bytes();
        let mut arguments = TableBuilder::default();
        if self.queue_type == QueueType::Stream {
            arguments.push("x-stream-offset", Value::String(b"first"));
        }

        let mut connection = self.connect(index).await?;
        connection.set_prefetch(CHANNEL, u16::try_from(credit).unwrap_or(u16::MAX)).await?;

        let consume = BasicConsume { queue, arguments: arguments.table(), ..Default::default() };
        connection.call(CHANNEL, consume).await?;
        Ok(AmqpConsumer::new(connection))
    }

    async fn remove(&self, layout: &Layout) -> Result<()> {
        self.consumed_queues.lock().clear();

        let mut connection = self.connect(0).await?;
        for topic in &layout.topics {
            let delete = ExchangeDelete { exchange: topic.as_bytes(), ..Default::default() };
            connection.call(CHANNEL, delete).await?;

            for queue in self.queues(topic, layout) {
                let delete = QueueDelete { queue: queue.as_bytes(), ..Default::default() };
                connection.call(CHANNEL, delete).await?;
            }
        }

        Ok(connection.close().await?)
    }
}
