//! Consuming: a handle that yields deliveries, and a task that keeps the consumer attached and sends settlements.

mod driver;
mod flow;
mod prefetched;
mod settles;
mod sources;

use crate::client::Client;
use crate::error::{CallError, ConsumeError, SettleError};
use crate::message::Message;
use bytes::Bytes;
use futures::Stream;
use quorate_types::{Limits, Millis, Reason, Refusal};
use quorate_wire::v1;
use settles::{Pending, Settles};
use sources::Source;
pub(crate) use sources::start;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// Deliveries of a subscription, as a stream.
///
/// When the connection breaks, the consumer attaches again through another node, with the same identity. Its unsettled messages
/// are then redelivered at once, in order and with the next attempt number. Settling an earlier delivery fails with
/// [`SettleError::Detached`] or [`SettleError::Stale`]. Prefetched messages of the broken connection are discarded.
///
/// In a namespace with several shards the consumer attaches to each shard and merges their deliveries. Order is kept within a shard,
/// and therefore for each key and each topic that is not spread. The shards share the credit, with at least 1 each.
///
/// Messages are prefetched up to the credit and up to [`crate::ConsumerOptions::prefetch_bytes`]. Their leases are extended for as
/// long as the application keeps taking deliveries.
///
/// Dropping the consumer detaches it: pending settles are still sent, and prefetched messages are released without using up an
/// attempt. [`Consumer::close`] waits for that.
#[derive(Debug)]
pub struct Consumer {
    /// Index of the source that is polled first, so that the shards take turns.
    next_source: usize,
    /// In order of shards: one for each.
    sources: Vec<Source>,
    /// An error was handed out: nothing comes after it.
    failed: bool,
}

/// How a consumer is attached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attachment {
    /// How many times it has attached, the present one included.
    pub generation: u64,
    /// Whether it is attached now, and not between two attachments.
    pub attached: bool,
    /// The consumer's id in the cluster, for logs.
    pub consumer: String,
    /// The node whose replica delivers.
    pub node: u64,
    /// The credit, as granted when it attached. Of several shards this one's share.
    pub credit: u32,
    /// The shard that it takes from.
    pub shard: u32,
}

/// What the handles and the task share.
#[derive(Debug)]
struct Shared {
    client: Client,
    subscription: String,
    /// Who this consumer is, through all its connections: the cluster takes the former one's messages back when it
    /// attaches again.
    identity: Bytes,
    settles: Mutex<Settles>,
    /// There is something to settle, the credit was changed, or the consumer was closed.
    asked: Notify,
    /// The credit that the application wants on this shard; 0 for the node's default.
    credit: AtomicU32,
    /// Deliveries that the caller took.
    taken: AtomicU64,
}

impl Shared {
    fn settles(&self) -> MutexGuard<'_, Settles> {
        self.settles.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the consumer is closed, whether something waits to be settled, and how many requests are unanswered.
    fn look(&self) -> (bool, bool, usize) {
        let settles = self.settles();
        (settles.closed, settles.is_waiting(), settles.in_flight())
    }
}

impl Consumer {
    /// The next delivery; `None` after an error, which is the last item, or after all that
    /// [`crate::ConsumerOptions::messages_max`] asks for, once that is settled or the connection was lost. Cancel safe.
    pub async fn next(&mut self) -> Option<Result<Delivery, ConsumeError>> {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    /// How it is attached to the (first) shard, now and when that changes.
    #[must_use]
    pub fn attachment(&self) -> watch::Receiver<Attachment> {
        // There is always one: see `sources`.
        self.attachments().next().unwrap_or_else(|| watch::channel(Attachment::default()).1)
    }

    /// The same for each shard, in their order.
    pub fn attachments(&self) -> impl Iterator<Item = watch::Receiver<Attachment>> {
        self.sources.iter().map(|source| source.attachment.clone())
    }

    /// Replaces the credit on one shard; `shard` is 0 if the namespace has only one. The credit is clamped to between 1 and 10,000.
    ///
    /// Messages that are held beyond a lower credit stay leased. Does nothing if the consumer does not take from that shard.
    pub fn set_credit(&self, shard: u32, credit: u32) {
        let credit = credit.clamp(1, Limits::default().credit_max);
        if let Some(source) = self.sources.iter().find(|source| source.attachment.borrow().shard == shard) {
            source.shared.credit.store(credit, Ordering::Relaxed);
            source.shared.asked.notify_one();
        }
    }

    /// Detaches: what was asked to be settled is sent and answered first, what is held unsettled returns to the queue.
    pub async fn close(mut self) {
        self.shut();
        for source in &mut self.sources {
            source.closed().await;
        }
    }

    fn shut(&self) {
        self.sources.iter().for_each(Source::shut);
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Delivery, ConsumeError>>> {
        if self.failed {
            return Poll::Ready(None);
        }
        let mut without_item = Poll::Ready(None);
        for index in (self.next_source..self.sources.len()).chain(0..self.next_source) {
            let source = &self.sources[index];
            match source.prefetched.poll_next(cx, &source.shared.asked) {
                Poll::Ready(Some(item)) => {
                    source.shared.taken.fetch_add(item.is_ok().into(), Ordering::Relaxed);
                    self.next_source = index + 1;
                    if matches!(item, Err(ConsumeError::Refused(_))) {
                        // Continuing with only the other shards would leave messages out.
                        self.failed = true;
                        self.shut();
                    }
                    return Poll::Ready(Some(item));
                }
                Poll::Ready(None) => {}
                Poll::Pending => without_item = Poll::Pending,
            }
        }
        without_item
    }
}

impl Stream for Consumer {
    type Item = Result<Delivery, ConsumeError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll(cx)
    }
}

/// A message leased to this consumer. Settle it; dropped unsettled, it stays leased until its lease times out or the consumer
/// detaches.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// Its position in the subscription.
    pub position: u64,
    /// Which attempt to process it this is, from 1.
    pub attempt: u32,
    /// Its topic.
    pub topic: Arc<str>,
    /// Its offset there.
    pub offset: u64,
    /// When it was stored.
    pub timestamp: Millis,
    /// The message.
    pub message: Message,
    lease: Lease,
}

