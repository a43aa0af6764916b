//! The background task of a publisher on one shard. It maintains the session and the stream, sends queued batches,
//! resends them after a failure, and enforces timeouts.
//!
//! Batches are numbered within the *session*, so that the cluster recognizes a resent batch. The *window* limits the
//! number and size of unconfirmed messages. The same task serves a [`crate::Producer`], whose session outlives the
//! program.

use super::unconfirmed::{Outcomes, Unconfirmed};
use super::{Permits, Shared};
use crate::backoff::Backoff;
use crate::channel::Channel;
use crate::client::{Client, sending_time};
use crate::error::{CallError, PublishError};
use crate::liveness::LivenessProbe;
use crate::nodes::Route;
use crate::options::PublisherOptions;
use quorate_types::{Kind, Reason, Refusal, SessionId};
use quorate_wire::v1::publisher_client::PublisherClient;
use quorate_wire::v1::{self, publish_response, topic_outcome};
use quorate_wire::{CLIENT_BYTES_MAX, leader_of, refusal_of, refusal_of_error, vectored_body};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The gRPC path of the publish stream.
const PUBLISH_STREAM: &str = "/quorate.v1.Publisher/PublishStream";
/// Capacity of the channel to the connection: enough to keep it busy, but small so that queued batches can still grow.
const STREAM_QUEUE_CAPACITY: usize = 4;
/// While fewer requests are in flight, a batch is sent immediately even if it is not full.
const EAGER_REQUESTS: usize = 8;
/// Timeout for closing the session. It is short because an idle session expires anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the publisher is closed and all messages have a result. For a producer, `producer` has its session, which
/// is never replaced, and the leader's address if known.
pub(super) async fn run(
    client: Client,
    options: PublisherOptions,
    shared: Arc<Shared>,
    producer: Option<(SessionId, String)>,
) {
    let period = (options.timeout / 10).clamp(Duration::from_millis(10), Duration::from_millis(500));
    let mut expiry = interval(period);
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut route, backoff) = (client.nodes.route(), client.backoff());
    if let Some((_, leader)) = producer.as_ref().filter(|_| options.prefer_leader) {
        route.prefer(leader);
    }
    let is_producer = producer.is_some();
    let unconfirmed =
        producer.map_or_else(Unconfirmed::default, |(session, _)| Unconfirmed::for_producer(session));
    let mut driver = Driver {
        client,
        options,
        shared,
        route,
        backoff,
        unconfirmed,
        expiry,
        topic: String::new(),
        last_error: None,
        is_producer,
        unauthenticated_since: None,
        fatal_error: None,
    };
    while driver.wait_for_work().await {
        if let Some(refusal) = driver.fatal_error.clone() {
            driver.fail_waiting(&refusal);
        } else if let Err(failure) = driver.connect_and_run().await {
            driver.recover(failure).await;
        }
    }
    driver.close().await;
}

/// Why a stream ended before its work was done.
enum Failure {
    /// Retry on the hinted leader, or on the next node.
    Retry { refusal: Refusal, leader: Option<String> },
    /// The session has ended, and the messages that it may have stored have failed. Continue without a delay.
    SessionLost,
    /// The publisher itself was refused, so all of its queued messages fail.
    Refused(Refusal),
}

impl Failure {
    fn retry(reason: Reason, message: impl Into<String>) -> Self {
        Self::Retry { refusal: Refusal::new(reason, message), leader: None }
    }

    fn from_status(status: &tonic::Status) -> Self {
        Self::Retry { refusal: refusal_of(status), leader: leader_of(status).map(str::to_owned) }
    }
}

struct Driver {
    client: Client,
    options: PublisherOptions,
    shared: Arc<Shared>,
    route: Route,
    backoff: Backoff,
    unconfirmed: Unconfirmed,
    /// Ticks when it is time to check for messages that have timed out.
    expiry: Interval,
    /// The first topic of the session, which determines its shard.
    topic: String,
    /// Why the last stream failed. Cleared by a successful response.
    last_error: Option<Refusal>,
    /// A producer's session is never replaced by a new one.
    is_producer: bool,
    /// Time of the first `UNAUTHENTICATED` error since a stream was last opened.
    unauthenticated_since: Option<Instant>,
    /// Why the producer has failed permanently, if it has.
    fatal_error: Option<Refusal>,
}

