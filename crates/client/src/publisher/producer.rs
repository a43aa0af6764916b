//! [`Producer`], a named publisher whose sequence numbers survive a restart of the program.

use super::handle::Handle;
use super::{CommitConfirmation, Confirmation, PER_MESSAGE_BYTES, ValidCommit};
use super::{check_request_size, encoded_bytes, invalid, validate_message};
use crate::client::Client;
use crate::commit::Commit;
use crate::error::{CallError, PublishError};
use crate::message::{Message, Receipt};
use crate::options::{ProducerOptions, PublisherOptions, millis};
use quorate_wire::v1;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Upper limit of `window_messages`, and therefore of unconfirmed requests. The cluster caches up to this many results
/// per session, so a retry normally gets its original result.
const WINDOW_MAX: u32 = 10_000;
/// Placeholder for `session_timeout`, which is unused because a producer never opens another session.
const SESSION_TIMEOUT_UNUSED: Duration = Duration::ZERO;

/// A named publisher that avoids duplicates across restarts of the program.
///
/// Each request has a sequence number, counted from 1. The cluster stores each number once, even if the program, a node
/// or a connection fails:
///
/// ```no_run
/// # use quorate_client::{Client, Message, ProducerOptions, PublishError};
/// # async fn ingest(client: Client, lines: Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
/// let producer = client.producer("ingest", ProducerOptions::default()).await?;
/// for (number, line) in (1..).zip(lines) {
///     match producer.publish_at(number, "lines", [Message::new(line)]).await {
///         Ok(_) | Err(PublishError::Duplicate) => {}
///         Err(error) => return Err(error.into()),
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// If this program is killed and restarted, it still stores each line once. It can resume at any number up to
/// [`Producer::last_sequence`] + 1.
///
/// A refused request does not use its number, so [`PublishError::Duplicate`] always means that the request is stored. To keep
/// the order, all later requests of this instance fail with the same refusal. Open the producer again, and continue after
/// its [`Producer::last_sequence`].
///
/// When the producer is opened again, in this process or another, this instance fails permanently with
/// `PRODUCER_FENCED`. If the producer has expired or was deleted, it fails with `PRODUCER_EXPIRED`. In both cases,
/// unconfirmed messages that may have been stored fail with [`PublishError::OutcomeUnknown`].
///
/// Cheap to clone. Clones share their message order, window and sequence numbers.
#[derive(Clone, Debug)]
pub struct Producer {
    handle: Arc<Handle>,
    epoch: u64,
    last_sequence: u64,
}

/// A confirmation with the sequence number of its request. Resolves to the result of the confirmation.
#[derive(Debug)]
pub struct Sequenced<C> {
    pub(super) sequence: u64,
    pub(super) confirmation: C,
}

impl<C> Sequenced<C> {
    /// The request's sequence number. To get the result again, pass it to [`Producer::publish_at`] with the same
    /// messages.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.sequence
    }
}

impl<C: Future + Unpin> Future for Sequenced<C> {
    type Output = C::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.confirmation).poll(cx)
    }
}

impl Client {
    /// Opens or resumes a producer, and fences its previous instance.
    ///
    /// # Errors
    /// [`CallError`]: `LIMIT_REACHED`, `VHOST_NOT_FOUND`, `INVALID_ARGUMENT`, `PRODUCER_FENCED` if another instance
    /// opened it concurrently, or no answer.
    pub async fn producer(&self, name: &str, options: ProducerOptions) -> Result<Producer, CallError> {
        let request = v1::OpenProducerRequest {
            vhost: self.vhost_name(),
            producer: name.to_owned(),
            instance: self.random_identity(),
            timeout_ms: millis(options.expiry),
        };
        let opened = self.call(request, async |node, r| node.publisher().open_producer(r).await).await?;
        let options = PublisherOptions {
            window_messages: options.window_messages.min(WINDOW_MAX),
            window_bytes: options.window_bytes,
            timeout: options.timeout,
            session_timeout: SESSION_TIMEOUT_UNUSED,
            prefer_leader: options.prefer_leader,
            mandatory: options.mandatory,
        };
        let (epoch, last_sequence) = (opened.epoch, opened.last_sequence);
        let handle = Handle::spawn(self.clone(), options, Some(opened));
        Ok(Producer { handle, epoch, last_sequence })
    }
}

