//! The handle that queues messages for one shard, and the window that limits a publisher's unconfirmed messages.

use super::batch::{ConfirmSender, Waiter};
use super::driver;
use super::flush::FlushTracker;
use super::queue::Queue;
use crate::client::Client;
use crate::error::PublishError;
use crate::options::PublisherOptions;
use quorate_types::SessionId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// Limits the number and size of unconfirmed messages over all shards of a publisher. Responses release the permits.
#[derive(Debug)]
pub(super) struct Window {
    pub(super) messages: Semaphore,
    pub(super) bytes: Semaphore,
    messages_max: u32,
    bytes_max: u32,
    timeout: Duration,
}

impl Window {
    pub(super) fn new(options: &PublisherOptions) -> Self {
        let (messages_max, bytes_max) = (options.window_messages.max(1), options.window_bytes.max(1));
        Self {
            messages: Semaphore::new(messages_max as usize),
            bytes: Semaphore::new(bytes_max as usize),
            messages_max,
            bytes_max,
            timeout: options.timeout,
        }
    }

    /// Maximum number of unconfirmed messages.
    pub(super) fn messages_max(&self) -> usize {
        self.messages_max as usize
    }

    /// Whether publishing has to wait for a response.
    pub(super) fn is_full(&self) -> bool {
        self.messages.available_permits() == 0
    }

    /// The byte permits that `bytes` needs. A message larger than the window takes the entire window.
    pub(super) fn byte_permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max)
    }

    /// The message permits that `messages` needs, at most the entire window.
    fn message_permits(&self, messages: usize) -> u32 {
        u32::try_from(messages).unwrap_or(u32::MAX).min(self.messages_max)
    }

    /// Waits for capacity, at most for the publisher's timeout, because none is released while the cluster has no
    /// quorum.
    pub(super) async fn reserve(&self, messages: usize, bytes: usize) -> Result<(), PublishError> {
        // Yield occasionally even if the window is never full. Do it before taking permits, which would leak if the
        // future were dropped here.
        tokio::task::consume_budget().await;
        if self.try_reserve(messages, bytes) {
            return Ok(());
        }
        let after = self.timeout;
        let room = tokio::time::timeout(after, self.acquire(messages, bytes)).await;
        room.unwrap_or(Err(PublishError::NotSent { after, last: None }))
    }

    /// Takes capacity if it is available immediately, which avoids creating a timer.
    fn try_reserve(&self, messages: usize, bytes: usize) -> bool {
        let messages = self.messages.try_acquire_many(self.message_permits(messages));
        let bytes = self.bytes.try_acquire_many(self.byte_permits(bytes));
        match (messages, bytes) {
            (Ok(messages), Ok(bytes)) => {
                messages.forget();
                bytes.forget();
                true
            }
            _ => false,
        }
    }

    async fn acquire(&self, messages: usize, bytes: usize) -> Result<(), PublishError> {
        let messages = self.messages.acquire_many(self.message_permits(messages)).await;
        let messages = messages.map_err(|_| PublishError::Closed)?;
        let bytes = self.bytes.acquire_many(self.byte_permits(bytes)).await;
        // Keep the permits only once both are acquired, so that dropping the future earlier releases them.
        bytes.map_err(|_| PublishError::Closed)?.forget();
        messages.forget();
        Ok(())
    }

    fn release(&self, messages: usize, bytes: usize) {
        self.messages.add_permits(self.message_permits(messages) as usize);
        self.bytes.add_permits(self.byte_permits(bytes) as usize);
    }
}

/// State that the handles and the background task share.
#[derive(Debug)]
pub(super) struct Shared {
    queue: Mutex<Queue>,
    /// Wakes the task when the queue becomes non-empty or is closed.
    pub(super) wake: Notify,
    pub(super) window: Arc<Window>,
    pub(super) flush_tracker: Arc<FlushTracker>,
}

impl Shared {
    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Publishes to one shard. Cheap to clone; clones share their session and message order.
#[derive(Clone, Debug)]
pub(super) struct ShardPublisher {
    handle: Arc<Handle>,
}

/// Closes the queue when the last clone of a [`ShardPublisher`] is dropped.
#[derive(Debug)]
struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.queue().closed = true;
        self.shared.wake.notify_one();
    }
}

impl ShardPublisher {
    /// Starts the background task. For a producer, `producer` has its session and the leader's address if known.
    pub(super) fn spawn(
        client: Client,
        options: PublisherOptions,
        window: Arc<Window>,
        queue: Queue,
        producer: Option<(SessionId, String)>,
    ) -> Self {
        let flush_tracker = Arc::clone(&queue.flush_tracker);
        let shared =
            Arc::new(Shared { queue: Mutex::new(queue), wake: Notify::new(), window, flush_tracker });
        tokio::spawn(driver::run(client, options, Arc::clone(&shared), producer));
        Self { handle: Arc::new(Handle { shared }) }
    }

    pub(super) fn window(&self) -> &Window {
        &self.handle.shared.window
    }

    /// Queues messages for which window capacity was reserved. The closure adds them and returns whether the queue was
    /// empty. If it fails, the capacity is released.
    pub(super) fn enqueue<T>(
        &self,
        (messages, bytes): (usize, usize),
        confirm: ConfirmSender,
        put: impl FnOnce(&mut Queue, Waiter) -> Result<(bool, T), PublishError>,
    ) -> Result<T, PublishError> {
        let shared = &self.handle.shared;
        let count = u32::try_from(messages).unwrap_or(u32::MAX);
        let deadline = Instant::now() + shared.window.timeout;
        let waiter = Waiter::new(count, shared.window.byte_permits(bytes), deadline, confirm);
        // Release the lock before waking the task.
        let result = {
            let mut queue = shared.queue();
            // The task was dropped with its runtime, and would never process the queue.
            if shared.window.messages.is_closed() {
                Err(PublishError::Closed)
            } else {
                put(&mut queue, waiter)
            }
        };
        match result {
            Ok((was_empty, value)) => {
                if was_empty {
                    shared.wake.notify_one();
                }
                Ok(value)
            }
            Err(error) => {
                shared.window.release(messages, bytes);
                Err(error)
            }
        }
    }

    /// Resolves when all messages that were queued before this call have a result.
    pub(super) fn flush(&self) -> impl Future<Output = ()> + use<> {
        let shared = Arc::clone(&self.handle.shared);
        let queued_count = shared.flush_tracker.queued();
        async move { shared.flush_tracker.wait_for(queued_count, || shared.window.messages.is_closed()).await }
    }
}