impl Driver {
    /// `Some(true)` if messages are pending, `Some(false)` if the publisher is closed and done, and `None` if it is
    /// idle.
    fn has_work(&self) -> Option<bool> {
        // Check both under one lock. Otherwise a last message could be queued between the two checks and be lost.
        let queue = self.shared.queue();
        if !self.unconfirmed.is_empty() || !queue.is_empty() {
            return Some(true);
        }
        queue.closed.then_some(false)
    }

    /// Waits until messages are pending. Returns false if the publisher is closed and done.
    async fn wait_for_work(&mut self) -> bool {
        loop {
            if let Some(has_work) = self.has_work() {
                return has_work;
            }
            self.shared.wake.notified().await;
        }
    }

    async fn connect_and_run(&mut self) -> Result<(), Failure> {
        if self.unconfirmed.session().is_none() {
            let session = self.open_session().await?;
            self.unconfirmed.open(session);
        }
        self.unconfirmed.rewind();
        let Some((address, mut channel)) = self.route.current() else {
            return Err(Failure::retry(Reason::Unavailable, "no node is known"));
        };
        tracing::debug!(node = address, "publisher is connecting");
        let liveness = self.client.liveness_probe(address);
        let (requests, queue) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        // Queue the first request now, because a server may not send response headers until it has received one.
        self.prepare_next_request();
        if let Some(first) = self.unconfirmed.next_request(&self.client.options.namespace) {
            let _ = requests.try_send(first);
        }
        let queue = ReceiverStream::new(queue);
        let open = vectored_body::stream(&mut channel, PUBLISH_STREAM, queue, CLIENT_BYTES_MAX);
        let open = timeout(self.response_timeout(), open);
        let responses = match self.with_expiry(open).await {
            Ok(Ok(responses)) => responses,
            Ok(Err(status)) => return Err(self.handle_open_error(&status)),
            Err(_) => {
                return Err(Failure::retry(
                    Reason::Unavailable,
                    "the node did not accept the stream in time",
                ));
            }
        };
        self.unauthenticated_since = None;
        self.run_stream(requests, responses, liveness).await
    }

    /// Handles a failure to open the stream. `UNAUTHENTICATED` is retried for one attempt timeout, because the
    /// credentials may be in rotation. After that, the session is abandoned.
    fn handle_open_error(&mut self, status: &tonic::Status) -> Failure {
        let refusal = refusal_of(status);
        if refusal.reason != Reason::Unauthenticated {
            return Failure::from_status(status);
        }
        let since = *self.unauthenticated_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.client.options.attempt_timeout {
            return Failure::from_status(status);
        }
        self.abandon_session(&refusal);
        Failure::Refused(refusal)
    }

    /// Abandons the session. For a producer, which cannot open another one, this is a permanent failure.
    fn abandon_session(&mut self, refusal: &Refusal) {
        let permits = if self.is_producer {
            tracing::warn!(%refusal, "the producer's session has ended");
            self.fatal_error = Some(refusal.clone());
            self.unconfirmed.end_producer(refusal)
        } else {
            self.unconfirmed.lose_session()
        };
        self.release(permits);
    }

    /// Sends requests and handles responses until the stream breaks, or until the publisher is closed and done.
    async fn run_stream(
        &mut self,
        requests: mpsc::Sender<v1::PublishRequest>,
        mut responses: Streaming<v1::PublishResponse>,
        mut liveness: LivenessProbe,
    ) -> Result<(), Failure> {
        let mut last_response = Instant::now();
        loop {
            let sendable = self.prepare_next_request();
            if !sendable && self.unconfirmed.is_empty() && self.shared.queue().closed {
                return Ok(());
            }
            tokio::select! {
                biased;
                response = responses.message() => {
                    last_response = Instant::now();
                    liveness.reset(last_response);
                    match response {
                        Ok(Some(response)) => {
                            let was_full = self.shared.window.is_full();
                            self.handle_response(response)?;
                            if was_full && self.shared.window.messages_max() > 1 {
                                // Let publishers that waited for the window fill the next batch first. See
                                // `prepare_next_request`.
                                yield_now().await;
                            }
                        }
                        Ok(None) => return Err(Failure::retry(Reason::Unavailable, "the node ended the stream")),
                        Err(status) => return Err(Failure::from_status(&status)),
                    }
                }
                permit = requests.reserve(), if sendable => {
                    let Ok(permit) = permit else {
                        return Err(Failure::retry(Reason::Unavailable, "the connection was lost"));
                    };
                    if self.unconfirmed.in_flight() == 0 {
                        last_response = Instant::now();
                        liveness.reset(last_response);
                    }
                    if let Some(request) = self.unconfirmed.next_request(&self.client.options.namespace) {
                        permit.send(request);
                    }
                }
                () = self.shared.wake.notified() => {}
                () = liveness.wait_for_hang(), if self.unconfirmed.in_flight() > 0 => return Err(health_check_failed()),
                _ = self.expiry.tick() => {
                    self.expire();
                    let limit = self.response_timeout();
                    if self.unconfirmed.in_flight() > 0 && last_response.elapsed() > limit {
                        return Err(Failure::retry(Reason::Unavailable, format!("no answer for {limit:?}")));
                    }
                }
            }
        }
    }