impl Producer {
    /// Number of times that the producer has been opened, including this time.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The last sequence number that was stored when the producer was opened. 0 if none.
    #[must_use]
    pub fn last_sequence(&self) -> u64 {
        self.last_sequence
    }

    /// Publishes messages to one topic atomically with the next sequence number, and waits until they are durable and
    /// routed.
    ///
    /// # Errors
    /// [`PublishError`]; its variants say whether the messages may be stored.
    pub async fn publish(
        &self,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Receipt, PublishError> {
        self.send(topic, messages).await?.await
    }

    /// Publishes with a given sequence number. If the number was already used, `messages` are not stored, and the
    /// original result is returned. Pass the same messages again, because [`Receipt::count`] is taken from `messages`.
    ///
    /// # Errors
    /// [`PublishError`]; `Duplicate` if the number was already used and its result is no longer cached.
    pub async fn publish_at(
        &self,
        sequence: u64,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Receipt, PublishError> {
        self.send_at(sequence, topic, messages).await?.await
    }

    /// Queues messages with the next sequence number, waiting for room in the window. To pipeline, await the
    /// confirmations later.
    ///
    /// # Errors
    /// `Refused` if local validation fails, which uses up no number. `NotSent` if the window stays full for the
    /// producer's timeout.
    pub async fn send(
        &self,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Sequenced<Confirmation>, PublishError> {
        self.enqueue(None, topic, messages).await
    }

    /// Like [`Producer::send`], with a given sequence number: the next one, or one that was already used.
    ///
    /// # Errors
    /// As for [`Producer::send`]; `INVALID_ARGUMENT` if the number would leave a gap.
    pub async fn send_at(
        &self,
        sequence: u64,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Sequenced<Confirmation>, PublishError> {
        self.enqueue(Some(sequence), topic, messages).await
    }

    /// Applies a commit with the next sequence number.
    ///
    /// # Errors
    /// See [`Publisher::commit`](crate::Publisher::commit).
    pub async fn commit(&self, commit: Commit) -> Result<Vec<Receipt>, PublishError> {
        self.send_commit(None, commit).await?.await
    }

    /// Queues a commit with the given sequence number, or with the next one.
    ///
    /// # Errors
    /// As for [`Producer::send_at`].
    pub async fn send_commit(
        &self,
        sequence: Option<u64>,
        commit: Commit,
    ) -> Result<Sequenced<CommitConfirmation>, PublishError> {
        self.handle.commit(ValidCommit::new(commit)?, sequence).await
    }

    /// Waits until every earlier request has been confirmed, has been refused, or has timed out.
    pub async fn flush(&self) {
        self.handle.flush().await;
    }

    async fn enqueue(
        &self,
        requested: Option<u64>,
        topic: &str,
        messages: impl IntoIterator<Item = Message>,
    ) -> Result<Sequenced<Confirmation>, PublishError> {
        let messages: Vec<v1::Message> =
            messages.into_iter().map(|message| validate_message(topic, message)).collect::<Result<_, _>>()?;
        let (count, most) = (messages.len(), self.handle.window_messages());
        if count == 0 || count > most {
            let text =
                format!("the request has {count} messages; it must have 1 to {most} (the window size)");
            return Err(invalid(text));
        }
        let bytes = messages.iter().map(encoded_bytes).sum::<Result<usize, _>>()?;
        check_request_size("request", bytes + count * PER_MESSAGE_BYTES)?;
        self.handle.send(topic, &messages, bytes, requested).await
    }
}
