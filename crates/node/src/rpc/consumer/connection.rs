//! The event loop of an attached consumer: reads its requests, and writes deliveries and settle results.
//!
//! The state machine *grants* messages to the consumer by leasing them, up to the consumer's *credit* of unsettled
//! messages. The connection queues the granted *runs* (ranges of consecutive messages), reads their payloads and sends
//! them. Granted messages are numbered per consumer (`granted_before`), so a single count says how many of them have
//! been sent.

use super::outbox::{Outbox, Outgoing};
use super::permit::Permit;
use super::traced::TracedMessages;
use super::{attach, settle, unsent};
use crate::data::delivery::{ConsumerChannel, MessageReader};
use crate::data::forwarder::{Answer, Numbering, Operation, wait_for_answer};
use crate::data::gateway::{Gateway, LocalGroup};
use crate::net::LastAck;
use crate::rpc::millis;
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use quorate_machine::{LeaseRun, Op, ShardOp};
use quorate_types::{ConsumerId, Reason, Refusal, Rope};
use quorate_wire::v1::{self, consume_request::Request, consume_response::Response};
use quorate_wire::{REASON_KEY, refusal_of};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tonic::{Status, Streaming};

/// Limits of one response, in bytes and messages. Large enough to be efficient, and small enough to keep latency low. A
/// single message may exceed the byte limit.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_MESSAGES_MAX: u64 = 1_000;
/// Maximum number of unanswered settle requests. At the limit, no more requests are read from the connection.
const SETTLES_MAX: usize = 1_024;
/// Maximum total number of messages covered by unanswered settle requests. At the limit, no more requests are read from
/// the connection. A consumer never holds more than half this many. A request of a few bytes can extend ten thousand
/// leases, so without the limit one consumer could fill the leader's queue with seconds of work and delay all other
/// clients.
const SETTLING_MESSAGES_MAX: u64 = 20_000;

/// How often to check whether a consumer that has reached its `messages_max` has settled all of its messages.
const FINISHED_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A consumer's connection.
pub(super) struct Connection {
    gateway: Gateway,
    local_group: LocalGroup,
    consumer: ConsumerId,
    permit: Permit,
    outbox: Outbox,
    /// Receives the runs that the state machine leases to this consumer.
    granted: mpsc::Receiver<LeaseRun>,
    /// Receives the refusal with which the node ends this connection.
    closed: oneshot::Receiver<Refusal>,
    last_ack: Arc<LastAck>,
    reader: MessageReader,
    /// Runs that were granted but not yet sent, in order.
    runs: VecDeque<LeaseRun>,
    /// The unanswered settle requests, in the order of their arrival.
    settles: FuturesOrdered<BoxFuture<'static, v1::Settled>>,
    /// The number of messages that each unanswered settle covers, and their total.
    settling: (VecDeque<u64>, u64),
    /// The credit change in flight. No further request is read until it completes.
    pending_credit: Option<oneshot::Receiver<Answer>>,
    /// The newest extension of the leases of unsent messages. Only one is in flight at a time.
    pending_extension: Option<oneshot::Receiver<Answer>>,
    /// Responses other than deliveries that wait to be sent, oldest first. They count against `SETTLES_MAX`.
    answers: VecDeque<Outgoing>,
    /// Number of granted messages, counted from the first, that have been passed to the outbox.
    queued_messages: u64,
    /// Number of messages that may still be sent to the consumer.
    remaining: u64,
    /// The credit was set to 0, because the consumer has stopped deliveries or has reached its `messages_max`.
    is_credit_zeroed: bool,
    flow: Flow,
    /// The client has closed its side of the stream.
    is_input_closed: bool,
    /// The traced messages that were delivered and not yet settled on this stream.
    traced: TracedMessages,
}

/// Whether deliveries are sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Flow {
    Sending,
    /// The client sent `Stop`. It resumes with `SetCredit`, or ends the stream itself.
    Stopped,
    /// The new credit is being committed. No request is read until then, so deliveries wait: the client could not stop them.
    Resuming,
}

