//! The target for NATS JetStream, using the async-nats client.
//!
//! A topic is a file-backed stream with three replicas and one subject. A queue of the load is a durable
//! consumer of that stream.

use super::topic_of;
use anyhow::{Context as _, Result, anyhow};
use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, push};
use async_nats::jetstream::context::PublishAckFuture;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::stream::{StorageType, Stream};
use async_nats::jetstream::{ContextBuilder, Message, stream};
use async_nats::{Client, jetstream};
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use quorate_bench::{Consumer, DeliveredMessage, Layout, Producer, Target, pick_round_robin};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// The number of replicas of each stream.
const REPLICAS: usize = 3;

/// The timeout for confirms and requests. Equal to the load's timeout for stalled deliveries.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The number of leading payload bytes that form the message ID, if IDs are enabled.
const ID_BYTES: usize = 8;

/// A cluster of NATS servers. Consumers are spread over its nodes, and so are producers unless
/// [`JetStream::publishing_to_leader`] is used.
#[derive(Debug, Default)]
pub(crate) struct JetStream {
    addresses: Vec<String>,
    /// The total credit (maximum number of unacked deliveries) of all consumers that have connected to each
    /// queue, including closed ones.
    credits: Mutex<BTreeMap<String, i64>>,
    /// Whether each message is published with an ID.
    use_message_ids: bool,
    /// Whether producers connect to the stream's leader. `prepare` stores the leader's index in `leader`.
    connect_to_leader: bool,
    leader: Mutex<Option<u32>>,
}

impl JetStream {
    /// Creates a target from one address per node, such as `127.0.0.1:4222`. Producers and consumers are assigned to
    /// the addresses round-robin.
    pub(crate) fn new(addresses: Vec<String>) -> Self {
        Self { addresses, ..Self::default() }
    }

    /// Makes producers connect to the leader of the first topic's stream, which saves a network hop.
    pub(crate) fn publishing_to_leader(self) -> Self {
        Self { connect_to_leader: true, ..self }
    }

    /// Uses the first bytes of each payload as the message ID, so that the stream can deduplicate retries.
    pub(crate) fn with_message_ids(self) -> Self {
        Self { use_message_ids: true, ..self }
    }

