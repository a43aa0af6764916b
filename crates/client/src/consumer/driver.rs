//! The background task of a consumer on one shard. It keeps a stream attached, puts deliveries into the prefetch queue,
//! and sends settlements (acks, nacks and so on).
//!
//! To *attach* is to open a stream and register the consumer with the subscription. The *epoch* counts all attempts to
//! attach, and is sent to the cluster. The *generation* counts the successful ones, and is only used in the client. The
//! *credit* is the maximum number of unsettled messages.

use super::flow::{Control, Flow};
use super::prefetched::PrefetchQueue;
use super::{Attachment, Delivery, Lease, Shared};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::ConsumeError;
use crate::liveness::LivenessProbe;
use crate::message::{Message, numbered};
use crate::nodes::Route;
use crate::options::ConsumerOptions;
use quorate_types::{Kind, Millis, Reason, Refusal};
use quorate_wire::v1::consume_request::Request;
use quorate_wire::v1::consume_response::Response;
use quorate_wire::v1::consumer_client::ConsumerClient;
use quorate_wire::{CLIENT_BYTES_MAX, leader_of, refusal_of, refusal_of_error, v1};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Capacity of the request channel between this task and the connection.
const STREAM_QUEUE_CAPACITY: usize = 4;
/// Maximum number of settle requests in flight. Further settlements accumulate, so ranges grow with the load.
const SETTLES_IN_FLIGHT_MAX: usize = 4;
/// How long closing waits for the results of the last settlements.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a settlement is sent again after a retryable error.
const SETTLE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The inputs of the background task.
pub(super) struct DriverInputs {
    pub(super) client: Client,
    pub(super) options: ConsumerOptions,
    pub(super) shared: Arc<Shared>,
    pub(super) prefetched: PrefetchQueue,
}

/// One attached stream.
struct Stream {
    requests: mpsc::Sender<v1::ConsumeRequest>,
    responses: Streaming<v1::ConsumeResponse>,
    liveness: LivenessProbe,
}

/// Why attaching failed, or a stream ended.
struct Failure {
    refusal: Refusal,
    leader: Option<String>,
}

impl Failure {
    fn unavailable(message: impl Into<String>) -> Self {
        Self { refusal: Refusal::new(Reason::Unavailable, message), leader: None }
    }

    fn from_status(status: &tonic::Status) -> Self {
        Self { refusal: refusal_of(status), leader: leader_of(status).map(str::to_owned) }
    }

    /// Whether another attach would fail too. After `CONSUMER_NOT_FOUND`, the client can attach as a new consumer.
    fn is_final(&self) -> bool {
        self.refusal.reason.kind() == Kind::Refused && self.refusal.reason != Reason::ConsumerNotFound
    }
}

/// Attaches for the first time, then spawns the background task. `closing` is signalled when the task ends.
pub(super) async fn attach_first(
    inputs: DriverInputs,
    closed_sender: oneshot::Sender<()>,
) -> Result<watch::Receiver<Attachment>, ConsumeError> {
    let (attachment, attachment_receiver) = watch::channel(Attachment::default());
    let (route, backoff) = (inputs.client.nodes.route(), inputs.client.backoff());
    let mut driver = Driver { inputs, attachment, epoch: 0, credit: 0, route, backoff, topic: Arc::from("") };
    let (started, call_timeout) = (Instant::now(), driver.inputs.client.options.call_timeout);
    let stream = loop {
        let failure = match driver.attach().await {
            Ok(stream) => break stream,
            Err(failure) => failure,
        };
        if failure.is_final() {
            return Err(ConsumeError::Refused(failure.refusal));
        }
        driver.route.fail_over(failure.leader.as_deref());
        let delay = driver.backoff.next_delay();
        if started.elapsed() + delay >= call_timeout {
            return Err(ConsumeError::TimedOut { after: call_timeout, last: failure.refusal });
        }
        sleep(delay).await;
    };
    tokio::spawn(async move {
        driver.run(stream).await;
        drop(driver);
        // The receiver no longer exists if the consumer was dropped.
        let _ = closed_sender.send(());
    });
    Ok(attachment_receiver)
}

