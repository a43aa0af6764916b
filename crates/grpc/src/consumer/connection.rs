//! The event loop of a `Consume` stream after the attach: reads its requests, and writes deliveries and settle results.

use super::outbox::{Outbox, Outgoing};
use super::pending_settles::PendingSettles;
use super::{attach, settle};

use crate::call::refuse;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use quorate_broker::{Consumer, DeliveryRun, ReadLimits};
use quorate_types::{Reason, Refusal};
use quorate_wire::v1::consume_request::Request;
use quorate_wire::v1::consume_response::Response;
use quorate_wire::{REASON_KEY, refusal_of, v1};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Streaming;

/// Limits of one response, in bytes and messages. Large enough to be efficient, and small enough to keep latency low. A
/// single message may exceed the byte limit.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_MESSAGES_MAX: u64 = 1_000;

/// Maximum number of requests whose answer has not been sent. At the limit, no more requests are read.
const UNANSWERED_MAX: usize = 1_024;

/// How often to check whether a consumer that has reached its `messages_max` has settled all of its messages.
const FINISHED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The stream of an attached consumer.
pub(super) struct Connection {
    consumer: Consumer,

    outbox: Outbox,
    settles: PendingSettles,
    /// Responses other than deliveries that wait to be sent, oldest first.
    answers: VecDeque<Outgoing>,
    /// The credit change in flight. No further request is read until it completes.
    pending_credit: Option<BoxFuture<'static, bool>>,
    flow: Flow,

    /// Number of messages that may still be sent to the consumer.
    remaining: u64,
    /// The credit was set to 0, because the consumer has stopped deliveries or has reached its `messages_max`.
    is_credit_zeroed: bool,
    /// The client has closed its side of the stream.
    is_input_closed: bool,
    /// The consumer keeps its leases for a while if the connection breaks.
    keeps_leases: bool,
}

/// How a stream ended, if not with an error.
enum End {
    Finished,
    Disconnected,
}

/// Whether deliveries are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Sending,
    /// The client sent `Stop`. It resumes with `SetCredit`, or ends the stream itself.
    Stopped,
    /// The new credit is being committed. No request is read until then, so deliveries wait: the client could not stop them.
    Resuming,
    /// The node has no room for the consumer's messages. The credit is 0 until that changes.
    Stalled,
}

impl Connection {
    pub(super) fn new(consumer: Consumer, outbox: Outbox, attach: &v1::Attach) -> Self {
        Self {
            consumer,
            // Users or roles may have changed during the attach.
            outbox,
            settles: PendingSettles::default(),
            answers: VecDeque::new(),
            pending_credit: None,

            flow: Flow::Sending,
            remaining: if attach.messages_max == 0 { u64::MAX } else { attach.messages_max },
            is_credit_zeroed: false,
            is_input_closed: false,
            keeps_leases: attach.keep_leases,
        }
    }

    /// Serves the stream until it ends, and then detaches the consumer.
    pub(super) async fn serve(mut self, requests: Streaming<v1::ConsumeRequest>) {
        let end = self.run(requests).await;

        // A connected client will read everything that is queued. A disconnected one has at most what left the outbox.
        if self.outbox.tx.is_closed() {
            self.consumer.set_sent(self.outbox.written());
        }
        match end {
            Ok(End::Disconnected) if self.keeps_leases => self.wait_for_reconnect().await,
            Ok(End::Disconnected | End::Finished) => {}
            Err(refusal) => self.outbox.end(refuse(self.consumer.vhost().client(), &refusal)),
        }
    }

    /// Keeps the sent messages leased until the consumer attaches again, or for the session timeout.
    async fn wait_for_reconnect(mut self) {
        self.zero_credit();
        drop(self.outbox);
        self.consumer.wait_for_reconnect().await;
    }