    /// Returns the index of the node that leads a stream, or `None` if the leader is unknown.
    async fn leader_of(&self, stream: &Stream) -> Result<Option<u32>> {
        let leader = stream.cached_info().cluster.as_ref().and_then(|cluster| cluster.leader.as_deref());
        for index in (0..).take(self.addresses.len()) {
            if leader == Some(self.connect(index).await?.server_info().server_name.as_str()) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    async fn connect(&self, index: u32) -> Result<Client> {
        let address = pick_round_robin(&self.addresses, index).context("no node to connect to")?;
        Ok(async_nats::connect(format!("nats://{address}")).await?)
    }

    async fn context(&self) -> Result<jetstream::Context> {
        Ok(ContextBuilder::new().timeout(TIMEOUT).build(self.connect(0).await?))
    }

    /// Adds a consumer's credit to its queue and returns the total. The server limits only the total.
    fn add_credit(&self, queue: &str, credit: u32) -> i64 {
        let mut credits = self.credits.lock();
        let total = credits.entry(queue.to_owned()).or_default();
        *total += i64::from(credit);
        *total
    }
}

impl Target for JetStream {
    type Error = anyhow::Error;
    type Producer = JetStreamProducer;
    type Consumer = JetStreamConsumer;

    async fn prepare(&self, layout: &Layout) -> Result<()> {
        let context = self.context().await?;
        for topic in &layout.topics {
            let config = stream::Config {
                name: sanitize_name(topic),
                subjects: vec![topic.clone()],
                storage: StorageType::File,
                num_replicas: REPLICAS,
                ..stream::Config::default()
            };
            let stream = context.create_stream(config).await?;
            if self.connect_to_leader && layout.topics.first() == Some(topic) {
                let leader = self.leader_of(&stream).await?;
                *self.leader.lock() = leader;
            }
            for queue in layout.queues(topic) {
                // 0 selects the server's default limit, which applies until a consumer connects.
                let config = durable_consumer_config(&queue, 0);
                context.create_consumer_on_stream(config, sanitize_name(topic)).await?;
            }
        }
        Ok(())
    }

    async fn producer(&self, index: u32, window: u32) -> Result<JetStreamProducer> {
        let leader = *self.leader.lock();
        let context = ContextBuilder::new()
            .timeout(TIMEOUT)
            // Use the client's own window: a publish waits for a free slot, and a resolved confirm frees one.
            .max_ack_inflight(window as usize)
            .backpressure_on_inflight(true)
            .build(self.connect(leader.unwrap_or(index)).await?);
        Ok(JetStreamProducer { context: Arc::new(context), use_message_ids: self.use_message_ids })
    }

    async fn consumer(&self, queue: &str, index: u32, credit: u32) -> Result<JetStreamConsumer> {
        let client = self.connect(index).await?;
        let context = ContextBuilder::new().timeout(TIMEOUT).build(client.clone());
        let config = durable_consumer_config(queue, self.add_credit(queue, credit));
        let consumer = context.create_consumer_on_stream(config, sanitize_name(topic_of(queue))).await?;
        Ok(JetStreamConsumer { client, messages: consumer.messages().await?, unacked: None })
    }

    async fn remove(&self, layout: &Layout) -> Result<()> {
        self.credits.lock().clear();
        let context = self.context().await?;
        for topic in &layout.topics {
            // Deleting a stream also deletes its consumers.
            context.delete_stream(sanitize_name(topic)).await?;
        }
        Ok(())
    }
}

/// Replaces dots, which are not allowed in the names of streams and consumers.
fn sanitize_name(name: &str) -> String {
    name.replace('.', "_")
}

/// Returns the configuration of a durable push consumer whose messages are shared among its clients.
fn durable_consumer_config(queue: &str, max_ack_pending: i64) -> push::Config {
    push::Config {
        durable_name: Some(sanitize_name(queue)),
        deliver_subject: format!("deliver.{queue}"),
        deliver_group: Some(sanitize_name(queue)),
        deliver_policy: DeliverPolicy::All,
        ack_policy: AckPolicy::Explicit,
        max_ack_pending,
        ..push::Config::default()
    }
}

/// A connection that publishes to JetStream.
#[derive(Debug)]
pub(crate) struct JetStreamProducer {
    context: Arc<jetstream::Context>,
    use_message_ids: bool,
}

/// Resolves once the stream's leader and a follower have the message.
pub(crate) struct Confirm {
    ack: <PublishAckFuture as IntoFuture>::IntoFuture,
    /// Keeps the connection open if the producer is dropped before this confirm resolves.
    _context: Arc<jetstream::Context>,
}

impl Future for Confirm {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        ready!(self.ack.as_mut().poll(context))?;
        Poll::Ready(Ok(()))
    }
}

impl Producer for JetStreamProducer {
    type Error = anyhow::Error;
    type Confirm = Confirm;

    /// Publishes to the stream's only subject, which is the topic name. The routing key is ignored.
    async fn send(&mut self, topic: &str, _: &str, payload: Bytes) -> Result<Confirm> {
        let message = if self.use_message_ids {
            PublishMessage::build().message_id(format!("{:x?}", payload.get(..ID_BYTES)))
        } else {
            PublishMessage::build()
        };
        let ack = self.context.send_publish(topic.to_owned(), message.payload(payload)).await?.into_future();
        Ok(Confirm { ack, _context: Arc::clone(&self.context) })
    }
}

/// A connection that consumes from JetStream.
pub(crate) struct JetStreamConsumer {
    client: Client,
    messages: push::Messages,
    /// A received message whose ack has not been sent yet. Storing it here makes `next` cancel safe.
    unacked: Option<Message>,
}

impl Consumer for JetStreamConsumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        let ack_error = |error| anyhow!("cannot ack: {error}");
        if self.unacked.is_none() {
            self.unacked = self.messages.next().await.transpose()?;
        }
        if let Some(message) = &self.unacked {
            message.ack().await.map_err(ack_error)?;
        }
        let Some(message) = self.unacked.take() else { return Ok(None) };
        let redelivered = message.info().map_err(ack_error)?.delivered > 1;
        Ok(Some(DeliveredMessage { payload: message.message.payload, redelivered }))
    }

    async fn close(self) {
        // Send the buffered acks. If the connection is lost, the server redelivers those messages.
        let _ = self.client.flush().await;
    }
}