#[derive(Clone, Debug)]
struct Lease {
    generation: u64,
    /// Of the attach that received the message.
    epoch: u64,
    shared: Arc<Shared>,
}

impl Delivery {
    /// Processed. Final once the returned future says so; it need not be awaited for the settle to happen.
    pub fn ack(&self) -> Settling {
        self.settle(v1::Verdict::Ack, None)
    }

    /// Replies to the request that this message is: see [`Client::reply`]. It is still to be settled.
    ///
    /// # Errors
    /// As there.
    pub async fn reply(&self, reply: Message) -> Result<(), CallError> {
        self.lease.shared.client.reply(&self.message, reply).await
    }

    /// Not processed: delivered again, at its old place, after the subscription's backoff if it has one. When this was the
    /// last attempt that the subscription allows, it is given up as with [`Self::reject`].
    pub fn nack(&self) -> Settling {
        self.settle(v1::Verdict::Nack, None)
    }

    /// As [`Self::nack`], but it waits so long, whatever the backoff: at most 7 days, in whole milliseconds. Longer is refused.
    pub fn nack_after(&self, delay: Duration) -> Settling {
        if delay > Limits::NACK_DELAY_MAX {
            // Not by the node, which would refuse with it all that is settled at the same time.
            return Settling::refused(format!(
                "the nack asks for a delay of {} ms; the limit is {} (7 days): ask for less",
                delay.as_millis(),
                Limits::NACK_DELAY_MAX.as_millis()
            ));
        }
        self.settle(v1::Verdict::Nack, Some(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)))
    }

    /// The message cannot be processed and becomes a dead letter.
    pub fn reject(&self) -> Settling {
        self.settle(v1::Verdict::Reject, None)
    }

    /// Returns a message whose processing has not begun. It is ready again at once, and the attempt does not count.
    pub fn release(&self) -> Settling {
        self.settle(v1::Verdict::Release, None)
    }

    /// Not processed yet: its lease goes on, for a whole lease timeout from now. Settle it later.
    pub fn extend(&self) -> Settling {
        self.settle(v1::Verdict::Extend, None)
    }

    /// The shard on which it lies; 0 where there is one.
    #[must_use]
    pub fn shard(&self) -> u32 {
        self.lease.shared.client.shard().unwrap_or_default()
    }

    /// The subscription, the identity of its consumer, and the epoch of that consumer's attach.
    pub(crate) fn holder(&self) -> (String, Bytes, u64) {
        let shared = &self.lease.shared;
        (shared.subscription.clone(), shared.identity.clone(), self.lease.epoch)
    }

    fn settle(&self, verdict: v1::Verdict, delay_ms: Option<u64>) -> Settling {
        let (told, settled) = oneshot::channel();
        self.enqueue(verdict, delay_ms, Some(told));
        Settling(settled)
    }

    /// Passes a settlement to the task. `told` receives the outcome.
    fn enqueue(
        &self,
        verdict: v1::Verdict,
        delay_ms: Option<u64>,
        told: Option<oneshot::Sender<Result<(), SettleError>>>,
    ) {
        let pending = Pending {
            generation: self.lease.generation,
            position: self.position,
            attempt: self.attempt,
            verdict,
            delay_ms,
            retried: false,
            told,
        };
        let first = self.lease.shared.settles().ask(pending);
        if first {
            self.lease.shared.asked.notify_one();
        }
    }
}

/// Resolves when the settle is durable, or known not to be. May be dropped: it is sent all the same.
#[derive(Debug)]
pub struct Settling(oneshot::Receiver<Result<(), SettleError>>);

impl Settling {
    fn refused(text: String) -> Self {
        let (told, settled) = oneshot::channel();
        let _ = told.send(Err(SettleError::Refused(Refusal::new(Reason::InvalidArgument, text))));
        Self(settled)
    }
}

impl Future for Settling {
    type Output = Result<(), SettleError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answered = ready!(Pin::new(&mut self.0).poll(cx));
        // The task is gone with its runtime: nobody knows how far it came.
        Poll::Ready(answered.unwrap_or(Err(SettleError::Detached { sent: true })))
    }
}