struct Driver {
    inputs: DriverInputs,
    attachment: watch::Sender<Attachment>,
    /// Epoch of the latest attach. Each attach has a new epoch, so the cluster can refuse a delayed older one.
    epoch: u64,
    /// The credit that was last sent to the node.
    credit: u32,
    route: Route,
    backoff: Backoff,
    /// Topic of the latest delivery. Most deliveries have the same topic and share this allocation.
    topic: Arc<str>,
}

impl Driver {
    async fn run(&mut self, first: Stream) {
        let (mut stream, mut attached_until) = (Some(first), Instant::now());
        loop {
            let result = match stream.take() {
                Some(attached) => {
                    let result = self.run_stream(attached).await;
                    attached_until = Instant::now();
                    result
                }
                None if self.messages_remaining() == Some(0) => return,
                None => match self.attach().await {
                    Ok(attached) => {
                        stream = Some(attached);
                        continue;
                    }
                    Err(failure) => Err(failure),
                },
            };
            let Err(failure) = result else { return };
            self.on_detached();
            if self.inputs.shared.settlements().closed {
                return;
            }
            // Tolerate `UNAUTHENTICATED` briefly: the credentials may be in rotation, or the node may not know the new
            // ones yet.
            let may_recover = failure.refusal.reason == Reason::Unauthenticated
                && attached_until.elapsed() < self.inputs.client.options.attempt_timeout;
            if failure.is_final() && !may_recover {
                let error = Err(ConsumeError::Refused(failure.refusal));
                self.inputs.prefetched.push(vec![(error, 0)], Duration::ZERO);
                return;
            }
            tracing::debug!(refusal = %failure.refusal, "consumer lost its stream");
            self.route.fail_over(failure.leader.as_deref());
            sleep(self.backoff.next_delay()).await;
        }
    }

    /// Number of messages that remain of `messages_max`. `None` if there is no limit.
    fn messages_remaining(&self) -> Option<u64> {
        let limit = Some(self.inputs.options.messages_max).filter(|&max| max > 0);
        limit.map(|max| max.saturating_sub(self.inputs.shared.taken_count.load(Ordering::Relaxed)))
    }

    async fn attach(&mut self) -> Result<Stream, Failure> {
        let Some((address, channel)) = self.route.current() else {
            return Err(Failure::unavailable("no node is known"));
        };
        let address = address.to_owned();
        let limit = self.inputs.client.options.attempt_timeout;
        let timed_out =
            || Failure::unavailable(format!("{address} did not attach the consumer within {limit:?}"));
        let (requests, queue) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        self.epoch += 1;
        self.credit = self.inputs.shared.credit.load(Ordering::Relaxed);
        let attach = v1::Attach {
            namespace: self.inputs.client.namespace_name(),
            subscription: self.inputs.shared.subscription.clone(),
            credit: self.credit,
            identity: self.inputs.shared.identity.clone(),
            epoch: self.epoch,
            priority: self.inputs.options.priority,
            messages_max: self.messages_remaining().unwrap_or_default(),
            shard: self.inputs.client.shard(),
        };
        let _ = requests.try_send(v1::ConsumeRequest { request: Some(Request::Attach(attach)) });
        let mut client = ConsumerClient::new(channel)
            .max_decoding_message_size(CLIENT_BYTES_MAX)
            .max_encoding_message_size(CLIENT_BYTES_MAX);
        let opening = async {
            let mut responses = client.consume(ReceiverStream::new(queue)).await?.into_inner();
            let first = responses.message().await?;
            Ok((first.and_then(|r| r.response), responses))
        };
        let opened = timeout(limit, opening).await.map_err(|_| timed_out())?;
        let (first, responses) = opened.map_err(|status| Failure::from_status(&status))?;
        let Some(Response::Attached(attached)) = first else {
            return Err(Failure::unavailable(format!("{address} did not confirm the attach")));
        };
        self.on_attached(attached);
        Ok(Stream { requests, responses, liveness: self.inputs.client.liveness_probe(&address) })
    }

