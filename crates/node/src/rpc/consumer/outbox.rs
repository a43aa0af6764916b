//! The queue of responses from a consumer's task to its gRPC stream. It tracks how many messages the stream has taken.

use futures::Stream;
use quorate_wire::v1;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;
use tonic::Status;

/// Capacity of the queue: one response being written and one ready. A longer queue would only hide a slow reader.
const QUEUE_CAPACITY: usize = 2;

/// A response, or the status that ends the stream.
pub(super) struct Outgoing {
    pub(super) response: Result<v1::ConsumeResponse, Status>,
    /// How many of the messages leased to the consumer, counted from the first, have been written once this response is
    /// written. 0 if the response has no messages.
    pub(super) written: u64,
}

/// The sending end of the queue.
pub(super) struct Outbox {
    pub(super) tx: mpsc::Sender<Outgoing>,
    written: Arc<AtomicU64>,
}

impl Outbox {
    /// How many of the messages leased to the consumer, counted from the first, the gRPC stream has taken from the
    /// queue.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Queues a response, and waits if the queue is full.
    pub(super) async fn send(&self, response: v1::ConsumeResponse) {
        // If the client has disconnected, the loop that reads its requests notices.
        drop(self.tx.send(Outgoing { response: Ok(response), written: 0 }).await);
    }

    /// Ends the stream with `status`. Does not wait for a slow reader, because the caller must still detach the
    /// consumer.
    pub(super) fn end(self, status: Status) {
        let Self { tx, written } = self;
        let last = Outgoing { response: Err(status), written: 0 };
        if let Err(mpsc::error::TrySendError::Full(last)) = tx.try_send(last) {
            tokio::spawn(async move {
                let _written = written;
                drop(tx.send(last).await);
            });
        }
    }
}

/// Creates an outbox and the response stream that reads from it.
pub(super) fn outbox() -> (Outbox, impl Stream<Item = Result<v1::ConsumeResponse, Status>> + Send + 'static) {
    let (tx, rx) = mpsc::channel(QUEUE_CAPACITY);
    let written = Arc::new(AtomicU64::new(0));
    let responses = futures::stream::unfold((rx, Arc::clone(&written)), |(mut rx, written)| async move {
        let Outgoing { response, written: new_total } = rx.recv().await?;
        written.fetch_max(new_total, Ordering::Relaxed);
        Some((response, (rx, written)))
    });
    (Outbox { tx, written }, responses)
}