impl Connection {
    pub(super) fn new(
        (gateway, local_group): (Gateway, LocalGroup),
        (channel, reader): (ConsumerChannel, MessageReader),
        (consumer, permit): (ConsumerId, Permit),
        outbox: Outbox,
        messages_max: u64,
    ) -> Self {
        Self {
            gateway,
            local_group,
            consumer,
            permit,
            granted: channel.runs,
            closed: channel.closed,
            last_ack: channel.last_ack,
            reader: reader.for_client(Arc::clone(&outbox.admission)),
            outbox,
            runs: VecDeque::new(),
            settles: FuturesOrdered::new(),
            settling: (VecDeque::new(), 0),
            pending_credit: None,
            pending_extension: None,
            answers: VecDeque::new(),
            queued_messages: 0,
            remaining: if messages_max == 0 { u64::MAX } else { messages_max },
            is_credit_zeroed: false,
            flow: Flow::Sending,
            is_input_closed: false,
            traced: TracedMessages::default(),
        }
    }

    /// Serves the stream until it ends.
    ///
    /// # Errors
    /// The refusal with which this node ends the stream.
    pub(super) async fn serve(&mut self, mut requests: Streaming<v1::ConsumeRequest>) -> Result<(), Refusal> {
        loop {
            if self.remaining == 0 || self.flow == Flow::Stopped {
                self.zero_credit();
            }
            if self.settles.is_empty()
                && self.answers.is_empty()
                && (self.is_input_closed || self.is_finished())
            {
                return Ok(());
            }
            let may_read = !self.is_input_closed
                && self.pending_credit.is_none()
                && self.settling.1 < SETTLING_MESSAGES_MAX
                && self.settles.len() + self.answers.len() < SETTLES_MAX;
            let may_deliver = self.flow == Flow::Sending && self.remaining > 0;
            let has_output = !self.answers.is_empty() || (may_deliver && !self.runs.is_empty());
            tokio::select! {
                biased;
                closed = &mut self.closed => {
                    let group_stopping = || Refusal::new(Reason::Unavailable, "the group is stopping on this node: attach again");
                    return Err(closed.unwrap_or_else(|_| group_stopping()));
                }
                () = self.outbox.tx.closed() => return Ok(()),
                () = self.permit.changed() => self.permit.check()?,
                answer = async { self.pending_credit.as_mut()?.await.ok() }, if self.pending_credit.is_some() => {
                    self.credit_changed(answer)?;
                }
                Some(settled) = self.settles.next(), if !self.settles.is_empty() => {
                    self.settling.1 -= self.settling.0.pop_front().unwrap_or_default();
                    self.gateway.metrics().settled(&settled);
                    self.answers.push_back(self.outbox.outgoing(Response::Settled(settled), 0));
                }
                // Polled before the output, because `Stop` must take effect even if the client reads as fast as the
                // node sends.
                request = requests.message(), if may_read => match request {
                    Ok(Some(v1::ConsumeRequest { request: Some(request) })) => self.request(request)?,
                    Ok(Some(_)) => return Err(Refusal::invalid("the request is empty")),
                    Ok(None) => self.is_input_closed = true,
                    // An error with a reason code is this node's refusal to read the request. Any other error is
                    // treated as a disconnect of the client.
                    Err(status) if status.metadata().contains_key(REASON_KEY) => return Err(refusal_of(&status)),
                    Err(_) => return Ok(()),
                },
                slot = self.outbox.tx.clone().reserve_owned(), if has_output => {
                    let Ok(slot) = slot else { return Ok(()) };
                    if let Some(outgoing) = self.next_response().await? {
                        self.queued_messages = self.queued_messages.max(outgoing.written);
                        drop(slot.send(outgoing));
                    }
                }
                Some(run) = self.granted.recv(), if self.runs.is_empty() => self.take_runs(run),
                // Poll, because the connection is not notified when a commit settles its messages or their leases
                // expire.
                () = sleep(FINISHED_CHECK_INTERVAL), if self.remaining == 0 => {}
            }
        }
    }

    /// Ends the stream, with `status` as its error if given. Returns how many of the granted messages, counted from the
    /// first, the client may have received.
    pub(super) fn finish(self, status: Option<Status>) -> u64 {
        // A connected client will read everything that is queued. A disconnected one has at most what left the queue.
        let is_disconnected = self.outbox.tx.is_closed();
        let written = if is_disconnected { self.outbox.written() } else { self.queued_messages };
        if let Some(status) = status {
            self.outbox.end(status);
        }
        written
    }