    /// Timeout for the next response. It includes the time to send the oldest request.
    fn response_timeout(&self) -> Duration {
        self.client.options.attempt_timeout + sending_time(self.unconfirmed.oldest_bytes())
    }

    /// Gives the next queued batch a sequence number if it should be sent now. Returns whether a request is ready to
    /// send.
    fn prepare_next_request(&mut self) -> bool {
        if self.unconfirmed.has_unsent() {
            return true;
        }
        let mut queue = self.shared.queue();
        let in_flight = self.unconfirmed.in_flight();
        // If the window is full, hold back a small batch: the next response frees room for more messages to join it.
        // Otherwise a small window would stay split into many tiny batches, each with its own request and log entry.
        let can_grow = in_flight > 0 && self.shared.window.is_full() && queue.is_small();
        if can_grow || (in_flight >= EAGER_REQUESTS && !queue.is_first_full()) {
            return false;
        }
        match queue.take() {
            Some(batch) => {
                drop(queue);
                self.unconfirmed.push(batch);
                true
            }
            None => false,
        }
    }

    fn handle_response(&mut self, response: v1::PublishResponse) -> Result<(), Failure> {
        let extra_outcomes = response.extra_outcomes;
        let outcomes = match response.outcome {
            Some(publish_response::Outcome::Error(error)) if extra_outcomes.is_empty() => {
                Outcomes::All(self.classify_error(error)?)
            }
            Some(publish_response::Outcome::Error(error)) => {
                topic_outcomes(Err(to_publish_error(&error)), extra_outcomes)?
            }
            Some(publish_response::Outcome::Receipt(receipt)) => topic_outcomes(Ok(receipt), extra_outcomes)?,
            None => return Err(missing_outcome()),
        };
        self.backoff.reset();
        self.last_error = None;
        if outcomes.has_wrong_shard() {
            self.client.layout.clear();
        }
        let permits = self
            .unconfirmed
            .complete(response.sequence, outcomes)
            .map_err(|_| Failure::retry(Reason::Unavailable, "the response does not match the request"))?;
        self.release(permits);
        Ok(())
    }

    /// Classifies an error for an entire request: `Ok` if it is the request's final result, `Err` if the stream must
    /// end.
    fn classify_error(&mut self, error: v1::Error) -> Result<PublishError, Failure> {
        let refusal = refusal_of_error(&error);
        match refusal.reason {
            reason if reason == Reason::SessionNotFound || (self.is_producer && reason.ends_session()) => {
                self.abandon_session(&refusal);
                Err(Failure::SessionLost)
            }
            Reason::Duplicate if self.is_producer => Ok(PublishError::Duplicate),
            Reason::Duplicate => Ok(PublishError::Unknown),
            reason if reason.kind() == Kind::Refused => Ok(PublishError::Refused(refusal)),
            _ => {
                let leader = (!error.leader.is_empty()).then_some(error.leader);
                Err(Failure::Retry { refusal, leader })
            }
        }
    }

    /// Returns capacity to the window, and wakes waiting flushes.
    fn release(&self, permits: Permits) {
        self.shared.window.bytes.add_permits(permits.bytes);
        self.shared.window.messages.add_permits(permits.messages);
        self.shared.flush_tracker.notify();
    }

    fn expire(&mut self) {
        let (now, after) = (Instant::now(), self.options.timeout);
        let sent_error = PublishError::TimedOut { after, last: self.last_error.clone() };
        let unsent_error = PublishError::NotSent { after, last: self.last_error.clone() };
        let mut permits = self.unconfirmed.expire(now, &sent_error, &unsent_error);
        permits += self.shared.queue().expire(now, &sent_error, &unsent_error);
        self.release(permits);
    }

    /// Awaits the future `other` while continuing to fail messages that time out.
    async fn with_expiry<T>(&mut self, other: impl Future<Output = T>) -> T {
        tokio::pin!(other);
        loop {
            tokio::select! {
                biased;
                done = &mut other => return done,
                _ = self.expiry.tick() => self.expire(),
            }
        }
    }

