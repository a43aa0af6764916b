//! The *outbox* carries responses from a consumer's task to its gRPC stream. It tracks how many messages the stream
//! has taken.

use crate::call::Responses;
use quorate_broker::{Admission, Charge};
use quorate_wire::v1;
use quorate_wire::v1::consume_response::Response;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::mpsc;
use tonic::Status;

/// Capacity of the outbox: one response being written and one ready. A larger one would only hide a slow reader.
const QUEUE_CAPACITY: usize = 2;
/// Roughly the memory of a run of messages in a response, apart from the messages. Most of it is the topic's name.
const RUN_BYTES: usize = 256;

/// A response, or the status that ends the stream.
pub(super) struct Outgoing {
    response: Result<v1::ConsumeResponse, Status>,
    /// How many of the messages leased to the consumer, counted from the first, have been written once this response is
    /// written. 0 if the response has no messages.
    written: u64,
    /// Counts the response against the node's memory limit while it is queued, since the client may never read it.
    charge: Charge,
}

/// The sending end of the outbox.
pub(super) struct Outbox {
    pub(super) tx: mpsc::Sender<Outgoing>,
    /// The limits of the client's connection.
    pub(super) admission: Arc<Admission>,
    written: Arc<AtomicU64>,
}

impl Outbox {
    /// How many of the messages leased to the consumer, counted from the first, the gRPC stream has taken from the
    /// outbox.
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Prepares a response for the outbox, and counts its memory from now on. See [`Outgoing::written`].
    pub(super) fn outgoing(&self, response: Response, written: u64) -> Outgoing {
        let charge = self.admission.charge_output(memory_bytes(&response));
        Outgoing { response: Ok(v1::ConsumeResponse { response: Some(response) }), written, charge }
    }

    /// Queues a response without messages, and waits if the outbox is full.
    pub(super) async fn send(&self, response: Response) {
        // If the client has disconnected, the loop that reads its requests notices.
        drop(self.tx.send(self.outgoing(response, 0)).await);
    }

    /// Ends the stream with `status`. Does not wait for a slow reader, because the caller must still detach the
    /// consumer.
    pub(super) fn end(self, status: Status) {
        let last = Outgoing { response: Err(status), written: 0, charge: self.admission.charge(0) };
        let tx = self.tx;
        if let Err(mpsc::error::TrySendError::Full(last)) = tx.try_send(last) {
            tokio::spawn(async move { drop(tx.send(last).await) });
        }
    }
}

/// Roughly the memory of a response. Even empty messages and settle results take some.
fn memory_bytes(response: &Response) -> usize {
    match response {
        Response::Deliveries(v1::Deliveries { deliveries, .. }) => {
            let messages = deliveries.iter().flat_map(|delivery| &delivery.run).flat_map(|run| &run.messages);
            let message_bytes: usize = messages.map(|message| size_of_val(message) + message.len()).sum();
            deliveries.len() * RUN_BYTES + message_bytes
        }
        Response::Settled(settled) => size_of_val(&settled.results[..]),
        Response::Attached(_) | Response::Stopped(_) => 0,
    }
}

/// Creates an outbox and the response stream that reads from it.
pub(super) fn outbox(admission: Arc<Admission>) -> (Outbox, Responses<v1::ConsumeResponse>) {
    let (tx, rx) = mpsc::channel(QUEUE_CAPACITY);
    let written = Arc::new(AtomicU64::new(0));
    let responses = futures::stream::unfold((rx, Arc::clone(&written)), |(mut rx, written)| async move {
        let Outgoing { response, written: new_total, charge } = rx.recv().await?;
        drop(charge);
        written.fetch_max(new_total, Ordering::Relaxed);
        Some((response, (rx, written)))
    });
    (Outbox { tx, admission, written }, Box::pin(responses))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_messages_and_settle_results_take_memory() {
        let run = v1::Run { messages: vec![bytes::Bytes::new(); 1_000], ..v1::Run::default() };
        let deliveries = vec![v1::Delivery { run: Some(run), ..v1::Delivery::default() }];
        let deliveries = v1::Deliveries { deliveries, consumer_timeout_ms: 0 };
        assert!(memory_bytes(&Response::Deliveries(deliveries)) >= 8_000);

        let results = vec![v1::SettleResult::default(); 1_000];
        assert!(memory_bytes(&Response::Settled(v1::Settled { results, ..v1::Settled::default() })) >= 8_000);
    }
}