    /// # Errors
    /// The refusal with which this node ends the stream.
    async fn run(&mut self, mut requests: Streaming<v1::ConsumeRequest>) -> Result<End, Refusal> {
        loop {
            if self.remaining == 0 || self.flow == Flow::Stopped {
                self.zero_credit();
            }
            if self.is_finished() {
                // A cancelled call also looks like the end of the input.
                return Ok(if self.outbox.tx.is_closed() { End::Disconnected } else { End::Finished });
            }

            let has_runs = self.consumer.has_runs();
            let may_deliver = self.flow == Flow::Sending && self.remaining > 0;
            let is_caught_up = may_deliver && !has_runs && self.pending_credit.is_none();
            if is_caught_up {
                Box::pin(self.adapt_credit()).await?;
            }

            let may_read = self.may_read_request();
            let may_restart = self.may_restart();
            let has_output = !self.answers.is_empty() || (may_deliver && has_runs) || may_restart;
            let check_at = self.consumer.next_check().filter(|_| is_caught_up && self.flow == Flow::Sending);
            let room = (self.flow == Flow::Stalled && !may_restart).then(|| self.consumer.room());

            tokio::select! {
                biased;
                refusal = self.consumer.closed() => return Err(refusal),
                () = self.outbox.tx.closed() => return Ok(End::Disconnected),
                Some(is_applied) = OptionFuture::from(self.pending_credit.as_mut()) => {
                    self.handle_credit_answer(is_applied)?;
                }
                Some(settled) = self.settles.next(), if !self.settles.is_empty() => {
                    self.queue_answer(Response::Settled(settled));
                }
                // Polled before the output, because `Stop` must take effect even if the client reads as fast as the
                // node sends.
                request = requests.message(), if may_read => match request {
                    Ok(Some(request)) => self.handle_request(request).await?,
                    Ok(None) => self.is_input_closed = true,
                    // An error with a reason code is this node's refusal to read the request. Any other error is
                    // treated as a disconnect of the client.
                    Err(status) if status.metadata().contains_key(REASON_KEY) => return Err(refusal_of(&status)),
                    Err(_) => return Ok(End::Disconnected),
                },
                slot = self.outbox.tx.clone().reserve_owned(), if has_output => {
                    let Ok(slot) = slot else { return Ok(End::Disconnected) };
                    if let Some(outgoing) = self.next_response().await? {
                        drop(slot.send(outgoing));
                    }
                }
                ready = self.consumer.ready(), if !has_runs => ready?,
                Some(()) = OptionFuture::from(check_at.map(|at| Box::pin(sleep_until(at)))) => {}
                Some(()) = OptionFuture::from(room) => {}
                // Poll, because the connection is not notified when a commit settles its messages or their leases
                // expire.
                () = sleep(FINISHED_CHECK_INTERVAL), if self.remaining == 0 => {}
            }
        }
    }

    /// Whether every request is answered, and either the client has closed its side, or the consumer has reached its
    /// `messages_max` and holds no sent message. Unsent messages are requeued when the stream ends.
    fn is_finished(&self) -> bool {
        if !self.settles.is_empty() || !self.answers.is_empty() {
            return false;
        }

        let has_reached_limit = self.remaining == 0 && self.flow != Flow::Stopped;
        self.is_input_closed || (has_reached_limit && self.consumer.held() == 0)
    }

    fn may_read_request(&self) -> bool {
        !self.is_input_closed
            && self.pending_credit.is_none()
            && !self.settles.is_full()
            && self.settles.len() + self.answers.len() < UNANSWERED_MAX
    }

    fn may_restart(&self) -> bool {
        self.flow == Flow::Stalled && !self.consumer.waits_for_room()
    }

    /// Called when no granted message can be read.
    async fn adapt_credit(&mut self) -> Result<(), Refusal> {
        if self.consumer.release_deadline().is_some_and(|at| at <= Instant::now()) {
            return self.stall().await;
        }

        let before = self.consumer.credit();
        self.consumer.record_caught_up(Consumer::outstanding);

        let credit = self.consumer.credit();
        if credit != before {
            self.consumer.change_credit(credit).await?.await?;
        }
        Ok(())
    }

    async fn stall(&mut self) -> Result<(), Refusal> {
        self.flow = Flow::Stalled;
        self.consumer.change_credit(0).await?.await?;
        self.consumer.release_unsent().await
    }

    fn queue_answer(&mut self, response: Response) {
        self.answers.push_back(self.outbox.outgoing(response, 0));
    }

    /// Builds the next response. Answers have priority over deliveries, because the client may be waiting for a settle
    /// result.
    async fn next_response(&mut self) -> Result<Option<Outgoing>, Refusal> {
        if self.may_restart() {
            self.flow = Flow::Resuming;
            self.consumer.resume();
            self.submit_credit()?;
        }

        match self.answers.pop_front() {
            Some(answer) => Ok(Some(answer)),
            None => self.next_deliveries().await,
        }
    }

