//! The task behind a consumer: keeps it attached, passes deliveries on, sends settles.

use super::flow::{Control, Flow};
use super::prefetched::Prefetched;
use super::{Attachment, Delivery, Lease, Shared};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::ConsumeError;
use crate::message::{Message, numbered};
use crate::nodes::Route;
use crate::options::ConsumerOptions;
use crate::pulse::Pulse;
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

/// Requests between this task and the connection.
const STREAM_QUEUE: usize = 4;
/// Settles that may be unanswered. While they are, further ones gather: the more load, the longer the ranges.
const SETTLES_IN_FLIGHT: usize = 4;
/// How long closing waits for the answers of its last settles.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a settle that met no majority is sent again.
const SETTLE_RETRY: Duration = Duration::from_millis(200);

/// The parts of a consumer.
pub(super) struct Parts {
    pub(super) client: Client,
    pub(super) options: ConsumerOptions,
    pub(super) shared: Arc<Shared>,
    pub(super) prefetched: Prefetched,
}

/// One attached stream.
struct Stream {
    requests: mpsc::Sender<v1::ConsumeRequest>,
    responses: Streaming<v1::ConsumeResponse>,
    pulse: Pulse,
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

    fn of_status(status: &tonic::Status) -> Self {
        Self { refusal: refusal_of(status), leader: leader_of(status).map(str::to_owned) }
    }

    /// Whether attaching again is no use. That the cluster took the consumer for dead ends that consumer only.
    fn is_final(&self) -> bool {
        self.refusal.reason.kind() == Kind::Refused && self.refusal.reason != Reason::ConsumerNotFound
    }
}

/// Attaches for the first time, then leaves a task behind.
pub(super) async fn attach_first(
    parts: Parts,
    closing: oneshot::Sender<()>,
) -> Result<watch::Receiver<Attachment>, ConsumeError> {
    let (attachment, attached) = watch::channel(Attachment::default());
    let (route, backoff) = (parts.client.nodes.route(), parts.client.backoff());
    let mut driver = Driver { parts, attachment, epoch: 0, credit: 0, route, backoff, topic: Arc::from("") };
    let (started, after) = (Instant::now(), driver.parts.client.options.call_timeout);
    let stream = loop {
        let failure = match driver.attach().await {
            Ok(stream) => break stream,
            Err(failure) => failure,
        };
        if failure.is_final() {
            return Err(ConsumeError::Refused(failure.refusal));
        }
        driver.route.move_on(failure.leader.as_deref());
        let pause = driver.backoff.pause();
        if started.elapsed() + pause >= after {
            return Err(ConsumeError::TimedOut { after, last: failure.refusal });
        }
        sleep(pause).await;
    };
    tokio::spawn(async move {
        driver.run(stream).await;
        drop(driver);
        // Nobody waits when the consumer was dropped.
        let _ = closing.send(());
    });
    Ok(attached)
}

struct Driver {
    parts: Parts,
    attachment: watch::Sender<Attachment>,
    /// Of the newest attach. Each has its own, so that one that was given up and comes late is known as such.
    epoch: u64,
    /// The credit that was last sent to the node.
    credit: u32,
    route: Route,
    backoff: Backoff,
    /// The topic of the newest delivery: most have the same one, and share its text.
    topic: Arc<str>,
}

impl Driver {
    async fn run(&mut self, first: Stream) {
        let (mut stream, mut attached_until) = (Some(first), Instant::now());
        loop {
            let ended = match stream.take() {
                Some(attached) => {
                    let ended = self.pump(attached).await;
                    attached_until = Instant::now();
                    ended
                }
                None if self.left() == Some(0) => return,
                None => match self.attach().await {
                    Ok(attached) => {
                        stream = Some(attached);
                        continue;
                    }
                    Err(failure) => Err(failure),
                },
            };
            let Err(failure) = ended else { return };
            self.detached();
            if self.parts.shared.settles().closed {
                return;
            }
            // Credentials may be replaced just now, or the node not have heard of it.
            let may_return = failure.refusal.reason == Reason::Unauthenticated
                && attached_until.elapsed() < self.parts.client.options.attempt_timeout;
            if failure.is_final() && !may_return {
                let error = Err(ConsumeError::Refused(failure.refusal));
                self.parts.prefetched.push(vec![(error, 0)], Duration::ZERO);
                return;
            }
            tracing::debug!(refusal = %failure.refusal, "consumer lost its stream");
            self.route.move_on(failure.leader.as_deref());
            sleep(self.backoff.pause()).await;
        }
    }