    fn on_attached(&mut self, response: v1::Attached) {
        let generation = self.attachment.borrow().generation + 1;
        self.inputs.shared.settlements().attach(generation);
        let v1::Attached { consumer, node, credit } = response;
        self.inputs.prefetched.set_limits(credit, self.inputs.options.messages_max > 0);
        tracing::debug!(consumer, node, "consumer attached");
        let shard = self.inputs.client.shard().unwrap_or_default();
        self.attachment.send_replace(Attachment {
            generation,
            attached: true,
            consumer,
            node,
            credit,
            shard,
        });
    }

    /// Cleans up after a lost stream. Its messages are redelivered after the next attach.
    fn on_detached(&self) {
        self.inputs.shared.settlements().detach();
        self.inputs.prefetched.release_all();
        self.attachment.send_if_modified(|attachment| std::mem::take(&mut attachment.attached));
    }

    /// Passes deliveries and settlements until the stream breaks, or until the consumer is closed and everything is settled. The
    /// stream is dropped before the next attach, because a node that is cut off may still send deliveries whose leases have ended.
    async fn run_stream(&mut self, stream: Stream) -> Result<(), Failure> {
        let Stream { requests, mut responses, mut liveness } = stream;
        let shared = Arc::clone(&self.inputs.shared);
        let mut flow = Flow::Delivering;
        let mut requests = Some(requests);
        let mut close_deadline: Option<Instant> = None;
        let mut retry_at: Option<Instant> = None;
        loop {
            let (closed, has_queued, in_flight) = shared.status();
            if closed && flow == Flow::Stopped && self.inputs.prefetched.release_all() {
                // That queued new settlements, so read the status again.
                continue;
            }
            let credit = shared.credit.load(Ordering::Relaxed);
            let control = flow.control(closed, self.inputs.prefetched.fill(), credit != self.credit);
            let sendable =
                control.is_some() || (has_queued && in_flight < SETTLES_IN_FLIGHT_MAX && retry_at.is_none());
            let done = closed && flow == Flow::Stopped && !has_queued && in_flight == 0;
            // Responses queue behind deliveries, and an application that waits for a response takes no deliveries. So
            // keep reading even if the queue is full.
            let may_read =
                in_flight > 0 || closed || flow != Flow::Delivering || self.inputs.prefetched.has_room();
            if closed && close_deadline.is_none() {
                close_deadline = Some(Instant::now() + CLOSE_TIMEOUT);
            }
            if done {
                // Closing our side of the stream detaches the consumer. The node then closes its side.
                requests = None;
            }
            let limit = close_deadline.unwrap_or_else(placeholder_deadline);
            tokio::select! {
                biased;
                () = sleep_until(limit), if close_deadline.is_some() => return Ok(()),
                () = sleep_until(retry_at.unwrap_or_else(placeholder_deadline)), if retry_at.is_some() => retry_at = None,
                permit = reserve(requests.as_ref()), if sendable && requests.is_some() => {
                    let Some(permit) = permit else { return Err(Failure::unavailable("the connection was lost")) };
                    if in_flight == 0 {
                        liveness.reset(Instant::now());
                    }
                    if let Some(control) = control {
                        permit.send(self.control_request(&mut flow, control, credit));
                    } else if let Some(settle) = self.inputs.shared.settlements().take_request() {
                        permit.send(v1::ConsumeRequest { request: Some(Request::Settle(settle)) });
                    }
                }
                response = responses.message(), if may_read => match response {
                    Ok(Some(response)) => {
                        liveness.reset(Instant::now());
                        if self.handle_response(response, &mut flow) {
                            retry_at = Some(Instant::now() + SETTLE_RETRY_DELAY);
                        }
                    }
                    Ok(None) if done => return Ok(()),
                    Ok(None) => return Err(Failure::unavailable("the node ended the stream")),
                    Err(status) => return Err(Failure::from_status(&status)),
                },
                () = shared.wake.notified() => {}
                () = liveness.wait_for_hang(), if in_flight > 0 => {
                    return Err(Failure::unavailable("the node failed a health check"));
                }
            }
        }
    }

