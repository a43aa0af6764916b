//! [`Publisher`]: a handle that fills batches, and a background task that sends them.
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
mod handle;
mod producer;
mod queue;
mod unconfirmed;

pub use producer::{Producer, Sequenced};

use crate::client::Client;
use crate::commit::Commit;
use crate::error::PublishError;
use crate::message::{Message, Receipt};
use crate::options::PublisherOptions;
use batch::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, ConfirmSender, has_message_id};
use bytes::Bytes;
use handle::{Handle, Shared};
use queue::Queue;
use quorate_types::{Reason, Refusal, RoutingKey, TopicName};
use quorate_wire::{CLIENT_BYTES_MAX, v1};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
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
/// When the last clone is dropped, queued messages are still sent in the background while the runtime is running. Call
/// [`Publisher::flush`] to wait for them.
#[derive(Clone, Debug)]
pub struct Publisher {
    handle: Arc<Handle>,
}

impl Client {
    /// Creates a publisher. It connects when the first message is published.
    #[must_use]
    pub fn publisher(&self, options: PublisherOptions) -> Publisher {
        Publisher { handle: Handle::spawn(self.clone(), options, None) }
    }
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
    /// `Refused` if the topic or routing key is invalid, or the message is too large. `NotSent` if the window stays full
    /// for the publisher's timeout.
    pub async fn send(&self, topic: &str, message: Message) -> Result<Confirmation, PublishError> {
        let message = validate_message(topic, message)?;
        let bytes = encoded_bytes(&message)?;
        Ok(self.handle.send(topic, &[message], bytes, None).await?.confirmation)
    }

    /// Queues many messages for one topic, split into *parts* of at most 1,000 messages and 1 MiB. Each part is stored
    /// atomically and has one confirmation. A larger message, or one with an ID, is a part of its own.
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

        let mut confirmations = Vec::new();
        if let Err(error) = self.handle.send_all(topic, encoded, &mut confirmations).await {
            // Queued messages will be stored. Failing the entire call would make a retry duplicate them.
            if confirmations.is_empty() {
                return Err(error);
            }
            confirmations.push(Confirmation::failed(error));
        }
        Ok(BatchConfirmation { confirmations })
    }

    /// Publishes many messages to one topic, and waits until all are durable and routed. Returns one receipt per part, in
    /// order. See [`Publisher::send_batch`].
    ///
    /// # Errors
    /// The first error. Messages in other parts may be stored.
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
    /// [`PublishError`]. After `Refused` or `NotSent`, no part of the commit was applied. `STALE_LEASE` means that a
    /// lease had ended: its message was already settled, or is redelivered. After other errors, the commit may have
    /// been applied, in which case its settled messages are never redelivered.
    pub async fn commit(&self, commit: Commit) -> Result<Vec<Receipt>, PublishError> {
        self.send_commit(commit).await?.await
    }

    /// Queues a commit after all earlier messages, waiting for room in the window. To pipeline, await the confirmation
    /// later.
    ///
    /// # Errors
    /// As for [`Publisher::send`].
    pub async fn send_commit(&self, commit: Commit) -> Result<CommitConfirmation, PublishError> {
        Ok(self.handle.commit(ValidCommit::new(commit)?, None).await?.confirmation)
    }

    /// Waits until every earlier message has been confirmed, has been refused, or has timed out. Does not wait for
    /// messages that are published after the call.
    pub async fn flush(&self) {
        self.handle.flush().await;
    }
}