    /// How many messages the caller is to have yet; `None`: there is no limit.
    fn left(&self) -> Option<u64> {
        let wanted = Some(self.parts.options.messages_max).filter(|&most| most > 0);
        wanted.map(|most| most.saturating_sub(self.parts.shared.taken.load(Ordering::Relaxed)))
    }

    async fn attach(&mut self) -> Result<Stream, Failure> {
        let Some((address, channel)) = self.route.current() else {
            return Err(Failure::unavailable("no node is known"));
        };
        let address = address.to_owned();
        let limit = self.parts.client.options.attempt_timeout;
        let late = || Failure::unavailable(format!("{address} did not attach the consumer within {limit:?}"));
        let (requests, queue) = mpsc::channel(STREAM_QUEUE);
        self.epoch += 1;
        self.credit = self.parts.shared.credit.load(Ordering::Relaxed);
        let attach = v1::Attach {
            namespace: self.parts.client.here(),
            subscription: self.parts.shared.subscription.clone(),
            credit: self.credit,
            identity: self.parts.shared.identity.clone(),
            epoch: self.epoch,
            priority: self.parts.options.priority,
            messages_max: self.left().unwrap_or_default(),
            shard: self.parts.client.shard(),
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
        let opened = timeout(limit, opening).await.map_err(|_| late())?;
        let (first, responses) = opened.map_err(|status| Failure::of_status(&status))?;
        let Some(Response::Attached(attached)) = first else {
            return Err(Failure::unavailable(format!("{address} did not say that the consumer is attached")));
        };
        self.attached(attached);
        Ok(Stream { requests, responses, pulse: self.parts.client.pulse(&address) })
    }

    fn attached(&mut self, attached: v1::Attached) {
        let generation = self.attachment.borrow().generation + 1;
        self.parts.shared.settles().attach(generation);
        let v1::Attached { consumer, node, credit } = attached;
        self.parts.prefetched.set_limits(credit, self.parts.options.messages_max > 0);
        tracing::debug!(consumer, node, "consumer attached");
        let shard = self.parts.client.shard().unwrap_or_default();
        self.attachment.send_replace(Attachment {
            generation,
            attached: true,
            consumer,
            node,
            credit,
            shard,
        });
    }

    /// The leases are lost: their messages are redelivered after the next attach.
    fn detached(&self) {
        self.parts.shared.settles().detach();
        self.parts.prefetched.release_all();
        self.attachment.send_if_modified(|attachment| std::mem::take(&mut attachment.attached));
    }

    /// Passes deliveries and settlements until the stream breaks, or until the consumer is closed and everything is settled. The
    /// stream is dropped before the next attach, because a node that is cut off may still send deliveries whose leases have ended.
    async fn pump(&mut self, stream: Stream) -> Result<(), Failure> {
        let Stream { requests, mut responses, mut pulse } = stream;
        let shared = Arc::clone(&self.parts.shared);
        let mut flow = Flow::Delivering;
        let mut requests = Some(requests);
        let mut close_by: Option<Instant> = None;
        let mut retry_at: Option<Instant> = None;
        loop {
            let (closed, waiting, in_flight) = shared.look();
            if closed && flow == Flow::Stopped && self.parts.prefetched.release_all() {
                // The releases are waiting to be sent now.
                continue;
            }
            let credit = shared.credit.load(Ordering::Relaxed);
            let control = flow.control(closed, self.parts.prefetched.fill(), credit != self.credit);
            let sendable =
                control.is_some() || (waiting && in_flight < SETTLES_IN_FLIGHT && retry_at.is_none());
            let done = closed && flow == Flow::Stopped && !waiting && in_flight == 0;
            // Answers arrive behind deliveries, and an application that waits for an answer takes no deliveries.
            let may_read =
                in_flight > 0 || closed || flow != Flow::Delivering || self.parts.prefetched.has_room();
            if closed && close_by.is_none() {
                close_by = Some(Instant::now() + CLOSE_TIMEOUT);
            }
            if done {
                // Ending our side detaches; the node then ends its own.
                requests = None;
            }
            let limit = close_by.unwrap_or_else(far);
            tokio::select! {
                biased;
                () = sleep_until(limit), if close_by.is_some() => return Ok(()),
                () = sleep_until(retry_at.unwrap_or_else(far)), if retry_at.is_some() => retry_at = None,
                permit = reserve(requests.as_ref()), if sendable && requests.is_some() => {
                    let Some(permit) = permit else { return Err(Failure::unavailable("the connection was lost")) };
                    if in_flight == 0 {
                        pulse.heard(Instant::now());
                    }
                    if let Some(control) = control {
                        permit.send(self.control_request(&mut flow, control, credit));
                    } else if let Some(settle) = self.parts.shared.settles().next() {
                        permit.send(v1::ConsumeRequest { request: Some(Request::Settle(settle)) });
                    }
                }
                response = responses.message(), if may_read => match response {
                    Ok(Some(response)) => {
                        pulse.heard(Instant::now());
                        if self.take(response, &mut flow) {
                            retry_at = Some(Instant::now() + SETTLE_RETRY);
                        }
                    }
                    Ok(None) if done => return Ok(()),
                    Ok(None) => return Err(Failure::unavailable("the node ended the stream")),
                    Err(status) => return Err(Failure::of_status(&status)),
                },
                () = shared.asked.notified() => {}
                () = pulse.stopped(), if in_flight > 0 => {
                    return Err(Failure::unavailable("the node does not say that it is there"));
                }
            }
        }
    }

    /// Builds a control request. `credit` is the application's choice, or 0 for the node's default.
    fn control_request(&mut self, flow: &mut Flow, control: Control, credit: u32) -> v1::ConsumeRequest {
        if control == Control::SetCredit && credit != self.credit {
            self.credit = credit;
            self.parts.prefetched.set_limits(credit, self.parts.options.messages_max > 0);
        }
        flow.request(control, self.parts.prefetched.credit())
    }

    /// Handles a response. Returns true if a settlement has to be sent again after a pause.
    fn take(&mut self, response: v1::ConsumeResponse, flow: &mut Flow) -> bool {
        self.backoff.reset();
        match response.response {
            Some(Response::Deliveries(deliveries)) => self.prefetch(deliveries),
            Some(Response::Settled(settled)) => return self.settled(&settled),
            Some(Response::Stopped(_)) => *flow = Flow::Stopped,
            // `Attached` is only the first response. `None` is a response that this client does not know.
            Some(Response::Attached(_)) | None => {}
        }
        false
    }

    fn settled(&self, settled: &v1::Settled) -> bool {
        let mut settles = self.parts.shared.settles();
        let Some(error) = &settled.error else {
            if !settles.answer(settled.id, &settled.results) {
                tracing::warn!(id = settled.id, "an answer that fits no settle");
            }
            return false;
        };
        let refusal = refusal_of_error(error);
        match refusal.reason.kind() {
            Kind::Refused => settles.refuse(settled.id, &refusal),
            Kind::Retryable | Kind::Fatal => settles.retry(settled.id),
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
            for ((position, encoded), at) in numbered(delivery.first_position, run.messages).zip(0..) {
                let bytes = encoded.len();
                let message = Message::decode(encoded).map_err(|_| ConsumeError::Malformed { position });
                let item = message.map(|message| Delivery {
                    position,
                    attempt: delivery.attempt,
                    topic: Arc::clone(&self.topic),
                    offset: run.first_offset.saturating_add(at),
                    timestamp: Millis::new(run.timestamp_ms),
                    message,
                    lease: Lease { generation, epoch: self.epoch, shared: Arc::clone(&self.parts.shared) },
                });
                items.push((item, bytes));
            }
        }
        self.parts.prefetched.push(items, Duration::from_millis(deliveries.lease_timeout_ms));
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.parts.shared.settles().finish();
        self.parts.prefetched.end();
    }
}

async fn reserve(
    requests: Option<&mpsc::Sender<v1::ConsumeRequest>>,
) -> Option<mpsc::Permit<'_, v1::ConsumeRequest>> {
    requests?.reserve().await.ok()
}

/// For branches that are switched off: their instant is still computed.
fn far() -> Instant {
    Instant::now() + CLOSE_TIMEOUT
}
