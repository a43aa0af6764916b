//! [`Publisher`]: a handle that fills batches, and a background task per shard that sends them.
//!
//! The handle encodes a message and adds it to the newest queued *batch*, which becomes one request. The task takes
//! batches, gives them sequence numbers in the publisher's session, and keeps them until they are answered. While
//! several requests are in flight, new messages share the next batch, even across topics. Batches therefore grow with
//! the load, and an idle publisher adds no delay.
//!
//! The *window* limits the number and size of unconfirmed messages. Publishing waits while it is full.

mod batch;
mod driver;
mod flush;
mod producer;
mod queue;
mod shard_publisher;
mod shard_router;
mod unconfirmed;

pub use producer::{Producer, Sequenced};

use crate::client::Client;
use crate::commit::Commit;
use crate::error::PublishError;
use crate::message::{Message, Receipt};
use crate::options::PublisherOptions;
use batch::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ConfirmSender};
use bytes::Bytes;
use queue::Queue;
use quorate_types::{Reason, Refusal, Subject, TopicName};
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use shard_publisher::{ShardPublisher, Shared};
use shard_router::ShardRouter;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::oneshot;

/// Maximum size of an encoded message: the request size limit, minus room for the request's other fields.
const MESSAGE_BYTES_MAX: usize = CLIENT_BYTES_MAX - (64 << 10);

/// Upper bound on the protobuf framing that a request adds to a message and its topic.
const PER_MESSAGE_BYTES: usize = 32;

/// Publishes messages, in the order of the calls, each exactly once.
///
/// Cheap to clone. Clones share their session, message order and window. After a lost connection, the publisher tries
/// all nodes in turn. It resends unconfirmed messages with their original sequence numbers, so no message is stored
/// twice.
///
/// In a namespace with several shards, each shard has its own session and order. A message is sent to the home shard of
/// its topic or, if the topic is spread by key, to the shard of its key. Without a key, the message ID selects the
/// shard. Messages with neither are distributed round-robin. The publisher caches which topics are spread. If a
/// recreated topic makes the cache stale, one message fails with `WRONG_SHARD` and the cache is refreshed.
///
/// When the last clone is dropped, queued messages are still sent in the background while the runtime is running. Call
/// [`Publisher::flush`] to wait for them.
#[derive(Clone, Debug)]
pub struct Publisher {
    router: Arc<ShardRouter>,
}

pub(crate) fn start(client: Client, options: PublisherOptions) -> Publisher {
    Publisher { router: Arc::new(ShardRouter::new(client, options)) }
}

impl Publisher {
    /// Publishes a message and waits until it is durable and routed.
    ///
    /// If the future is dropped after it was polled, the message may or may not be published. See [`Publisher::send`].
    ///
    /// # Errors
    /// [`PublishError`]; its variants say whether the message may be stored.
    pub async fn publish(&self, topic: &str, message: Message) -> Result<Receipt, PublishError> {
        self.send(topic, message).await?.await
    }

    /// Queues a message, waiting for room in the window. To pipeline, await the confirmation later, or not at all.
    ///
    /// # Errors
    /// `Refused` if the topic or subject is invalid, or the message is too large. `NotSent` if the window stays full
    /// for the publisher's timeout.
    pub async fn send(&self, topic: &str, message: Message) -> Result<Confirmation, PublishError> {
        let message = validate_message(topic, message)?;
        let bytes = encoded_bytes(&message)?;
        let shard_publisher = self.router.publisher_for(self.router.shard_of(topic, &message).await?).await?;
        shard_publisher.send(topic, &[message], bytes).await
    }

