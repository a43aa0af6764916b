//! One attached consumer: requests in, deliveries and answers out.

use super::followed::Followed;
use super::outbox::{Outbox, Outgoing};
use super::permit::Permit;
use super::{attach, settle, unsent};
use crate::data::delivery::{Cutter, Seat};
use crate::data::forwarder::{Answer, Numbering, Operation, answer_by};
use crate::data::gateway::{Gateway, Running};
use futures::future::BoxFuture;
use futures::stream::{FuturesOrdered, StreamExt};
use quorate_machine::{LeaseRun, Op};
use quorate_types::{ConsumerId, Reason, Refusal, Rope};
use quorate_wire::v1::{self, consume_request::Request, consume_response::Response};
use quorate_wire::{REASON_KEY, refusal_of};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tonic::{Status, Streaming};

/// Bytes and messages of one response: large enough to be cheap, small enough to be read soon.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_MESSAGES_MAX: u64 = 1_000;
/// Settles that may be unanswered; while there are more, nothing is read from the connection.
const SETTLES_MAX: usize = 1_024;
/// Messages that unanswered settles may name together; while there are more, nothing is read from the connection. A consumer never holds
/// more than half of that. A few bytes can extend ten thousand leases: without this bound one consumer could fill the leader's queue with
/// seconds of work, and everybody else would wait behind it.
const NAMED_MAX: u64 = 20_000;

/// So often it is looked whether a consumer that was sent all that it wants has done with it.
const SHARE_EVERY: Duration = Duration::from_millis(250);

/// A consumer's connection.
pub(super) struct Connection {
    gateway: Gateway,
    running: Running,
    consumer: ConsumerId,
    permit: Permit,
    outbox: Outbox,
    granted: mpsc::Receiver<LeaseRun>,
    closed: oneshot::Receiver<Refusal>,
    cutter: Cutter,
    /// Granted and not sent, in order.
    runs: VecDeque<LeaseRun>,
    settles: FuturesOrdered<BoxFuture<'static, v1::Settled>>,
    /// How many messages each of the settles names, and all of them together.
    named: (VecDeque<u64>, u64),
    /// The change of credit that is not done yet: one at a time, the client waits with what it says next.
    crediting: Option<oneshot::Receiver<Answer>>,
    /// The newest extension of the leases of unsent messages. Only one is in flight at a time.
    extending: Option<oneshot::Receiver<Answer>>,
    /// Answers that are to be sent, oldest first: no more than settles.
    answers: VecDeque<Response>,
    /// How many of the messages granted to it are in responses that were handed to the outbox.
    queued: u64,
    /// Number of messages that may still be sent to the consumer.
    left: u64,
    /// The credit was set to 0, because the consumer has stopped deliveries or has reached its `messages_max`.
    has_enough: bool,
    flow: Flow,
    /// The caller ended its side.
    ended: bool,
    /// Messages that it holds and that are followed.
    followed: Followed,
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

/// Why a connection is over: `None` in good order.
type End = Option<Refusal>;

impl Connection {
    pub(super) fn new(
        (gateway, running): (Gateway, Running),
        (seat, cutter): (Seat, Cutter),
        (consumer, permit): (ConsumerId, Permit),
        outbox: Outbox,
        messages_max: u64,
    ) -> Self {
        Self {
            gateway,
            running,
            consumer,
            permit,
            outbox,
            granted: seat.runs,
            closed: seat.closed,
            cutter,
            runs: VecDeque::new(),
            settles: FuturesOrdered::new(),
            named: (VecDeque::new(), 0),
            crediting: None,
            extending: None,
            answers: VecDeque::new(),
            queued: 0,
            left: if messages_max == 0 { u64::MAX } else { messages_max },
            has_enough: false,
            flow: Flow::Sending,
            ended: false,
            followed: Followed::default(),
        }
    }

