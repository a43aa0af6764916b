//! The background task of a consumer. It keeps a stream attached, puts deliveries into the prefetch queue,
//! and sends settlements (acks, nacks and so on).
//!
//! To *attach* is to open a stream and register the consumer with the queue. The *epoch* counts all
//! attempts to attach, and is sent to the cluster. The *generation* counts the successful ones, for the
//! application.

use super::flow::Flow;
use super::held::{HeldLeases, LeaseId};
use super::prefetched::PrefetchQueue;
use super::{Attachment, Consumer, Delivery, Shared};
use crate::client::Client;
use crate::error::{CallError, ConsumeError};
use crate::liveness::LivenessProbe;
use crate::message::{Message, numbered};
use crate::nodes::{Route, answer_within, is_final, unavailable};
use crate::options::ConsumerOptions;
use futures::future::OptionFuture;
use parking_lot::Mutex;
use quorate_types::{Kind, Millis, Reason, Refusal};
use quorate_wire::v1::consume_request::Request;
use quorate_wire::v1::consume_response::Response;
use quorate_wire::{CLIENT_BYTES_MAX, refusal_of, refusal_of_error, v1};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// Capacity of the request channel between this task and the connection.
const STREAM_QUEUE_CAPACITY: usize = 4;
/// Maximum number of settle requests in flight. Further settlements accumulate, so ranges grow with the load.
const SETTLES_IN_FLIGHT_MAX: usize = 4;
/// How long closing waits for the results of the last settlements and for the node to end the stream.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a settlement is sent again after a retryable error.
const SETTLE_RETRY_DELAY: Duration = Duration::from_millis(200);

/// One attached stream.
struct Stream {
    requests: mpsc::Sender<v1::ConsumeRequest>,
    responses: Streaming<v1::ConsumeResponse>,
    liveness: LivenessProbe,
}

/// Whether another attach would fail too. After `CONSUMER_NOT_FOUND`, the client can attach as a new consumer.
fn ends_consumer(failure: &Refusal) -> bool {
    is_final(failure) && failure.reason != Reason::ConsumerNotFound
}

pub(super) struct Driver {
    options: ConsumerOptions,
    shared: Arc<Shared>,
    prefetched: PrefetchQueue,
    /// Empty unless the consumer keeps its leases.
    held: HeldLeases,
    attachment: watch::Sender<Attachment>,
    /// Epoch of the latest attach. Each attach has a new epoch, so the cluster can refuse a delayed older one.
    epoch: u64,
    /// The credit that was last sent to the node.
    credit: u32,
    route: Route,
    /// Topic of the latest delivery. Most deliveries have the same topic and share this allocation.
    topic: Arc<str>,
}

impl Driver {
    /// Attaches for the first time, then spawns the background task and returns the handle to it.
    pub(super) async fn start(
        client: Client,
        queue: &str,
        options: ConsumerOptions,
    ) -> Result<Consumer, CallError> {
        let shared = Arc::new(Shared {
            identity: client.random_identity(),
            client,
            queue: queue.to_owned(),
            settlements: Mutex::default(),
            wake: Notify::new(),
            credit: options.credit.into(),
            taken_count: 0.into(),
        });
        let prefetched = PrefetchQueue::new(options.prefetch_bytes, options.messages_max > 0);
        let (attachment, receiver) = watch::channel(Attachment::default());
        let (route, topic) = (shared.client.nodes.route(), Arc::from(""));
        let (started, call_timeout) = (Instant::now(), shared.client.options.call_timeout);
        let mut driver = Self {
            options,
            shared,
            prefetched,
            held: HeldLeases::default(),
            attachment,
            epoch: 0,
            credit: 0,
            route,
            topic,
        };
        let stream = loop {
            match driver.attach().await {
                Ok(stream) => break stream,
                Err(failure) if ends_consumer(&failure) => return Err(failure.into()),
                Err(failure) => driver.route.retry(failure, started, call_timeout).await?,
            }
        };
        let (shared, prefetched) = (Arc::clone(&driver.shared), driver.prefetched.clone());
        Ok(Consumer { attachment: receiver, prefetched, shared, task: driver.spawn(stream) })
    }

    /// Not `async`, so that the task is compiled once, in this crate.
    fn spawn(self, stream: Stream) -> JoinHandle<()> {
        tokio::spawn(self.run(stream))
    }

