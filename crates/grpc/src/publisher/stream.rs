//! `PublishStream`: one task publishes the requests in their order, and the response stream answers them in the same order.

use super::reply::Pending;
use super::{open_vhost, request, submit};
use crate::call::{Responses, STREAM, refuse};
use bytes::Bytes;
use quorate_broker::{Broker, Charge, Client, VhostClient, spawn_for_client, vhost_or_default};
use quorate_machine::Settlement;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::{Status, Streaming};

/// Maximum number of unanswered requests per stream. Equal to the number of operations that a node has in flight to a
/// group's leader.
const IN_FLIGHT_MAX: usize = 8_192;
/// Memory that an unanswered request takes for each of its topics, apart from the messages.
const TOPIC_BYTES: usize = 256;
/// Checking a request with more topics than this can take milliseconds, so the task lets other tasks run first.
const TOPICS_PER_TURN: usize = 1_000;

/// Publishes the requests of a stream. The returned stream yields their responses.
pub(crate) fn serve(
    broker: Broker,
    client: Client,
    requests: Streaming<v1::PublishRequest>,
) -> Responses<v1::PublishResponse> {
    let (tx, rx) = mpsc::channel(IN_FLIGHT_MAX);
    let first_error = Arc::new(FirstError::default());
    let stream = PublishStream {
        budget: Arc::new(Semaphore::new(broker.config().connection_bytes_max)),
        broker,
        client,
        vhost: None,
        tx,
        first_error: Arc::clone(&first_error),
    };
    spawn_for_client(Arc::clone(&stream.client.admission), stream.run(requests));

    Box::pin(futures::stream::unfold((rx, first_error), |(mut rx, first_error)| async move {
        let response = match rx.recv().await? {
            Ok(in_flight) => {
                let InFlight { sequence, pending, reservation, charge } = *in_flight;
                let outcomes = pending.outcomes().await;
                drop((reservation, charge));

                if let Err(refusal) = &outcomes.first {
                    first_error.record(refusal);
                }
                Ok(outcomes.response(sequence))
            }
            Err(status) => Err(status),
        };
        Some((response, (rx, first_error)))
    }))
}

/// A request that the response stream will answer.
struct InFlight {
    sequence: u64,

    pending: Pending,
    /// The request's share of the stream's memory budget, which is released once the request is answered.
    reservation: OwnedSemaphorePermit,
    /// Counts the response against the memory limit of the node, since the client may never read it.
    charge: Charge,
}

/// The first retryable refusal of a stream. Once it is recorded, further requests are refused without being submitted,
/// so that the client can send them again in their order.
#[derive(Debug, Default)]
struct FirstError(OnceLock<Refusal>);

impl FirstError {
    fn record(&self, refusal: &Refusal) {
        if refusal.is_retryable() {
            self.0.get_or_init(|| refusal.clone());
        }
    }

    /// Completes if there is an error when it is polled, but wakes no task. It stops a request that has waited for a quota.
    fn when_polled(&self) -> impl Future<Output = Refusal> {
        poll_fn(|_| self.check().err().map_or(Poll::Pending, Poll::Ready))
    }

    fn check(&self) -> Result<(), Refusal> {
        let Some(first) = self.0.get() else { return Ok(()) };
        let text = format!("an earlier publish of this stream failed ({first}): open another stream");
        Err(Refusal::new(first.reason, text))
    }
}

struct PublishStream {
    broker: Broker,
    client: Client,
    /// The virtual host of the last request. The next one usually has the same.
    vhost: Option<Arc<VhostClient>>,
    /// The stream's memory budget for unanswered requests, in bytes. No request is read while it is used up.
    budget: Arc<Semaphore>,

    /// The channel to the response stream. An error ends that stream.
    tx: mpsc::Sender<Result<Box<InFlight>, Status>>,
    first_error: Arc<FirstError>,
}

impl PublishStream {
    async fn run(mut self, requests: Streaming<v1::PublishRequest>) {
        if let Err(status) = self.publish_all(requests).await {
            drop(self.tx.send(Err(status)).await);
        }
    }