    /// Queues many messages for one topic, with one confirmation per request instead of one per message. Each request
    /// is stored atomically. A message with an ID has its own confirmation. For a spread topic, the confirmations of
    /// messages without a key come first, followed by the confirmations of each shard.
    ///
    /// # Errors
    /// As for [`Publisher::send`], in which case no message is published. If an error occurs after some messages were
    /// queued, the last confirmation reports it for the remaining messages.
    pub async fn send_batch(
        &self,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<BatchConfirmation, PublishError> {
        // Consume the iterator before the first await, so that it does not have to be `Send`.
        let mut encoded = Vec::new();
        for message in messages {
            let message = validate_message(topic, message)?;
            encoded.push((encoded_bytes(&message)?, message));
        }
        let mut by_shard: BTreeMap<Option<u32>, Vec<(usize, v1::Message)>> = BTreeMap::new();
        for (bytes, message) in encoded {
            let shard = self.router.shard_of(topic, &message).await?;
            by_shard.entry(shard).or_default().push((bytes, message));
        }
        let mut confirmations = Vec::new();
        for (shard, messages) in by_shard {
            let sent = async {
                self.router.publisher_for(shard).await?.send_all(topic, messages, &mut confirmations).await
            };
            if let Err(error) = sent.await {
                // Queued messages will be stored. Failing the entire call would make a retry duplicate them.
                if confirmations.is_empty() {
                    return Err(error);
                }
                confirmations.push(Confirmation::failed(error));
                break;
            }
        }
        Ok(BatchConfirmation { confirmations })
    }

    /// Publishes many messages to one topic, and waits until all are durable and routed. Returns one receipt per
    /// request, in order.
    ///
    /// # Errors
    /// The first error. Messages in other requests may be stored.
    pub async fn publish_batch(
        &self,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Vec<Receipt>, PublishError> {
        self.send_batch(topic, messages).await?.receipts().await
    }

    /// Applies a commit and waits until it is durable. Returns the receipts of its messages, in order. Consecutive
    /// messages to the same topic share a receipt, unless they have an ID.
    ///
    /// # Errors
    /// [`PublishError`]. After `Refused`, no part of the commit was applied. `STALE_LEASE` means that a lease had ended
    /// and its message is redelivered. After other errors, the commit may have been applied, in which case its settled
    /// messages are never redelivered.
    pub async fn commit(&self, commit: Commit) -> Result<Vec<Receipt>, PublishError> {
        self.send_commit(commit).await?.await
    }

    /// Queues a commit after all earlier messages, waiting for room in the window. To pipeline, await the confirmation
    /// later.
    ///
    /// # Errors
    /// As for [`Publisher::send`].
    pub async fn send_commit(&self, commit: Commit) -> Result<CommitConfirmation, PublishError> {
        let (commit, publishes) = CommitMessages::from_commit(commit)?;
        let mut shard = publishes.settlement_shard()?;
        for (topic, message) in &publishes.messages {
            let Some(other) = self.router.shard_of(topic, message).await? else { continue };
            let first = *shard.get_or_insert(other);
            if first != other {
                return Err(cross_shard_error(first, (topic, other)));
            }
        }
        self.router
            .publisher_for(shard)
            .await?
            .commit(commit, publishes, |_| Ok(None))
            .await
            .map(|(confirmation, _)| confirmation)
    }

    /// Waits until every earlier message has been confirmed, has been refused, or has timed out. Does not wait for
    /// messages that are published after the call.
    pub async fn flush(&self) {
        self.router.flush().await;
    }
}

impl ShardPublisher {
    async fn send(
        &self,
        topic: &str,
        messages: &[v1::Message],
        bytes: usize,
    ) -> Result<Confirmation, PublishError> {
        let permits = (messages.len(), bytes);
        self.window().reserve(permits.0, permits.1).await?;
        let (sender, receiver) = oneshot::channel();
        self.enqueue(permits, ConfirmSender::Messages(sender), |queue, waiter| {
            Ok((queue.put(topic, messages, bytes, waiter), ()))
        })?;
        Ok(Confirmation(receiver))
    }

    /// Queues messages for one topic, given with their sizes, in as few parts as possible. A message with an ID is a
    /// part of its own.
    async fn send_all(
        &self,
        topic: &str,
        messages: Vec<(usize, v1::Message)>,
        confirmations: &mut Vec<Confirmation>,
    ) -> Result<(), PublishError> {
        let mut rest = messages.into_iter().peekable();
        let messages_max = BATCH_MESSAGES_MAX.min(self.window().messages_max());
        while rest.peek().is_some() {
            let (mut part, mut bytes, mut has_id) = (Vec::new(), 0, false);
            while let Some((size, message)) = rest.next_if(|(size, message)| {
                let fits = part.len() < messages_max && bytes + size <= BATCH_BYTES_MAX;
                part.is_empty() || (fits && !has_id && message.message_id.is_empty())
            }) {
                has_id = !message.message_id.is_empty();
                part.push(message);
                bytes += size;
            }
            confirmations.push(self.send(topic, &part, bytes).await?);
        }
        Ok(())
    }

    /// Queues a commit. `assign_sequence` returns its sequence number if the publisher is a producer.
    async fn commit(
        &self,
        commit: v1::Commit,
        publishes: CommitMessages,
        assign_sequence: impl FnOnce(&mut Queue) -> Result<Option<u64>, PublishError>,
    ) -> Result<(CommitConfirmation, Option<u64>), PublishError> {
        let CommitMessages { messages, bytes, .. } = publishes;
        // A commit with more messages than the window takes the entire window, and must not release more than that.
        let permits = (messages.len().clamp(1, self.window().messages_max()), bytes);
        self.window().reserve(permits.0, permits.1).await?;
        let (sender, receiver) = oneshot::channel();
        let sequence = self.enqueue(permits, ConfirmSender::Commit(sender), |queue, waiter| {
            let sequence = assign_sequence(queue)?;
            Ok((queue.put_commit(sequence, commit, &messages, waiter), sequence))
        })?;
        Ok((CommitConfirmation(receiver), sequence))
    }
}

/// The validated messages of a commit, and the shards of its settlements.
struct CommitMessages {
    messages: Vec<(String, v1::Message)>,
    bytes: usize,
    settlement_shards: BTreeSet<u32>,
}

impl CommitMessages {
    fn from_commit(commit: Commit) -> Result<(v1::Commit, Self), PublishError> {
        let settlement_shards = commit.shards();
        let (commit, publishes) = commit.into_parts();
        let mut messages = Vec::with_capacity(publishes.len());
        let (mut bytes, mut topic_bytes) = (0, 0);
        for (topic, message) in publishes {
            let message = validate_message(&topic, message)?;
            bytes += encoded_bytes(&message)?;
            topic_bytes += topic.len() + PER_MESSAGE_BYTES;
            messages.push((topic, message));
        }
        check_request_size("commit", bytes + topic_bytes + prost::Message::encoded_len(&commit))?;
        Ok((commit, Self { messages, bytes, settlement_shards }))
    }

    /// The shard of the settlements, if there are any. Fails if they are on several shards.
    fn settlement_shard(&self) -> Result<Option<u32>, PublishError> {
        let mut shards = self.settlement_shards.iter();
        match (shards.next(), shards.next()) {
            (Some(one), Some(other)) => {
                let text = format!(
                    "a commit can involve only one shard, but its deliveries are from shard {one} and shard {other}: commit them separately"
                );
                Err(PublishError::Refused(Refusal::new(Reason::CrossShard, text)))
            }
            (one, _) => Ok(one.copied()),
        }
    }
}

fn cross_shard_error(first: u32, (topic, other): (&str, u32)) -> PublishError {
    let text = format!(
        "a commit can involve only one shard, but this one involves shard {first} and, through topic {topic}, shard {other}: use topics with the same home shard, or spread topics and the same key"
    );
    PublishError::Refused(Refusal::new(Reason::CrossShard, text))
}

fn validate_message(topic: &str, message: Message) -> Result<v1::Message, PublishError> {
    let invalid = |text: String| PublishError::Refused(Refusal::new(Reason::InvalidArgument, text));
    TopicName::parse(topic).map_err(|e| invalid(e.to_string()))?;
    Subject::parse(&message.subject).map_err(|e| invalid(e.to_string()))?;
    Ok(message.into())
}

fn encoded_bytes(message: &v1::Message) -> Result<usize, PublishError> {
    let bytes = prost::Message::encoded_len(message);
    if bytes > MESSAGE_BYTES_MAX {
        let text = format!(
            "the encoded message has {bytes} bytes, which exceeds the request limit of {MESSAGE_BYTES_MAX}"
        );
        return Err(PublishError::Refused(Refusal::new(Reason::MessageTooLarge, text)));
    }
    Ok(bytes)
}

/// Refuses an oversized request locally. The connection would reject it on every retry.
fn check_request_size(what: &str, bytes: usize) -> Result<(), PublishError> {
    if bytes > MESSAGE_BYTES_MAX {
        let text = format!(
            "the encoded {what} has {bytes} bytes, which exceeds the request limit of {MESSAGE_BYTES_MAX}: send fewer messages at a time"
        );
        return Err(PublishError::Refused(Refusal::new(Reason::MessageTooLarge, text)));
    }
    Ok(())
}

/// Resolves when a message or a part of a batch is durable and routed, has failed, or has timed out. Dropping the
/// future does not cancel the publish.
#[derive(Debug)]
pub struct Confirmation(oneshot::Receiver<Result<Receipt, PublishError>>);

impl Confirmation {
    /// A confirmation that has already failed, for messages that were not queued.
    fn failed(error: PublishError) -> Self {
        let (sender, receiver) = oneshot::channel();
        // Cannot fail: the receiver is still alive.
        drop(sender.send(Err(error)));
        Self(receiver)
    }
}

impl Future for Confirmation {
    type Output = Result<Receipt, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(result.unwrap_or(Err(PublishError::Closed)))
    }
}

/// Resolves when a commit is durable, has failed, or has timed out. Dropping the future does not cancel the commit.
#[derive(Debug)]
pub struct CommitConfirmation(oneshot::Receiver<Result<Vec<Receipt>, PublishError>>);

impl Future for CommitConfirmation {
    type Output = Result<Vec<Receipt>, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready(result.unwrap_or(Err(PublishError::Closed)))
    }
}

/// The confirmations of [`Publisher::send_batch`]: one for each request.
#[derive(Debug)]
pub struct BatchConfirmation {
    confirmations: Vec<Confirmation>,
}

impl BatchConfirmation {
    /// Waits for all confirmations, and returns their receipts.
    ///
    /// # Errors
    /// The first error, after all confirmations have resolved.
    pub async fn receipts(self) -> Result<Vec<Receipt>, PublishError> {
        let mut receipts = Vec::with_capacity(self.confirmations.len());
        let mut first_error = None;
        for confirmation in self.confirmations {
            match confirmation.await {
                Ok(receipt) => receipts.push(receipt),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(receipts), Err)
    }

    /// Returns one confirmation per request, in order. The last one may stand for all messages that were not queued.
    #[must_use]
    pub fn into_parts(self) -> Vec<Confirmation> {
        self.confirmations
    }
}

/// An amount of window capacity that is released.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Permits {
    messages: usize,
    bytes: usize,
}

impl std::ops::AddAssign for Permits {
    fn add_assign(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

/// The wire encoding of a message or a topic name.
type Encoded = Bytes;
