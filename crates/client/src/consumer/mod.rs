//! [`Consumer`] and [`Delivery`]: the application's side of consuming.
//!
//! A delivered message is *leased* to the consumer until the application *settles* it (ack, nack, reject, release). A
//! background task (`driver`) keeps a stream attached, fills the prefetch queue and sends settlements.
//! The *credit* is the maximum number of messages that can be leased to the consumer at a time.

mod driver;
mod flow;
mod held;
mod prefetched;
mod settlements;

use crate::client::Client;
use crate::error::{CallError, ConsumeError, PublishError, SettleError};
use crate::message::Message;
use crate::options::{ConsumerOptions, millis};
use bytes::Bytes;
use driver::Driver;
use futures::{Stream, StreamExt};
use held::HeldLease;
use parking_lot::Mutex;
use prefetched::PrefetchQueue;
use quorate_types::{FailureText, Limits, Millis, Refusal};
use quorate_wire::v1;
use settlements::{PendingSettlement, SettlementQueue};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;

/// Deliveries of a queue, as a stream.
///
/// When the connection breaks, the consumer attaches again through another node, with the same identity. Its unsettled
/// messages are then redelivered immediately, in order and with the next attempt number. Settling an earlier delivery
/// fails with [`SettleError::Detached`] or [`SettleError::Stale`]. Prefetched messages of the broken connection are
/// discarded. With [`ConsumerOptions::keep_leases`], the deliveries that the application has taken stay valid.
///
/// Messages are prefetched up to the credit and up to [`ConsumerOptions::prefetch_bytes`]. Their leases are extended for as
/// long as the application keeps taking deliveries.
///
/// Dropping the consumer detaches it: pending settles are still sent, and prefetched messages are released without using up an
/// attempt. [`Consumer::close`] waits for that.
#[derive(Debug)]
pub struct Consumer {
    attachment: watch::Receiver<Attachment>,
    prefetched: PrefetchQueue,
    shared: Arc<Shared>,
    /// The background task. It ends when it has detached, after [`Self::begin_close`].
    task: JoinHandle<()>,
}

/// The state of a consumer's connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// Number of successful attaches, including the current one.
    pub generation: u64,
    /// False while the consumer is reconnecting.
    pub attached: bool,
    /// Cluster-wide ID of the consumer, for logging.
    pub consumer: String,
    /// ID of the node that delivers the messages.
    pub node: u64,
    /// The credit that the node granted on attach.
    pub credit: u32,
    /// The name of the queue. A consumer of replies gets a new queue with each attach.
    pub queue: String,
}

/// State that the consumer, its deliveries and the background task share.
#[derive(Debug)]
struct Shared {
    client: Client,
    queue: String,
    /// Identifies the consumer across reconnects, so that the cluster can requeue its messages when it attaches again.
    identity: Bytes,
    settlements: Mutex<SettlementQueue>,
    /// Wakes the task: a settlement is queued, the credit has changed, the prefetch queue has room, or the
    /// consumer was closed.
    wake: Notify,
    /// The credit that the application wants; 0 for the node's default.
    credit: AtomicU32,
    /// Number of deliveries that the application has taken.
    taken_count: AtomicU64,
}

impl Client {
    /// Attaches a consumer to a queue.
    ///
    /// Cancel safe: dropping the future leaves no consumer attached.
    ///
    /// # Errors
    /// [`ConsumeError`] if the attach is refused (`QUEUE_NOT_FOUND`, `LIMIT_REACHED`), or does not succeed
    /// within the call timeout.
    pub async fn consume(&self, queue: &str, options: ConsumerOptions) -> Result<Consumer, ConsumeError> {
        Driver::start(self.clone(), queue, options).await.map_err(|error| match error {
            CallError::Refused(refusal) => ConsumeError::Refused(refusal),
            CallError::TimedOut { after, last, .. } => ConsumeError::TimedOut { after, last },
        })
    }
}

impl Consumer {
    /// Returns the next delivery. Cancel safe.
    ///
    /// Returns `None` after a final error. It also returns `None` once [`ConsumerOptions::messages_max`] messages were
    /// delivered, and either all are settled or the connection was lost.
    pub async fn next(&mut self) -> Option<Result<Delivery, ConsumeError>> {
        StreamExt::next(self).await
    }

    /// Watches the state of the connection.
    #[must_use]
    pub fn attachment(&self) -> watch::Receiver<Attachment> {
        self.attachment.clone()
    }

    /// Replaces the credit, which is clamped to between 1 and 65,535.
    ///
    /// Lowering the credit does not end any lease. While the consumer is reconnecting, the credit applies to the next
    /// attach.
    pub fn set_credit(&self, credit: u32) {
        let credit = credit.clamp(1, Limits::default().credit_max);

        self.shared.credit.store(credit, Ordering::Relaxed);
        self.shared.wake.notify_one();
    }

    /// Sends pending settlements, waits up to 5 seconds for their results, and detaches. Unsettled messages are
    /// requeued.
    pub async fn close(mut self) {
        self.begin_close();
        // An error means that the task was dropped with its runtime.
        let _ = (&mut self.task).await;
    }

    /// Ends deliveries. Pending settlements are still sent.
    fn begin_close(&self) {
        self.shared.settlements.lock().closed = true;
        self.shared.wake.notify_one();
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        self.begin_close();
    }
}

impl Stream for Consumer {
    type Item = Result<Delivery, ConsumeError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.prefetched.poll_next(cx, &self.shared.wake);
        if matches!(next, Poll::Ready(Some(Ok(_)))) {
            self.shared.taken_count.fetch_add(1, Ordering::Relaxed);
        }
        next
    }
}