    /// Serves the stream until it ends, and returns the reason.
    pub(super) async fn serve(&mut self, mut requests: Streaming<v1::ConsumeRequest>) -> End {
        loop {
            if self.left == 0 || self.flow == Flow::Stopped {
                self.say_enough();
            }
            if self.settles.is_empty() && self.answers.is_empty() && (self.ended || self.has_had_its_share())
            {
                return None;
            }
            let may_read = !self.ended
                && self.crediting.is_none()
                && self.named.1 < NAMED_MAX
                && self.settles.len() + self.answers.len() < SETTLES_MAX;
            let may_deliver = self.flow == Flow::Sending && self.left > 0;
            let has_output = !self.answers.is_empty() || (may_deliver && !self.runs.is_empty());
            tokio::select! {
                biased;
                closed = &mut self.closed => {
                    let gone = || Refusal::new(Reason::Unavailable, "the group is stopping on this node: attach again");
                    return Some(closed.unwrap_or_else(|_| gone()));
                }
                () = self.outbox.tx.closed() => return None,
                () = self.permit.changed() => if let Err(refusal) = self.permit.check() {
                    return Some(refusal);
                },
                answer = async { self.crediting.as_mut()?.await.ok() }, if self.crediting.is_some() => {
                    if let Err(refusal) = self.credit_changed(answer) {
                        return Some(refusal);
                    }
                }
                Some(settled) = self.settles.next(), if !self.settles.is_empty() => {
                    self.named.1 -= self.named.0.pop_front().unwrap_or_default();
                    self.gateway.metrics().settled(&settled);
                    self.answers.push_back(Response::Settled(settled));
                }
                // Before the output: `Stop` must take effect even if the client reads as fast as the node sends.
                request = requests.message(), if may_read => match request {
                    Ok(Some(v1::ConsumeRequest { request: Some(request) })) => if let Err(refusal) = self.request(request) {
                        return Some(refusal);
                    },
                    Ok(Some(_)) => return Some(invalid("a request without content")),
                    Ok(None) => self.ended = true,
                    // Only this node's own refusals have a reason. Any other error means that the client has disconnected.
                    Err(status) => return status.metadata().contains_key(REASON_KEY).then(|| refusal_of(&status)),
                },
                permit = self.outbox.tx.clone().reserve_owned(), if has_output => {
                    let Ok(permit) = permit else { return None };
                    match self.output().await {
                        Ok(Some(outgoing)) => {
                            self.queued = self.queued.max(outgoing.written);
                            drop(permit.send(outgoing));
                        }
                        Ok(None) => {}
                        Err(refusal) => return Some(refusal),
                    }
                }
                Some(run) = self.granted.recv(), if self.runs.is_empty() => self.take_runs(run),
                // What it was sent may be settled by a commit, or be over, of which nothing is heard here.
                () = sleep(SHARE_EVERY), if self.left == 0 => {}
            }
        }
    }

    /// Ends the stream, and says how many messages were written to it.
    pub(super) fn finish(self, status: Option<Status>) -> u64 {
        // A caller that is still there will read what is queued; one that is gone has what was taken from the queue.
        let gone = self.outbox.tx.is_closed();
        let written = if gone { self.outbox.written() } else { self.queued };
        if let Some(status) = status {
            self.outbox.end(status);
        }
        written
    }

    fn take_runs(&mut self, first: LeaseRun) {
        self.runs.push_back(first);
        while let Ok(run) = self.granted.try_recv() {
            match self.runs.back_mut() {
                Some(last) if follows(last, &run) => last.count += run.count,
                _ => self.runs.push_back(run),
            }
        }
    }

    /// Sets the credit to 0. Otherwise each settle would lease another message to this consumer, which would never be sent.
    fn say_enough(&mut self) {
        if !self.has_enough {
            self.has_enough = self.submit(Op::SetCredit { consumer: self.consumer, credit: 0 }).is_ok();
        }
    }

    /// The next response; answers before deliveries, they are what a publisher of results waits for.
    async fn output(&mut self) -> Result<Option<Outgoing>, Refusal> {
        if let Some(answer) = self.answers.pop_front() {
            let response = v1::ConsumeResponse { response: Some(answer) };
            return Ok(Some(Outgoing { response: Ok(response), written: 0 }));
        }
        if !self.running.delivery.replica().may_deliver() {
            let text = "this node has lost touch with the leader: attach again, to another node";
            return Err(Refusal::new(Reason::Unavailable, text));
        }
        self.deliveries().await
    }

    /// A response full of messages, as far as there are some; `None` when what was granted is not kept any more.
    async fn deliveries(&mut self) -> Result<Option<Outgoing>, Refusal> {
        let most = RESPONSE_MESSAGES_MAX.min(self.left);
        let (mut messages, mut bytes, mut written) = (0_u64, 0_usize, 0_u64);
        let mut deliveries = Vec::new();
        while let Some(mut run) = self.next_run() {
            let count = run.count.min(most - messages);
            let cut = self.cutter.cut(run.topic, run.offset, count, RESPONSE_BYTES_MAX - bytes).await?;
            for piece in cut.pieces {
                let first_position = run.position + (piece.first() - run.offset);
                self.followed.deliver(&self.gateway, first_position, &piece);
                messages += piece.end() - piece.first();
                bytes += piece.bytes;
                deliveries.push(v1::Delivery { first_position, attempt: run.attempt, run: Some(piece.run) });
            }
            let done = cut.end - run.offset;
            written = run.granted_before + done;
            if done < run.count {
                run.position += done;
                run.offset += done;
                run.count -= done;
                run.granted_before += done;
                self.runs.push_front(run);
            }
            if messages >= most || bytes >= RESPONSE_BYTES_MAX || done < count {
                break;
            }
        }
        if deliveries.is_empty() {
            return Ok(None);
        }
        self.left -= messages;
        self.gateway.metrics().delivered(messages);
        let lease_timeout = self.running.delivery.replica().lease_timeout(self.consumer).unwrap_or_default();
        let lease_timeout_ms = u64::try_from(lease_timeout.as_millis()).unwrap_or(u64::MAX);
        let response = v1::ConsumeResponse {
            response: Some(Response::Deliveries(v1::Deliveries { deliveries, lease_timeout_ms })),
        };
        Ok(Some(Outgoing { response: Ok(response), written }))
    }