    /// Builds a response with as many granted messages as fit. `None` if none of them is still leased and stored.
    async fn next_deliveries(&mut self) -> Result<Option<Outgoing>, Refusal> {
        let messages_max = RESPONSE_MESSAGES_MAX.min(self.remaining);
        let runs = self.consumer.read(ReadLimits { messages_max, bytes_max: RESPONSE_BYTES_MAX }).await?;
        let Some(sent) = runs.last().map(DeliveryRun::granted_end) else { return Ok(None) };
        self.consumer.set_sent(sent);

        let mut deliveries = Vec::with_capacity(runs.len());
        for run in runs {
            self.remaining -= run.count();

            deliveries.push(v1::Delivery {
                first_position: run.first_position,
                attempt: run.attempt,
                revocations: run.revocations,
                run: Some(run.messages.run),
            });
        }

        let consumer_timeout_ms = self
            .consumer
            .consumer_timeout()
            .map_or(0, |timeout| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        let response = Response::Deliveries(v1::Deliveries { deliveries, consumer_timeout_ms });
        Ok(Some(self.outbox.outgoing(response, sent)))
    }

    async fn handle_request(&mut self, request: v1::ConsumeRequest) -> Result<(), Refusal> {
        match request.request {
            None => return Err(Refusal::invalid("the request is empty")),
            Some(Request::Attach(_)) => {
                return Err(Refusal::invalid(
                    "the consumer is already attached: use one stream per consumer",
                ));
            }
            Some(Request::Settle(settle)) => self.settle(&settle).await,
            Some(Request::Credit(v1::SetCredit { credit })) => self.set_credit(credit)?,
            Some(Request::Stop(v1::Stop {})) => {
                self.flow = Flow::Stopped;
                self.queue_answer(Response::Stopped(v1::Stopped {}));
            }
        }
        Ok(())
    }

    async fn settle(&mut self, request: &v1::Settle) {
        let id = request.id;
        let requested = &request.settlements;

        let pending = self.consumer.vhost().settle(self.consumer.id(), settle::settlements(requested)).await;
        let response = pending.outcome().map(move |outcome| settle::response(id, outcome));
        self.settles.push(settle::covered_messages(requested), Box::pin(response));

        if self.flow == Flow::Stopped && has_verdict(requested, v1::Verdict::Extend) {
            self.consumer.extend_unsent();
        }
    }

    /// Changes the credit, and resumes deliveries if they were stopped. The client receives no answer; it sees the
    /// effect in its deliveries.
    fn set_credit(&mut self, requested: u32) -> Result<(), Refusal> {
        if requested == 0 {
            return Err(Refusal::invalid("the credit is 0; it must be 1 or more"));
        }
        let credit = attach::validate_credit(requested, self.consumer.vhost().limits())?;

        if self.flow == Flow::Stopped {
            self.flow = Flow::Resuming;
            self.is_credit_zeroed &= self.remaining == 0;
            self.consumer.extend_unsent();
        }

        self.consumer.request_credit(credit);
        self.submit_credit()
    }

    fn submit_credit(&mut self) -> Result<(), Refusal> {
        let credit =
            if self.is_credit_zeroed || self.flow == Flow::Stalled { 0 } else { self.consumer.credit() };
        self.pending_credit = Some(self.consumer.set_credit(credit)?);
        Ok(())
    }

    /// # Errors
    /// `UNAVAILABLE` if a credit that resumes deliveries was not set. The consumer would otherwise keep a credit of 0.
    fn handle_credit_answer(&mut self, is_applied: bool) -> Result<(), Refusal> {
        self.pending_credit = None;
        if self.flow != Flow::Resuming {
            return Ok(());
        }

        if !is_applied {
            return Err(Refusal::new(Reason::Unavailable, "deliveries could not be resumed: attach again"));
        }
        self.flow = Flow::Sending;
        Ok(())
    }

    /// Sets the credit to 0. Otherwise each settle would lease another message to this consumer, which would never be sent.
    fn zero_credit(&mut self) {
        if !self.is_credit_zeroed {
            self.is_credit_zeroed = self.consumer.set_credit(0).is_ok();
        }
    }
}

fn has_verdict(settlements: &[v1::Settlement], verdict: v1::Verdict) -> bool {
    settlements.iter().any(|settlement| settlement.verdict() == verdict)
}