/// A message that is leased to this consumer and must be settled. If it is dropped unsettled, it stays leased until the
/// lease times out or the consumer detaches.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Position of the message in the queue.
    pub position: u64,
    /// The delivery attempt, counted from 1.
    pub attempt: u32,
    /// Number of earlier attempts that were revoked because another message with the same key failed. They do not count
    /// towards the queue's maximum.
    pub revocations: u32,
    /// The topic that the message belongs to.
    pub topic: Arc<str>,
    /// Offset of the message in its topic.
    pub offset: u64,
    /// When the message was stored.
    pub timestamp: Millis,
    /// The message.
    pub message: Message,
    /// Number of the attach that received the message. Unlike [`Attachment::generation`], it counts failed attaches.
    epoch: u64,
    /// `None` unless the consumer keeps its leases.
    held: Option<Arc<HeldLease>>,
    /// The text that a nack or reject sends.
    failure: Option<FailureText>,
    shared: Arc<Shared>,
}

impl Delivery {
    /// Marks the message as processed. The ack is final once the future resolves to `Ok`. It is sent even if the future
    /// is dropped.
    pub fn ack(&self) -> SettleFuture {
        self.settle(v1::Verdict::Ack, None)
    }

    /// Replies to this message, which must be a request. You still have to settle the delivery.
    ///
    /// # Errors
    /// See [`Client::reply`].
    pub async fn reply(&self, reply: Message) -> Result<(), PublishError> {
        self.shared.client.reply(&self.message, reply).await
    }

    /// Sets the text with which a nack or reject of this delivery explains the failure, also in a [`crate::Commit`]:
    /// `delivery.with_failure(error).nack()`.
    ///
    /// The text is stored if that settlement makes the message a dead letter. It is cut to one line of 256 bytes.
    #[must_use]
    pub fn with_failure(self, failure: impl std::fmt::Display) -> Self {
        Self { failure: FailureText::sanitize(&failure.to_string()), ..self }
    }

    /// Reports that processing failed. The message is requeued at its original position and redelivered after the
    /// queue's backoff. If this was its last attempt, it becomes a dead letter.
    pub fn nack(&self) -> SettleFuture {
        self.settle(v1::Verdict::Nack, None)
    }

    /// Like [`Self::nack`], but overrides the backoff with `delay`, in whole milliseconds. A delay above 7 days is
    /// refused.
    pub fn nack_after(&self, delay: Duration) -> SettleFuture {
        if delay > Limits::NACK_DELAY_MAX {
            // Checked here because the node would refuse all other settlements of the same request too.
            return SettleFuture::refused(format!(
                "nack delay {} ms exceeds the maximum of {} ms (7 days)",
                delay.as_millis(),
                Limits::NACK_DELAY_MAX.as_millis()
            ));
        }
        self.settle(v1::Verdict::Nack, Some(millis(delay)))
    }

    /// Reports that the message can never be processed. It becomes a dead letter if its queue has `keep-rejected` or
    /// `dead-letter-exchange`, and is dropped otherwise.
    pub fn reject(&self) -> SettleFuture {
        self.settle(v1::Verdict::Reject, None)
    }

    /// Requeues a message whose processing has not started. It is ready again immediately, and the attempt does not
    /// count.
    pub fn release(&self) -> SettleFuture {
        self.settle(v1::Verdict::Release, None)
    }

    /// Extends the lease to a full consumer timeout from now. You still have to settle the delivery.
    pub fn extend(&self) -> SettleFuture {
        self.settle(v1::Verdict::Extend, None)
    }

    /// The queue, the identity of its consumer, and the epoch of the attach that has the lease.
    pub(crate) fn lease_holder(&self) -> (String, Bytes, u64) {
        let epoch = self.shared.settlements.lock().holder_epoch(self.epoch);
        (self.shared.queue.clone(), self.shared.identity.clone(), epoch)
    }

    /// The failure text to send with a verdict. Empty unless the verdict reports a failure.
    pub(crate) fn failure_for(&self, verdict: v1::Verdict) -> String {
        match (&self.failure, verdict) {
            (Some(failure), v1::Verdict::Nack | v1::Verdict::Reject) => failure.to_string(),
            _ => String::new(),
        }
    }

    fn settle(&self, verdict: v1::Verdict, delay_ms: Option<u64>) -> SettleFuture {
        let (result_sender, receiver) = oneshot::channel();
        self.enqueue(verdict, delay_ms, Some(result_sender));
        SettleFuture(receiver)
    }

    /// Queues a settlement for the background task. `result_sender` receives the outcome.
    fn enqueue(
        &self,
        verdict: v1::Verdict,
        delay_ms: Option<u64>,
        result_sender: Option<oneshot::Sender<Result<(), SettleError>>>,
    ) {
        let pending = PendingSettlement {
            epoch: self.epoch,
            position: self.position,
            attempt: self.attempt,
            verdict,
            delay_ms,
            failure: self.failure_for(verdict),
            retried: false,
            result_sender,
            _held: self.held.clone(),
        };
        let was_empty = self.shared.settlements.lock().push(pending);
        if was_empty {
            self.shared.wake.notify_one();
        }
    }
}

/// Resolves when a settlement is durable or has failed. Dropping the future does not cancel the settlement.
#[derive(Debug)]
pub struct SettleFuture(oneshot::Receiver<Result<(), SettleError>>);

impl SettleFuture {
    fn refused(text: String) -> Self {
        let (result_sender, receiver) = oneshot::channel();
        let _ = result_sender.send(Err(SettleError::Refused(Refusal::invalid(text))));
        Self(receiver)
    }
}

impl Future for SettleFuture {
    type Output = Result<(), SettleError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // If the task was dropped with its runtime, the outcome is unknown.
        Pin::new(&mut self.0).poll(cx).map(|done| done.unwrap_or(Err(SettleError::Detached { sent: true })))
    }
}
