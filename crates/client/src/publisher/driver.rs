//! The background task of a publisher. It maintains the session and the stream, sends queued batches,
//! resends them after a failure, and enforces timeouts.
//!
//! Batches are numbered within the session, so that the cluster recognizes a resent batch. The same task
//! serves a [`crate::Producer`], whose session outlives the program.

use super::unconfirmed::{Outcomes, Unconfirmed};
use super::{Permits, Shared};
use crate::client::{Client, sending_time};
use crate::error::{CallError, PublishError};
use crate::liveness::LivenessProbe;
use crate::nodes::{Route, answer_within, unavailable};
use crate::options::{PublisherOptions, millis};
use quorate_types::{Kind, Reason, Refusal, SessionId};
use quorate_wire::v1::{self, publish_response, topic_outcome};
use quorate_wire::{CLIENT_BYTES_MAX, refusal_of, refusal_of_error, vectored_body};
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

/// Runs until all handles are dropped and no batch is queued or unanswered. A batch that was sent is retried even after
/// its messages have timed out. For a producer, `producer` has its session, which is never replaced.
pub(super) async fn run(
    client: Client,
    options: PublisherOptions,
    shared: Arc<Shared>,
    producer: Option<v1::OpenProducerResponse>,
) {
    let period = (options.timeout / 10).clamp(Duration::from_millis(10), Duration::from_millis(500));
    let mut expiry = interval(period);
    expiry.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut driver = Driver {
        route: client.nodes.route(),
        client,
        options,
        shared,
        unconfirmed: Unconfirmed::default(),
        expiry,
        last_error: None,
        is_producer: producer.is_some(),
        unauthenticated_since: None,
        fatal_error: None,
    };
    if let Some(producer) = producer {
        driver.begin_session(producer.session, &producer.leader);
    }
    while driver.wait_for_work().await {
        if let Some(refusal) = driver.fatal_error.clone() {
            driver.fail_waiting(&refusal);
        } else if let Err(failure) = driver.connect_and_run().await {
            tracing::debug!(refusal = %failure, "publisher lost its stream");
            driver.last_error = Some(failure);
            let pause = sleep(driver.route.back_off());
            driver.with_expiry(pause).await;
        }
    }
    driver.close().await;
}

struct Driver {
    client: Client,
    options: PublisherOptions,
    shared: Arc<Shared>,
    route: Route,
    unconfirmed: Unconfirmed,
    /// Ticks when it is time to check for messages that have timed out.
    expiry: Interval,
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
    /// Waits until messages are pending. Returns false if none are and all handles were dropped.
    async fn wait_for_work(&mut self) -> bool {
        loop {
            // Check both under one lock. Otherwise a last message could be queued between the two checks and be lost.
            let (has_work, is_closed) = {
                let queue = self.shared.queue.lock();
                (!self.unconfirmed.is_empty() || !queue.is_empty(), queue.closed)
            };
            if has_work || is_closed {
                return has_work;
            }
            self.shared.wake.notified().await;
        }
    }

    /// Opens a stream and runs it. An error is retried on another node after a delay. `Ok` needs no delay: the
    /// publisher is done, or its session has ended or was refused and the affected messages have failed.
    async fn connect_and_run(&mut self) -> Result<(), Refusal> {
        if self.unconfirmed.session().is_none() {
            match self.open_session().await {
                Ok(opened) => {
                    self.shared.queue.lock().limit_requests(opened.batch_messages_max);
                    self.begin_session(opened.session, &opened.leader);
                }
                Err(CallError::TimedOut { last, .. }) => return Err(last),
                Err(CallError::Refused(refusal)) => {
                    self.fail_waiting(&refusal);
                    return Ok(());
                }
            }
        }
        self.unconfirmed.rewind();
        let (address, mut channel) = self.route.current();
        tracing::debug!(node = address, "publisher is connecting");
        let liveness = LivenessProbe::new(&self.client, address);
        let (requests, queue) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        // Queue the first request now, because a server may not send response headers until it has received one.
        self.prepare_next_request();
        if let Some(first) = self.unconfirmed.next_request(&self.client.options.vhost) {
            let _ = requests.try_send(first);
        }
        let queue = ReceiverStream::new(queue);
        let open = vectored_body::stream(&mut channel, PUBLISH_STREAM, queue, CLIENT_BYTES_MAX);
        let open = answer_within(self.response_timeout(), open, "the node did not accept the stream in time");
        let responses = match self.with_expiry(open).await {
            Ok(responses) => responses,
            Err(failure) => return self.handle_open_error(failure),
        };
        self.unauthenticated_since = None;
        self.run_stream(requests, responses, liveness).await
    }