impl Handle {
    /// Queues messages that are stored together. `requested` is as for [`Self::enqueue`].
    async fn send(
        &self,
        topic: &str,
        messages: &[v1::Message],
        bytes: usize,
        requested: Option<u64>,
    ) -> Result<Sequenced<Confirmation>, PublishError> {
        let put = |queue: &mut Queue, sequence, waiter| match sequence {
            Some(sequence) => queue.put_numbered(sequence, topic, messages, waiter),
            None => queue.put(topic, messages, bytes, waiter),
        };
        let size = (messages.len(), bytes);
        let (sequence, receiver) = self.enqueue(size, requested, ConfirmSender::Messages, put).await?;
        Ok(Sequenced { sequence, confirmation: Confirmation(receiver) })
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
        let messages_max = BATCH_MESSAGES_MAX.min(self.window_messages());
        while rest.peek().is_some() {
            let (mut part, mut bytes, mut has_id) = (Vec::new(), 0, false);
            while let Some((size, message)) = rest.next_if(|(size, message)| {
                let fits = part.len() < messages_max && bytes + size <= BATCH_BYTES_MAX;
                part.is_empty() || (fits && !has_id && !has_message_id(message))
            }) {
                has_id = has_message_id(&message);
                part.push(message);
                bytes += size;
            }
            confirmations.push(self.send(topic, &part, bytes, None).await?.confirmation);
        }
        Ok(())
    }

    /// Queues a commit. `requested` is as for [`Self::enqueue`].
    async fn commit(
        &self,
        commit: ValidCommit,
        requested: Option<u64>,
    ) -> Result<Sequenced<CommitConfirmation>, PublishError> {
        let ValidCommit { settlements, messages, bytes } = commit;
        let size = (messages.len().max(1), bytes);
        let put =
            |queue: &mut Queue, sequence, waiter| queue.put_commit(sequence, settlements, &messages, waiter);
        let (sequence, receiver) = self.enqueue(size, requested, ConfirmSender::Commit, put).await?;
        Ok(Sequenced { sequence, confirmation: CommitConfirmation(receiver) })
    }
}

/// A commit that has passed the local checks.
struct ValidCommit {
    settlements: v1::Commit,
    messages: Vec<(String, v1::Message)>,
    bytes: usize,
}

impl ValidCommit {
    fn new(commit: Commit) -> Result<Self, PublishError> {
        let (settlements, publishes) = commit.into_parts();
        let mut messages = Vec::with_capacity(publishes.len());
        let (mut bytes, mut topic_bytes) = (0, 0);
        for (topic, message) in publishes {
            let message = validate_message(&topic, message)?;
            bytes += encoded_bytes(&message)?;
            topic_bytes += topic.len() + PER_MESSAGE_BYTES;
            messages.push((topic, message));
        }
        check_request_size("commit", bytes + topic_bytes + prost::Message::encoded_len(&settlements))?;
        Ok(Self { settlements, messages, bytes })
    }
}

fn invalid(text: impl std::fmt::Display) -> PublishError {
    PublishError::Refused(Refusal::invalid(text))
}

fn validate_message(topic: &str, message: Message) -> Result<v1::Message, PublishError> {
    TopicName::parse(topic).map_err(invalid)?;
    RoutingKey::parse(&message.routing_key).map_err(invalid)?;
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
        Pin::new(&mut self.0).poll(cx).map(|result| result.unwrap_or(Err(PublishError::Closed)))
    }
}

/// Resolves when a commit is durable, has failed, or has timed out. Dropping the future does not cancel the commit.
#[derive(Debug)]
pub struct CommitConfirmation(oneshot::Receiver<Result<Vec<Receipt>, PublishError>>);

impl Future for CommitConfirmation {
    type Output = Result<Vec<Receipt>, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|result| result.unwrap_or(Err(PublishError::Closed)))
    }
}

/// The confirmations of [`Publisher::send_batch`]: one for each part of the batch.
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
        let mut results = Vec::with_capacity(self.confirmations.len());
        for confirmation in self.confirmations {
            results.push(confirmation.await);
        }
        results.into_iter().collect()
    }

    /// Returns one confirmation per part, in order. The last one may stand for all messages that were not queued.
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

impl std::iter::Sum for Permits {
    fn sum<I: Iterator<Item = Self>>(permits: I) -> Self {
        let add = |a: Self, b: Self| Self { messages: a.messages + b.messages, bytes: a.bytes + b.bytes };
        permits.fold(Self::default(), add)
    }
}

/// The wire encoding of a message or a topic name.
type Encoded = Bytes;
