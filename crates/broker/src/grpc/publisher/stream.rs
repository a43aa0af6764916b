//! `PublishStream`: one task publishes the requests in their order, and the response stream answers them in the same order.

use super::reply::Pending;
use super::request::{self, RequestInfo};
use super::{Call, Pipeline};
use crate::auth::{CachedCaller, Caller};
use crate::data::gateway::Gateway;
use crate::net::{Admission, Charge, spawn_for_client};
use futures::Stream;
use quorate_machine::Settlement;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::sync::{Arc, OnceLock};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// Maximum number of unanswered requests per stream. Equal to the number of operations that a node has in flight to a
/// group's leader.
const IN_FLIGHT_MAX: usize = 8_192;
/// Memory that an unanswered request takes for each of its topics, apart from the messages.
const TOPIC_BYTES: usize = 256;
/// Checking a request with more topics than this can take milliseconds, so the task lets other tasks run first.
const TOPICS_PER_TURN: usize = 1_000;

/// Publishes the requests of a stream. The returned stream yields their responses.
///
/// `admission` is the memory account of the client's connection.
pub(super) fn serve(
    gateway: Gateway,
    requests: Streaming<v1::PublishRequest>,
    caller: CachedCaller,
    admission: Arc<Admission>,
) -> impl Stream<Item = Result<v1::PublishResponse, Status>> + Send + 'static {
    let (tx, rx) = mpsc::channel(IN_FLIGHT_MAX);
    let first_error = Arc::new(FirstError::default());
    let metrics = gateway.metrics().clone();
    let stream = PublishStream {
        budget: Arc::new(Semaphore::new(gateway.limits().connection_bytes_max)),
        admission: Arc::clone(&admission),
        tx,
        first_error: Arc::clone(&first_error),
        pipeline: Pipeline::new(gateway, Call::Stream, caller),
    };
    spawn_for_client(admission, stream.run(requests));
    futures::stream::unfold((rx, first_error, metrics), |(mut rx, first_error, metrics)| async move {
        let response = match rx.recv().await? {
            Ok(InFlight { sequence, caller, pending, reservation, charge }) => {
                let outcomes = pending.outcomes(&metrics, &caller).await;
                drop((reservation, charge));
                if let Err(refusal) = &outcomes.first {
                    first_error.record(refusal);
                }
                Ok(outcomes.response(sequence))
            }
            Err(status) => Err(status),
        };
        Some((response, (rx, first_error, metrics)))
    })
}

/// A request that the response stream will answer.
struct InFlight {
    sequence: u64,
    caller: Caller,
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

    fn check(&self) -> Result<(), Refusal> {
        let Some(first) = self.0.get() else { return Ok(()) };
        let text = format!("an earlier publish of this stream failed ({first}): open another stream");
        Err(Refusal::new(first.reason, text))
    }
}

struct PublishStream {
    pipeline: Pipeline,
    /// The stream's memory budget for unanswered requests, in bytes. No request is read while it is used up.
    budget: Arc<Semaphore>,
    admission: Arc<Admission>,
    /// The channel to the response stream. An error ends that stream.
    tx: mpsc::Sender<Result<InFlight, Status>>,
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
        let gateway = self.pipeline.gateway.clone();
        let draining = gateway.draining();
        let mut logged_out = self.pipeline.caller.logged_out();

        loop {
            let request = tokio::select! {
                biased;
                () = self.tx.closed() => return Ok(()),
                () = draining.cancelled() => {
                    let refusal = Refusal::new(Reason::Unavailable, "the node is stopping: continue on another node");
                    return Err(gateway.status(&refusal));
                }
                request = requests.message() => request?,
                refusal = &mut logged_out => return Err(gateway.status(&refusal)),
            };
            let Some(request) = request else { return Ok(()) };
            // A client whose credentials have changed or expired opens another stream. The request uses up no sequence number.
            self.pipeline.caller.check_authenticated().map_err(|refusal| gateway.status(&refusal))?;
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
    async fn publish(&mut self, request: v1::PublishRequest) -> Option<InFlight> {
        let info = RequestInfo::of(&request);
        let reservation = self.reserve_budget(&request, &info).await?;
        let charge = self.admission.charge(topic_bytes(&request));
        let spans = request::start_spans(self.pipeline.gateway.traces(), &request);
        let authorized = tokio::select! {
            biased;
            authorized = self.pipeline.authorize(&request, &info) => authorized,
            () = self.tx.closed() => return None,
        };
        // Start the clock here, so that waiting for a quota counts towards neither the latency nor the deadline.
        let (arrived, deadline) = (Instant::now(), self.pipeline.gateway.deadline());
        let submitted = async {
            let denied = authorized.map_err(|(refusal, _)| refusal)?;
            self.first_error.check()?;
            self.pipeline.publish(request, &info, &denied).await
        }
        .await;
        if let Err(refusal) = &submitted {
            self.first_error.record(refusal);
        }
        let pending = Pending { submitted, arrived, deadline, spans };
        let caller = self.pipeline.caller.uncached().clone();
        Some(InFlight { sequence: info.sequence, caller, pending, reservation, charge })
    }

    /// Waits until the request fits into the stream's memory budget. `None` if the client has disconnected. As long as
    /// the client reads its responses, the wait is bounded, because every request in flight is answered by its
    /// deadline.
    async fn reserve_budget(
        &self,
        request: &v1::PublishRequest,
        info: &RequestInfo,
    ) -> Option<OwnedSemaphorePermit> {
        let settlements =
            request::settlement_count(request) * size_of::<Settlement>() + request::failure_bytes(request);
        let messages = usize::try_from(info.message_bytes).unwrap_or(usize::MAX);
        // A request that is larger than a small configured budget takes the whole budget.
        let bytes = (topic_bytes(request) + settlements).saturating_add(messages);
        let bytes = bytes.min(self.pipeline.gateway.limits().connection_bytes_max);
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
