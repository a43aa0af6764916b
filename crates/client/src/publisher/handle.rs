//! The handle that queues messages for the background task, and the window that limits a publisher's unconfirmed messages.

use super::batch::{ConfirmSender, Waiter};
use super::flush::FlushTracker;
use super::queue::Queue;
use super::{Permits, driver};
use crate::client::Client;
use crate::error::PublishError;
use crate::options::PublisherOptions;
use parking_lot::Mutex;
use quorate_wire::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{AcquireError, Notify, Semaphore, oneshot};
use tokio::time::Instant;

/// Limits the number and size of unconfirmed messages of a publisher. A message releases its permits
/// when it is answered, or removed without an answer.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) messages: Semaphore,
    pub(super) bytes: Semaphore,
    pub(super) messages_max: u32,
    bytes_max: u32,
    timeout: Duration,
}

impl Window {
    fn new(options: &PublisherOptions) -> Self {
        let (messages_max, bytes_max) = (options.window_messages.max(1), options.window_bytes.max(1));
        let (messages, bytes) = (Semaphore::new(messages_max as usize), Semaphore::new(bytes_max as usize));
        Self { messages, bytes, messages_max, bytes_max, timeout: options.timeout }
    }

    /// Whether the limit on the number of messages is reached. Ignores the limit on bytes.
    pub(super) fn is_full(&self) -> bool {
        self.messages.available_permits() == 0
    }

    /// Waits for capacity, at most for the publisher's timeout, because sent messages keep theirs while the cluster has
    /// no quorum.
    async fn reserve(&self, messages: u32, bytes: u32) -> Result<(), PublishError> {
        // Yield occasionally even if the window is never full. Do it before taking permits, which would leak if the
        // future were dropped here.
        tokio::task::consume_budget().await;
        // Capacity that is available immediately needs no timer.
        if let (Ok(messages), Ok(bytes)) =
            (self.messages.try_acquire_many(messages), self.bytes.try_acquire_many(bytes))
        {
            messages.forget();
            bytes.forget();
            return Ok(());
        }
        let acquire = async {
            let messages = self.messages.acquire_many(messages).await?;
            // Keep the permits only once both are acquired, so that dropping the future earlier releases them.
            self.bytes.acquire_many(bytes).await?.forget();
            messages.forget();
            Ok::<_, AcquireError>(())
        };
        match tokio::time::timeout(self.timeout, acquire).await {
            Ok(acquired) => acquired.map_err(|_| PublishError::Closed),
            Err(_) => Err(PublishError::NotSent { after: self.timeout, last: None }),
        }
    }

    pub(super) fn release(&self, permits: Permits) {
        self.bytes.add_permits(permits.bytes);
        self.messages.add_permits(permits.messages);
    }
}

/// State that the handles and the background task share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) queue: Mutex<Queue>,
    /// Wakes the task when the send queue becomes non-empty or is closed.
    pub(super) wake: Notify,
    pub(super) window: Window,
    pub(super) flush_tracker: Arc<FlushTracker>,
}

/// Queues the messages of a publisher or a producer, whose clones share one handle. Dropping it closes the send queue.
#[derive(Debug)]
pub(super) struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.queue.lock().closed = true;
        self.shared.wake.notify_one();
    }
}

impl Handle {
    /// Starts the background task, for a publisher or for the `producer` that was just opened.
    pub(super) fn spawn(
        client: Client,
        options: PublisherOptions,
        producer: Option<v1::OpenProducerResponse>,
    ) -> Arc<Self> {
        let queue = Mutex::new(match &producer {
            Some(producer) => Queue::for_producer(producer.last_sequence, options.mandatory),
            None => Queue::new(options.mandatory),
        });
        let window = Window::new(&options);
        let shared = Arc::new(Shared { queue, wake: Notify::new(), window, flush_tracker: Arc::default() });
        tokio::spawn(driver::run(client, options, Arc::clone(&shared), producer));
        Arc::new(Self { shared })
    }

    /// Maximum number of unconfirmed messages.
    pub(super) fn window_messages(&self) -> usize {
        self.shared.window.messages_max as usize
    }

    /// Waits for room in the window, and then calls `put` to queue the messages. Returns the sequence number, and the
    /// channel for the result of the messages.
    ///
    /// A producer's request gets the sequence number `requested`, or else the next one. A publisher's request has no
    /// number yet, so `put` receives `None` and 0 is returned.
    pub(super) async fn enqueue<R>(
        &self,
        (messages, bytes): (usize, usize),
        requested: Option<u64>,
        confirm: fn(oneshot::Sender<R>) -> ConfirmSender,
        put: impl FnOnce(&mut Queue, Option<u64>, Waiter),
    ) -> Result<(u64, oneshot::Receiver<R>), PublishError> {
        let window = &self.shared.window;
        // A request that is larger than the window takes the entire window, and must not release more than that.
        let messages = u32::try_from(messages).unwrap_or(u32::MAX).min(window.messages_max);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(window.bytes_max);
        window.reserve(messages, bytes).await?;
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter::new(messages, bytes, Instant::now() + window.timeout, confirm(sender));
        let mut queue = self.shared.queue.lock();
        let was_empty = queue.is_empty();
        // A closed window means that the task was dropped with its runtime, and would never process the send queue.
        let sequence = if window.messages.is_closed() {
            Err(PublishError::Closed)
        } else {
            queue.assign_sequence(requested)
        };
        if let Ok(sequence) = sequence {
            put(&mut queue, sequence, waiter.register(&self.shared.flush_tracker));
        }
        // Release the lock before waking the task.
        drop(queue);
        if sequence.is_err() {
            window.release(Permits { messages: messages as usize, bytes: bytes as usize });
        } else if was_empty {
            self.shared.wake.notify_one();
        }
        Ok((sequence?.unwrap_or_default(), receiver))
    }

    /// Waits until all messages that are queued now have a result.
    pub(super) async fn flush(&self) {
        let Shared { flush_tracker, window, .. } = &*self.shared;
        flush_tracker.wait_for(flush_tracker.queued(), || window.messages.is_closed()).await;
    }
}