    /// Handles a failure to open the stream. `UNAUTHENTICATED` is retried for one attempt timeout, because the
    /// credentials may be in rotation. After that, the session is abandoned.
    fn handle_open_error(&mut self, failure: Refusal) -> Result<(), Refusal> {
        if failure.reason != Reason::Unauthenticated {
            return Err(failure);
        }
        let since = *self.unauthenticated_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.client.options.attempt_timeout {
            return Err(failure);
        }
        self.abandon_session(&failure);
        self.fail_waiting(&failure);
        Ok(())
    }

    /// Abandons the session. For a producer, which cannot open another one, this is a permanent failure.
    fn abandon_session(&mut self, refusal: &Refusal) {
        let mut permits = self.unconfirmed.lose_session();
        if self.is_producer {
            tracing::debug!(%refusal, "the producer has stopped");
            self.fatal_error = Some(refusal.clone());
            permits += self.unconfirmed.refuse(refusal);
        }
        self.release(permits);
    }

    /// Sends requests and handles responses until the stream breaks, the session ends, or the publisher is closed and
    /// has no batch left.
    async fn run_stream(
        &mut self,
        requests: mpsc::Sender<v1::PublishRequest>,
        mut responses: Streaming<v1::PublishResponse>,
        mut liveness: LivenessProbe,
    ) -> Result<(), Refusal> {
        let mut last_response = Instant::now();
        loop {
            let sendable = self.prepare_next_request();
            if !sendable && self.unconfirmed.is_empty() && self.shared.queue.lock().closed {
                return Ok(());
            }
            tokio::select! {
                biased;
                response = responses.message() => {
                    liveness.record_response_time(last_response.elapsed());
                    last_response = Instant::now();
                    liveness.reset(last_response);
                    let response = response.map_err(|status| refusal_of(&status))?;
                    let response = response.ok_or_else(|| unavailable("the node ended the stream"))?;
                    let was_full = self.shared.window.is_full();
                    self.handle_response(response)?;
                    if self.unconfirmed.session().is_none() {
                        return Ok(());
                    }
                    if was_full && self.shared.window.messages_max > 1 {
                        // Let publishers that waited for the window fill the next batch first. See
                        // `prepare_next_request`.
                        yield_now().await;
                    }
                }
                permit = requests.reserve(), if sendable => {
                    let permit = permit.map_err(|_| unavailable("the connection was lost"))?;
                    if self.unconfirmed.in_flight() == 0 {
                        last_response = Instant::now();
                        liveness.reset(last_response);
                    }
                    if let Some(request) = self.unconfirmed.next_request(&self.client.options.vhost) {
                        permit.send(request);
                    }
                }
                () = self.shared.wake.notified() => {}
                () = liveness.wait_for_hang(), if self.unconfirmed.in_flight() > 0 => {
                    return Err(unavailable("the node failed a health check"));
                }
                _ = self.expiry.tick() => {
                    self.expire();
                    let limit = self.response_timeout();
                    if self.unconfirmed.in_flight() > 0 && last_response.elapsed() > limit {
                        return Err(unavailable(format!("no answer for {limit:?}")));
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
        let mut queue = self.shared.queue.lock();
        let in_flight = self.unconfirmed.in_flight();
        // If the window is full, hold back a small batch: the next response frees room for more messages to join it.
        // Otherwise a small window would stay split into many tiny batches, each with its own request and log entry.
        let can_grow = in_flight > 0 && self.shared.window.is_full() && queue.is_small();
        if can_grow || (in_flight >= EAGER_REQUESTS && !queue.is_first_full()) {
            return false;
        }
        let Some(batch) = queue.take() else { return false };
        drop(queue);
        self.unconfirmed.push(batch);
        true
    }

    fn handle_response(&mut self, response: v1::PublishResponse) -> Result<(), Refusal> {
        self.shared.queue.lock().limit_requests(response.batch_messages_max);

        let extra_outcomes = response.extra_outcomes;
        let outcomes = match response.outcome {
            Some(publish_response::Outcome::Error(error)) if extra_outcomes.is_empty() => {
                // The error concerns the entire request.
                let refusal = refusal_of_error(&error);
                // A refusal leaves a producer's number unused, so its later requests cannot be stored either.
                let is_final = refusal.reason.kind() == Kind::Refused && refusal.reason != Reason::Duplicate;
                if refusal.reason == Reason::SessionNotFound
                    || (self.is_producer && (is_final || refusal.reason.ends_session()))
                {
                    self.abandon_session(&refusal);
                    return Ok(());
                }
                Outcomes::All(match refusal.reason {
                    Reason::Duplicate if self.is_producer => PublishError::Duplicate,
                    Reason::Duplicate => PublishError::OutcomeUnknown,
                    reason if reason.kind() == Kind::Refused => PublishError::Refused(refusal),
                    _ => return Err(refusal),
                })
            }
            Some(publish_response::Outcome::Error(error)) => {
                topic_outcomes(Err(to_publish_error(&error)), extra_outcomes)?
            }
            Some(publish_response::Outcome::Receipt(receipt)) => topic_outcomes(Ok(receipt), extra_outcomes)?,
            None => return Err(missing_outcome()),
        };
        self.route.backoff.reset();
        self.last_error = None;
        let permits = self.unconfirmed.complete(response.sequence, outcomes);
        self.release(permits.map_err(|_| unavailable("the response does not match the request"))?);
        Ok(())
    }

    /// Returns capacity to the window, and wakes waiting flushes.
    fn release(&self, permits: Permits) {
        self.shared.window.release(permits);
        self.shared.flush_tracker.notify();
    }

    fn expire(&mut self) {
        let (now, after) = (Instant::now(), self.options.timeout);
        let sent_error = PublishError::TimedOut { after, last: self.last_error.clone() };
        let unsent_error = PublishError::NotSent { after, last: self.last_error.clone() };
        let mut permits = self.unconfirmed.expire(now, &sent_error, &unsent_error);
        permits += self.shared.queue.lock().expire(now, &sent_error, &unsent_error);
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

    /// Fails all pending messages with `refusal`: no session can be opened, the credentials are rejected, or the
    /// producer has failed permanently.
    fn fail_waiting(&mut self, refusal: &Refusal) {
        self.unconfirmed.rewind();
        let mut permits = self.unconfirmed.refuse(refusal);
        let (queued, error) = (self.shared.queue.lock().take_all(), PublishError::Refused(refusal.clone()));
        permits += queued.into_iter().map(|batch| batch.fail_all(&error)).sum();
        self.release(permits);
    }

    async fn open_session(&mut self) -> Result<v1::OpenSessionResponse, CallError> {
        let request = v1::OpenSessionRequest {
            vhost: self.client.vhost_name(),
            timeout_ms: millis(self.options.session_timeout),
        };
        let client = self.client.clone();
        let opening = client.call(request, async |node, r| node.publisher().open_session(r).await);
        self.with_expiry(opening).await
    }

    fn begin_session(&mut self, session: u64, leader: &str) {
        self.unconfirmed.open(SessionId::new(session));
        if self.options.prefer_leader {
            self.route.prefer(leader);
        }
    }

    /// Closes the session, unless it belongs to a producer, which the next instance continues.
    async fn close(&mut self) {
        let Some(session) = self.unconfirmed.session().filter(|_| !self.is_producer) else { return };
        let request = v1::CloseSessionRequest { vhost: self.client.vhost_name(), session: session.get() };
        let (_, channel) = self.route.current();
        let _ = timeout(CLOSE_TIMEOUT, channel.publisher().close_session(request)).await;
    }
}

impl Drop for Driver {
    /// Wakes callers that wait for the window, a confirmation or a flush when the runtime shuts down. Confirmations
    /// resolve to `Closed` when their batches are dropped.
    fn drop(&mut self) {
        self.shared.window.messages.close();
        self.shared.window.bytes.close();
        let waiting = self.shared.queue.lock().take_all();
        drop(waiting);
        self.shared.flush_tracker.notify();
    }
}

/// Collects the outcome of each topic of a request.
fn topic_outcomes(
    first: Result<v1::Receipt, PublishError>,
    extra_outcomes: Vec<v1::TopicOutcome>,
) -> Result<Outcomes, Refusal> {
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

fn missing_outcome() -> Refusal {
    unavailable("the response has no outcome")
}