    /// Publishes until the client ends the stream or disconnects. Submitted requests are answered as long as the client
    /// listens.
    ///
    /// # Errors
    /// The status that ends the response stream.
    async fn publish_all(&mut self, mut requests: Streaming<v1::PublishRequest>) -> Result<(), Status> {
        let draining = self.broker.draining();
        let caller = self.client.caller.with_cache();
        let mut logged_out = caller.logged_out();

        loop {
            let request = tokio::select! {
                biased;
                () = self.tx.closed() => return Ok(()),
                () = draining.cancelled() => {
                    let refusal = Refusal::new(Reason::Unavailable, "the node is stopping: continue on another node");
                    return Err(refuse(&self.client, &refusal));
                }
                request = requests.message() => request?,
                refusal = &mut logged_out => return Err(refuse(&self.client, &refusal)),
            };
            let Some(request) = request else { return Ok(()) };
            // A client whose credentials have changed or expired opens another stream. The request uses up no sequence number.
            caller.check_authenticated().map_err(|refusal| refuse(&self.client, &refusal))?;
            if request.extra_topics.len() > TOPICS_PER_TURN {
                tokio::task::yield_now().await;
            }
            let Some(in_flight) = self.publish(request).await else { return Ok(()) };
            if self.tx.send(Ok(in_flight)).await.is_err() {
                return Ok(());
            }
        }
    }

    /// Publishes one request. `None` if the client has disconnected.
    async fn publish(&mut self, request: v1::PublishRequest) -> Option<Box<InFlight>> {
        let sequence = request.sequence;
        let reservation = self.reserve_budget(&request).await?;
        let charge = self.client.admission.charge(topic_bytes(&request));

        let pending = match self.vhost_for(&request).await {
            Ok(vhost) => tokio::select! {
                biased;
                refusal = self.first_error.when_polled() => Pending::refused(&self.client, refusal),
                pending = submit(&vhost, request) => pending,
                () = self.tx.closed() => return None,
            },
            Err(refusal) => Pending::refused(&self.client, refusal),
        };

        if let Some(refusal) = pending.early_refusal() {
            self.first_error.record(refusal);
        }
        Some(Box::new(InFlight { sequence, pending, reservation, charge }))
    }

    async fn vhost_for(&mut self, request: &v1::PublishRequest) -> Result<Arc<VhostClient>, Refusal> {
        self.first_error.check()?;
        if let Some(vhost) = &self.vhost
            && vhost.is_serving()
            && vhost.vhost().as_str() == vhost_or_default(&request.vhost)
        {
            return Ok(Arc::clone(vhost));
        }

        // The requests in flight keep the previous virtual host open, and one stream must not count as two publishers.
        if let Some(previous) = self.vhost.take() {
            previous.leave();
        }
        let vhost = Box::pin(open_vhost(&self.broker, &self.client, request, STREAM)).await?;
        Ok(Arc::clone(self.vhost.insert(vhost)))
    }

    /// Waits until the request fits into the stream's memory budget. `None` if the client has disconnected. As long as
    /// the client reads its responses, the wait is bounded, because every request in flight is answered by its
    /// deadline.
    async fn reserve_budget(&self, request: &v1::PublishRequest) -> Option<OwnedSemaphorePermit> {
        let settlements =
            request::settlement_count(request) * size_of::<Settlement>() + request::failure_bytes(request);
        let messages = request::all_messages(request).map(Bytes::len).sum();
        // A request that is larger than a small configured budget takes the whole budget.
        let bytes = (topic_bytes(request) + settlements).saturating_add(messages);
        let bytes = bytes.min(self.broker.config().connection_bytes_max);
        let acquire = Arc::clone(&self.budget).acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX));
        tokio::select! {
            biased;
            () = self.tx.closed() => None,
            room = acquire => room.ok(),
        }
    }
}

/// The memory that an unanswered request takes for its topics.
fn topic_bytes(request: &v1::PublishRequest) -> usize {
    (1 + request.extra_topics.len()) * TOPIC_BYTES
}