    async fn run(mut self, mut stream: Stream) {
        while let Err(failure) = self.run_stream(stream).await {
            let Some(next) = self.attach_again(failure).await else { return };
            stream = next;
        }
    }

    /// Attaches after a stream has failed. Returns `None` if the consumer has ended instead.
    async fn attach_again(&mut self, mut failure: Refusal) -> Option<Stream> {
        let attached_until = Instant::now();
        loop {
            self.forget_stream();
            self.attachment.send_if_modified(|attachment| std::mem::take(&mut attachment.attached));
            if self.shared.settlements.lock().closed {
                return None;
            }
            // Tolerate `UNAUTHENTICATED` briefly: the credentials may be in rotation, or the node may not know the new
            // ones yet.
            let may_recover = failure.reason == Reason::Unauthenticated
                && attached_until.elapsed() < self.shared.client.options.attempt_timeout;
            if ends_consumer(&failure) && !may_recover {
                self.prefetched.push(vec![(Err(ConsumeError::Refused(failure)), 0)], Duration::ZERO);
                return None;
            }
            tracing::debug!(refusal = %failure, "consumer lost its stream");
            sleep(self.route.back_off()).await;
            if self.messages_remaining() == Some(0) {
                return None;
            }
            match self.attach().await {
                Ok(stream) => return Some(stream),
                Err(next) => failure = next,
            }
        }
    }

    /// Gives up the messages of a broken stream, except those whose leases the next attach should keep.
    fn forget_stream(&self) {
        if self.options.keep_leases {
            self.prefetched.release_all();
            self.shared.settlements.lock().suspend();
        } else {
            self.shared.settlements.lock().detach();
            self.prefetched.release_all();
        }
    }

    /// Number of messages that remain of `messages_max`. `None` if there is no limit.
    fn messages_remaining(&self) -> Option<u64> {
        let limit = Some(self.options.messages_max).filter(|&max| max > 0);
        limit.map(|max| max.saturating_sub(self.shared.taken_count.load(Ordering::Relaxed)))
    }

    async fn attach(&mut self) -> Result<Stream, Refusal> {
        let (address, channel) = self.route.current();
        let limit = self.shared.client.options.attempt_timeout;
        let timed_out = format!("{address} did not attach the consumer within {limit:?}");
        let (requests, queue) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        self.epoch += 1;
        self.credit = self.shared.credit.load(Ordering::Relaxed);
        let first_epoch = self.shared.settlements.lock().first_epoch();
        let attach = v1::Attach {
            vhost: self.shared.client.vhost_name(),
            queue: self.shared.queue.clone(),
            credit: self.credit,
            identity: self.shared.identity.clone(),
            epoch: self.epoch,
            priority: self.options.priority,
            messages_max: self.messages_remaining().unwrap_or_default(),
            keep_leases: self.options.keep_leases,
            held: first_epoch.map(|epoch| self.held.ranges(epoch)).unwrap_or_default(),
        };
        let _ = requests.try_send(v1::ConsumeRequest { request: Some(Request::Attach(attach)) });
        let mut client = channel.consumer().max_encoding_message_size(CLIENT_BYTES_MAX);
        let opening = async {
            let mut responses = client.consume(ReceiverStream::new(queue)).await?.into_inner();
            Ok((responses.message().await?.and_then(|first| first.response), responses))
        };
        let (first, responses) = answer_within(limit, opening, &timed_out).await?;
        let Some(Response::Attached(v1::Attached { consumer, node, credit, kept, queue })) = first else {
            return Err(unavailable(format!("{address} did not confirm the attach")));
        };
        if kept > 0 {
            self.shared.settlements.lock().resume(self.epoch);
        } else {
            self.shared.settlements.lock().attach(self.epoch);
        }
        self.prefetched.set_credit(credit);
        tracing::debug!(consumer, node, "consumer attached");
        let generation = self.attachment.borrow().generation + 1;
        let attachment = Attachment { generation, attached: true, consumer, node, credit, queue };
        self.attachment.send_replace(attachment);
        Ok(Stream { requests, responses, liveness: LivenessProbe::new(&self.shared.client, address) })
    }