    /// Handles the failure of a stream. If it is retryable, chooses the next node and backs off.
    async fn recover(&mut self, failure: Failure) {
        let (refusal, leader) = match failure {
            Failure::SessionLost => return,
            Failure::Retry { refusal, leader } => (refusal, leader),
            Failure::Refused(refusal) => {
                self.fail_waiting(&refusal);
                return;
            }
        };
        tracing::debug!(%refusal, "publisher lost its stream");
        self.last_error = Some(refusal);
        self.route.fail_over(leader.as_deref());
        let pause = sleep(self.backoff.next_delay());
        self.with_expiry(pause).await;
    }

    /// Fails all pending messages because the session was refused, for example because the namespace does not exist.
    fn fail_waiting(&mut self, refusal: &Refusal) {
        self.unconfirmed.rewind();
        let mut permits = self.unconfirmed.refuse(refusal);
        loop {
            let Some(batch) = self.shared.queue().take() else { break };
            let freed = batch.fail_all(&PublishError::Refused(refusal.clone()));
            permits += freed;
        }
        self.release(permits);
    }

    async fn open_session(&mut self) -> Result<SessionId, Failure> {
        if let Some(topic) = self.unconfirmed.first_topic().or_else(|| self.shared.queue().first_topic()) {
            self.topic = String::from_utf8_lossy(&topic).into_owned();
        }
        let request = v1::OpenSessionRequest {
            namespace: self.client.namespace_name(),
            topic: self.topic.clone(),
            shard: self.client.shard(),
            timeout_ms: u64::try_from(self.options.session_timeout.as_millis()).unwrap_or(u64::MAX),
        };
        let client = self.client.clone();
        let opening = client.call(request, |channel, request| async move {
            publisher_client(channel).open_session(request).await
        });
        match self.with_expiry(opening).await.result {
            Ok(opened) => {
                if self.options.prefer_leader {
                    self.route.prefer(&opened.leader);
                }
                Ok(SessionId::new(opened.session))
            }
            Err(CallError::Refused(refusal)) => Err(Failure::Refused(refusal)),
            Err(CallError::TimedOut { last, .. }) => Err(Failure::Retry { refusal: last, leader: None }),
        }
    }

    /// Closes the session, unless it belongs to a producer, which the next instance continues.
    async fn close(&mut self) {
        if self.is_producer {
            return;
        }
        let (Some(session), Some((_, channel))) = (self.unconfirmed.session(), self.route.current()) else {
            return;
        };
        let request = v1::CloseSessionRequest {
            namespace: self.client.namespace_name(),
            topic: self.topic.clone(),
            session: session.get(),
        };
        let _ = timeout(CLOSE_TIMEOUT, publisher_client(channel).close_session(request)).await;
    }
}

impl Drop for Driver {
    /// Wakes callers that wait for the window, a confirmation or a flush when the runtime shuts down. Confirmations
    /// resolve to `Closed` when their batches are dropped.
    fn drop(&mut self) {
        self.shared.window.messages.close();
        self.shared.window.bytes.close();
        let waiting = self.shared.queue().take_all();
        drop(waiting);
        self.shared.flush_tracker.notify();
    }
}

/// Collects the outcome of each topic of a request.
fn topic_outcomes(
    first: Result<v1::Receipt, PublishError>,
    extra_outcomes: Vec<v1::TopicOutcome>,
) -> Result<Outcomes, Failure> {
    let mut outcomes = Vec::with_capacity(1 + extra_outcomes.len());
    outcomes.push(first);
    for outcome in extra_outcomes {
        outcomes.push(match outcome.outcome {
            Some(topic_outcome::Outcome::Receipt(receipt)) => Ok(receipt),
            Some(topic_outcome::Outcome::Error(error)) => Err(to_publish_error(&error)),
            None => return Err(missing_outcome()),
        });
    }
    Ok(Outcomes::Each(outcomes))
}

/// Converts the error of one topic in a request. Such errors are never retryable.
fn to_publish_error(error: &v1::Error) -> PublishError {
    PublishError::Refused(refusal_of_error(error))
}

fn health_check_failed() -> Failure {
    Failure::retry(Reason::Unavailable, "the node failed a health check")
}

fn missing_outcome() -> Failure {
    Failure::retry(Reason::Unavailable, "the response has no outcome")
}

fn publisher_client(channel: Channel) -> PublisherClient<Channel> {
    PublisherClient::new(channel)
        .max_decoding_message_size(CLIENT_BYTES_MAX)
        .max_encoding_message_size(CLIENT_BYTES_MAX)
}