    /// Whether the consumer has reached its `messages_max` and holds no sent message. Unsent messages return when the stream ends.
    fn has_had_its_share(&self) -> bool {
        let held = || self.running.delivery.replica().leases(self.consumer);
        self.left == 0
            && self.flow != Flow::Stopped
            && held().iter().all(|run| run.granted_before >= self.queued)
    }

    /// The first of what waits that is still leased to this consumer. What waited for a slow reader until its lease ended is
    /// another one's by now, or acked: it is not sent any more.
    fn next_run(&mut self) -> Option<LeaseRun> {
        while let Some(run) = self.runs.pop_front() {
            let mut held = self.running.delivery.replica().held(self.consumer, &run).into_iter();
            if let Some(first) = held.next() {
                held.rev().for_each(|later| self.runs.push_front(later));
                return Some(first);
            }
        }
        None
    }

    fn request(&mut self, request: Request) -> Result<(), Refusal> {
        match request {
            Request::Attach(_) => {
                Err(invalid("the consumer is attached already: one stream is one consumer"))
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
                self.answers.push_back(Response::Stopped(v1::Stopped {}));
                Ok(())
            }
            Request::Credit(v1::SetCredit { credit }) => {
                if credit == 0 {
                    return Err(invalid("the credit is 0; it must be 1 or more"));
                }
                let credit = attach::credit(credit, &self.gateway)?;
                if self.flow == Flow::Stopped {
                    self.flow = Flow::Resuming;
                    self.has_enough &= self.left == 0;
                    self.extend_unsent();
                }
                let credit = if self.has_enough { 0 } else { credit };
                // The client receives no answer; it sees the effect in its deliveries.
                let op = Op::SetCredit { consumer: self.consumer, credit };
                self.submit(op).map(|answer| self.crediting = Some(answer))
            }
        }
    }

    /// # Errors
    /// `UNAVAILABLE` if a credit that resumes deliveries was not set. The consumer would otherwise keep a credit of 0.
    fn credit_changed(&mut self, answer: Option<Answer>) -> Result<(), Refusal> {
        self.crediting = None;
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
        let in_flight = self.extending.as_mut().map(oneshot::Receiver::try_recv);
        if matches!(in_flight, Some(Err(oneshot::error::TryRecvError::Empty))) {
            return;
        }
        let leases = self.running.delivery.replica().leases(self.consumer);
        let settlements = unsent::extensions(&leases, self.queued);
        if !settlements.is_empty() {
            self.extending = self.submit(Op::Settle { consumer: self.consumer, settlements }).ok();
        }
    }

    fn settle(&mut self, id: u64, given: &[v1::Settlement]) {
        self.gateway.metrics().settle_requested();
        let spans = self.followed.settle(&self.gateway, given);
        let submitted = settle::settlements(given)
            .and_then(|settlements| self.submit(Op::Settle { consumer: self.consumer, settlements }));
        let named = settle::named(given);
        self.named.0.push_back(named);
        self.named.1 += named;
        let (deadline, group) = (self.gateway.deadline(), self.running.forwarder.group());
        self.settles.push_back(match submitted {
            Ok(answer) => Box::pin(async move {
                let answer = answer_by(answer, deadline, group).await;
                spans.end(answer.reply.as_ref().err());
                settle::settled(id, answer)
            }),
            Err(refusal) => Box::pin(std::future::ready(settle::refused(id, &refusal))),
        });
    }

    fn submit(&self, op: Op) -> Result<oneshot::Receiver<Answer>, Refusal> {
        let operation = Operation { numbering: Numbering::Gateway, op, fragment: Rope::new() };
        self.running.forwarder.submit(operation)
    }
}

/// Whether two runs are one.
fn follows(last: &LeaseRun, next: &LeaseRun) -> bool {
    last.topic == next.topic
        && last.attempt == next.attempt
        && last.offset + last.count == next.offset
        && last.position + last.count == next.position
        && last.granted_before + last.count == next.granted_before
}

fn invalid(text: &str) -> Refusal {
    Refusal::new(Reason::InvalidArgument, text)
}