    fn take_runs(&mut self, first: LeaseRun) {
        self.runs.push_back(first);
        while let Ok(run) = self.granted.try_recv() {
            match self.runs.back_mut() {
                Some(last) if is_continuation(last, &run) => last.count += run.count,
                _ => self.runs.push_back(run),
            }
        }
    }

    /// Sets the credit to 0. Otherwise each settle would lease another message to this consumer, which would never be sent.
    fn zero_credit(&mut self) {
        if !self.is_credit_zeroed {
            self.is_credit_zeroed =
                self.submit(Op::Shard(ShardOp::SetCredit { consumer: self.consumer, credit: 0 })).is_ok();
        }
    }

    /// Builds the next response. Answers have priority over deliveries, because the client may be waiting for a settle
    /// result.
    async fn next_response(&mut self) -> Result<Option<Outgoing>, Refusal> {
        if let Some(answer) = self.answers.pop_front() {
            return Ok(Some(answer));
        }
        if !self.local_group.delivery.replica().may_deliver() {
            let text = "this node has lost contact with the leader: attach to another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        self.next_deliveries().await
    }

    /// Builds a response with as many granted messages as fit. `None` if none of them is still leased and stored.
    async fn next_deliveries(&mut self) -> Result<Option<Outgoing>, Refusal> {
        let messages_max = RESPONSE_MESSAGES_MAX.min(self.remaining);
        let (mut messages, mut bytes, mut written) = (0_u64, 0_usize, 0_u64);
        let mut deliveries = Vec::new();
        while let Some(mut run) = self.next_run() {
            let count = run.count.min(messages_max - messages);
            let read = self.reader.read(run.topic, run.offset, count, RESPONSE_BYTES_MAX - bytes).await?;
            for message_run in read.runs {
                let first_position = run.position + (message_run.first - run.offset);
                self.traced.deliver(&self.gateway, first_position, &message_run);
                messages += message_run.end() - message_run.first;
                bytes += message_run.bytes;
                let (attempt, run) = (run.attempt, Some(message_run.run));
                deliveries.push(v1::Delivery { first_position, attempt, run });
            }
            let read_count = read.end - run.offset;
            written = run.granted_before + read_count;
            if read_count < run.count {
                run.position += read_count;
                run.offset += read_count;
                run.count -= read_count;
                run.granted_before += read_count;
                self.runs.push_front(run);
            }
            if messages >= messages_max || bytes >= RESPONSE_BYTES_MAX || read_count < count {
                break;
            }
        }
        self.reader.release();
        if deliveries.is_empty() {
            return Ok(None);
        }
        self.remaining -= messages;
        self.gateway.metrics().delivered_messages.inc_by(messages);
        let lease_timeout_ms =
            self.local_group.delivery.replica().lease_timeout(self.consumer).map_or(0, millis);
        let response = Response::Deliveries(v1::Deliveries { deliveries, lease_timeout_ms });
        Ok(Some(self.outbox.outgoing(response, written)))
    }

    /// Whether the consumer has reached its `messages_max` and holds no sent message. Unsent messages are requeued when
    /// the stream ends.
    fn is_finished(&self) -> bool {
        let leases = || self.local_group.delivery.replica().leases(self.consumer);
        self.remaining == 0
            && self.flow != Flow::Stopped
            && leases().iter().all(|run| run.granted_before >= self.queued_messages)
    }

    /// The first queued run that is still leased to this consumer. If the client reads so slowly that a lease expires
    /// in the queue, the messages may since have been leased to another consumer or acked, so they are skipped.
    fn next_run(&mut self) -> Option<LeaseRun> {
        while let Some(run) = self.runs.pop_front() {
            let mut leases =
                self.local_group.delivery.replica().still_leased(self.consumer, &run).into_iter();
            if let Some(first) = leases.next() {
                leases.rev().for_each(|later| self.runs.push_front(later));
                return Some(first);
            }
        }
        None
    }

    fn request(&mut self, request: Request) -> Result<(), Refusal> {
        match request {
            Request::Attach(_) => {
                Err(Refusal::invalid("the consumer is already attached: use one stream per consumer"))
            }
            Request::Settle(v1::Settle { id, settlements }) => {
                self.settle(id, &settlements);
                if self.flow == Flow::Stopped
                    && settlements.iter().any(|s| s.verdict() == v1::Verdict::Extend)
                {
                    self.extend_unsent();
                }
                Ok(())
            }
            Request::Stop(v1::Stop {}) => {
                self.flow = Flow::Stopped;
                self.answers.push_back(self.outbox.outgoing(Response::Stopped(v1::Stopped {}), 0));
                Ok(())
            }
            Request::Credit(v1::SetCredit { credit }) => {
                if credit == 0 {
                    return Err(Refusal::invalid("the credit is 0; it must be 1 or more"));
                }
                let credit = attach::validate_credit(credit, &self.gateway)?;
                if self.flow == Flow::Stopped {
                    self.flow = Flow::Resuming;
                    self.is_credit_zeroed &= self.remaining == 0;
                    self.extend_unsent();
                }
                let credit = if self.is_credit_zeroed { 0 } else { credit };
                // The client receives no answer; it sees the effect in its deliveries.
                let op = Op::Shard(ShardOp::SetCredit { consumer: self.consumer, credit });
                self.submit(op).map(|answer| self.pending_credit = Some(answer))
            }
        }
    }

    /// Handles the result of a credit change.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a credit that resumes deliveries was not set. The consumer would otherwise keep a credit of 0.
    fn credit_changed(&mut self, answer: Option<Answer>) -> Result<(), Refusal> {
        self.pending_credit = None;
        if self.flow != Flow::Resuming {
            return Ok(());
        }
        self.flow = Flow::Sending;
        let failed = || Refusal::new(Reason::Unavailable, "deliveries could not be resumed: attach again");
        answer.and_then(|answer| answer.reply.ok()).map(drop).ok_or_else(failed)
    }

    /// Extends the leases of messages that are held back by `Stop`. The client cannot extend messages that it has not received, and
    /// an expired lease would use up an attempt.
    fn extend_unsent(&mut self) {
        let in_flight = self.pending_extension.as_mut().map(oneshot::Receiver::try_recv);
        if matches!(in_flight, Some(Err(oneshot::error::TryRecvError::Empty))) {
            return;
        }
        let leases = self.local_group.delivery.replica().leases(self.consumer);
        let settlements = unsent::extensions(&leases, self.queued_messages);
        if !settlements.is_empty() {
            self.pending_extension =
                self.submit(Op::Shard(ShardOp::Settle { consumer: self.consumer, settlements })).ok();
        }
    }

    fn settle(&mut self, id: u64, requested: &[v1::Settlement]) {
        self.gateway.metrics().settle_requests.inc();
        if requested.iter().any(|settlement| settlement.verdict() == v1::Verdict::Ack) {
            self.last_ack.record();
        }
        let spans = self.traced.settle(&self.gateway, requested);
        let submitted = settle::settlements(requested).and_then(|settlements| {
            self.submit(Op::Shard(ShardOp::Settle { consumer: self.consumer, settlements }))
        });
        let settling = settle::covered_messages(requested);
        self.settling.0.push_back(settling);
        self.settling.1 += settling;
        let (deadline, group) = (self.gateway.deadline(), self.local_group.forwarder.group());
        self.settles.push_back(match submitted {
            Ok(answer) => Box::pin(async move {
                let answer = wait_for_answer(answer, deadline, group).await;
                spans.end(answer.reply.as_ref().err());
                settle::settled(id, answer)
            }),
            Err(refusal) => Box::pin(std::future::ready(settle::refused(id, &refusal))),
        });
    }

    fn submit(&self, op: Op) -> Result<oneshot::Receiver<Answer>, Refusal> {
        let operation = Operation { numbering: Numbering::Gateway, op, fragment: Rope::new() };
        self.local_group.forwarder.submit(operation)
    }
}

/// Whether `next` directly continues `last`, so that the two runs can be merged.
fn is_continuation(last: &LeaseRun, next: &LeaseRun) -> bool {
    last.topic == next.topic
        && last.attempt == next.attempt
        && last.offset + last.count == next.offset
        && last.position + last.count == next.position
        && last.granted_before + last.count == next.granted_before
}