    /// Receives deliveries and sends settlements. Returns an error if the stream breaks. Returns `Ok` once the consumer
    /// is closed and its queued settlements are answered, or [`CLOSE_TIMEOUT`] has passed. Consumes the stream, so that
    /// it is dropped before the next attach: a node that is cut off may still send deliveries whose leases have ended.
    async fn run_stream(&mut self, stream: Stream) -> Result<(), Refusal> {
        let Stream { requests, mut responses, mut liveness } = stream;
        let shared = Arc::clone(&self.shared);
        let mut flow = Flow::Delivering;
        let mut requests = Some(requests);
        let mut close_deadline: Option<Instant> = None;
        let mut retry_at: Option<Instant> = None;
        loop {
            let (closed, has_queued, in_flight) = shared.settlements.lock().status();
            if closed && flow == Flow::Stopped && self.prefetched.release_all() {
                // That queued new settlements, so read the status again.
                continue;
            }
            let credit = shared.credit.load(Ordering::Relaxed);
            let next_flow = flow.next(closed, self.prefetched.fill(), credit != self.credit);
            let sendable = next_flow.is_some()
                || (has_queued && in_flight < SETTLES_IN_FLIGHT_MAX && retry_at.is_none());
            let done = closed && flow == Flow::Stopped && !has_queued && in_flight == 0;
            // Responses queue behind deliveries, and an application that waits for a response takes no deliveries. So
            // keep reading while a response is expected, even if the prefetch queue has no room.
            let may_read = in_flight > 0 || closed || flow != Flow::Delivering || self.prefetched.has_room();
            if closed && close_deadline.is_none() {
                close_deadline = Some(Instant::now() + CLOSE_TIMEOUT);
            }
            if done {
                // Closing our side of the stream detaches the consumer. The node then closes its side.
                requests = None;
            }
            tokio::select! {
                biased;
                Some(()) = OptionFuture::from(close_deadline.map(sleep_until)) => return Ok(()),
                Some(()) = OptionFuture::from(retry_at.map(sleep_until)) => retry_at = None,
                Some(permit) = OptionFuture::from(requests.as_ref().map(mpsc::Sender::reserve)), if sendable => {
                    let permit = permit.map_err(|_| unavailable("the connection was lost"))?;
                    if in_flight == 0 {
                        liveness.reset(Instant::now());
                    }
                    if let Some(next_flow) = next_flow {
                        flow = next_flow;
                        permit.send(v1::ConsumeRequest { request: Some(self.flow_request(flow, credit)) });
                    } else if let Some(settle) = self.shared.settlements.lock().take_request() {
                        permit.send(v1::ConsumeRequest { request: Some(Request::Settle(settle)) });
                    }
                }
                response = responses.message(), if may_read => match response.map_err(|status| refusal_of(&status))? {
                    Some(response) => {
                        liveness.reset(Instant::now());
                        if self.handle_response(response, &mut flow) {
                            retry_at = Some(Instant::now() + SETTLE_RETRY_DELAY);
                        }
                    }
                    None if done => return Ok(()),
                    None => return Err(unavailable("the node ended the stream")),
                },
                () = shared.wake.notified() => {}
                () = liveness.wait_for_hang(), if in_flight > 0 => {
                    return Err(unavailable("the node failed a health check"));
                }
            }
        }
    }

    /// Builds the request that leads to `flow`. `credit` is the application's choice, or 0 for the node's default.
    fn flow_request(&mut self, flow: Flow, credit: u32) -> Request {
        if flow == Flow::Stopping {
            return Request::Stop(v1::Stop {});
        }
        if credit != self.credit {
            self.credit = credit;
            self.prefetched.set_credit(credit);
        }
        Request::Credit(v1::SetCredit { credit: self.prefetched.credit() })
    }

    /// Handles a response. Returns true if a settlement has to be sent again after a pause.
    fn handle_response(&mut self, response: v1::ConsumeResponse, flow: &mut Flow) -> bool {
        self.route.backoff.reset();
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
        let mut settles = self.shared.settlements.lock();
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
                let lease = LeaseId { position, attempt: delivery.attempt, epoch: self.epoch };
                let item = message.map(|message| Delivery {
                    position,
                    attempt: delivery.attempt,
                    revocations: delivery.revocations,
                    topic: Arc::clone(&self.topic),
                    offset: run.first_offset.saturating_add(index),
                    timestamp: Millis::new(run.timestamp_ms),
                    message,
                    epoch: self.epoch,
                    held: self.options.keep_leases.then(|| self.held.hold(lease)),
                    failure: None,
                    shared: Arc::clone(&self.shared),
                });
                items.push((item, bytes));
            }
        }
        self.prefetched.push(items, Duration::from_millis(deliveries.consumer_timeout_ms));
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.settlements.lock().detach();
        self.prefetched.end();
    }
}