    /// Builds a control request. `credit` is the application's choice, or 0 for the node's default.
    fn control_request(&mut self, flow: &mut Flow, control: Control, credit: u32) -> v1::ConsumeRequest {
        if control == Control::SetCredit && credit != self.credit {
            self.credit = credit;
            self.inputs.prefetched.set_limits(credit, self.inputs.options.messages_max > 0);
        }
        flow.request(control, self.inputs.prefetched.credit())
    }

    /// Handles a response. Returns true if a settlement has to be sent again after a pause.
    fn handle_response(&mut self, response: v1::ConsumeResponse, flow: &mut Flow) -> bool {
        self.backoff.reset();
        match response.response {
            Some(Response::Deliveries(deliveries)) => self.prefetch(deliveries),
            Some(Response::Settled(settled)) => return self.handle_settled(&settled),
            Some(Response::Stopped(_)) => *flow = Flow::Stopped,
            // `Attached` is only the first response. `None` is a response that this client does not know.
            Some(Response::Attached(_)) | None => {}
        }
        false
    }

    fn handle_settled(&self, response: &v1::Settled) -> bool {
        let mut settles = self.inputs.shared.settlements();
        let Some(error) = &response.error else {
            if !settles.complete_request(response.id, &response.results) {
                tracing::warn!(id = response.id, "response does not match a settle request");
            }
            return false;
        };
        let refusal = refusal_of_error(error);
        match refusal.reason.kind() {
            Kind::Refused => settles.refuse(response.id, &refusal),
            Kind::Retryable | Kind::Fatal => settles.retry(response.id),
        }
        refusal.reason.kind() != Kind::Refused
    }

    fn prefetch(&mut self, deliveries: v1::Deliveries) {
        let generation = self.attachment.borrow().generation;
        let mut items = Vec::new();
        for delivery in deliveries.deliveries {
            let Some(run) = delivery.run else { continue };
            if *self.topic != *run.topic {
                self.topic = Arc::from(run.topic.as_str());
            }
            items.reserve(run.messages.len());
            for ((position, encoded), index) in numbered(delivery.first_position, run.messages).zip(0..) {
                let bytes = encoded.len();
                let message = Message::decode(encoded).map_err(|_| ConsumeError::Malformed { position });
                let item = message.map(|message| Delivery {
                    position,
                    attempt: delivery.attempt,
                    topic: Arc::clone(&self.topic),
                    offset: run.first_offset.saturating_add(index),
                    timestamp: Millis::new(run.timestamp_ms),
                    message,
                    lease: Lease { generation, epoch: self.epoch, shared: Arc::clone(&self.inputs.shared) },
                });
                items.push((item, bytes));
            }
        }
        self.inputs.prefetched.push(items, Duration::from_millis(deliveries.lease_timeout_ms));
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.inputs.shared.settlements().finish();
        self.inputs.prefetched.end();
    }
}

async fn reserve(
    requests: Option<&mpsc::Sender<v1::ConsumeRequest>>,
) -> Option<mpsc::Permit<'_, v1::ConsumeRequest>> {
    requests?.reserve().await.ok()
}

/// A placeholder deadline for disabled `select!` branches, whose expressions are still evaluated.
fn placeholder_deadline() -> Instant {
    Instant::now() + CLOSE_TIMEOUT
}
