//! The forwarder's queue of unanswered operations. It keeps their order, assigns sequence numbers, and decides after
//! each answer whether to continue, resend or open a new session. Does no I/O.
//!
//! A *link* is the current connection to the group's leader. The *gateway's session* is this node's own session with
//! the group. A *fragment* is the message payloads of one operation.

use super::handle::{Answer, Command, Numbering, OnCallerGone};
use crate::data::batcher::Outcome;
use quorate_machine::{Envelope, Op, Origin, RenderedReply};
use quorate_types::simulation;
use quorate_types::{ConsumerId, Reason, Refusal, Rope, SessionId};
use std::collections::VecDeque;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// An operation in the queue.
struct QueuedOp {
    sequence: Sequence,
    op: Op,
    fragment: Rope,
    caller: Option<oneshot::Sender<Answer>>,
    on_caller_gone: OnCallerGone,
    /// The operation was sent on a link that was lost, so it may or may not have been applied.
    outcome_unknown: bool,
    /// The operation has been answered. It stays in the queue until all earlier operations are answered too.
    is_answered: bool,
    /// The operation's shares of the forwarder's and the node's byte budgets. `None` once it is answered.
    permits: Option<[OwnedSemaphorePermit; 2]>,
}

/// The session and sequence number of a queued operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sequence {
    /// In the gateway's session. The number is assigned when the operation is first sent in that session.
    Gateway(Option<u64>),
    /// Numbered by a client.
    Client { session: SessionId, sequence: u64 },
    /// Not numbered.
    Unnumbered,
}

/// The forwarder's next action after a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Continue normally.
    Continue,
    /// The link or an operation on it was lost: resend all unanswered operations.
    Resend(Refusal),
    /// The group does not know the gateway's session: open a new one, then continue.
    OpenSession,
}

/// The unanswered operations of one group, oldest first.
#[derive(Default)]
pub(super) struct Queue {
    ops: VecDeque<QueuedOp>,
    /// The ID of the oldest operation. IDs are consecutive.
    first_id: u64,
    /// Number of operations, from the front, that have been sent on the current link.
    sent_count: usize,
    /// The gateway's session and its next sequence number.
    session: Option<(SessionId, u64)>,
}

impl Queue {
    /// Appends an operation.
    pub(super) fn push(&mut self, command: Command) {
        let Command { operation, on_caller_gone, caller, permits } = command;
        let origin = match operation.numbering {
            Numbering::Gateway => Sequence::Gateway(None),
            Numbering::Client { session, sequence } => Sequence::Client { session, sequence },
            Numbering::None => Sequence::Unnumbered,
        };
        self.ops.push_back(QueuedOp {
            sequence: origin,
            op: operation.op,
            fragment: operation.fragment,
            caller: Some(caller),
            on_caller_gone,
            outcome_unknown: false,
            is_answered: false,
            permits: Some(permits),
        });
    }

    pub(super) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns the number of operations that were sent on the current link and are still in the queue.
    pub(super) fn in_flight(&self) -> usize {
        self.sent_count
    }

    /// Sets the gateway's new session. No operation is sent before this is called.
    pub(super) fn session_opened(&mut self, session: SessionId) {
        self.session = Some((session, 1));
    }

    /// Marks the next operation as sent on the current link, and returns its ID, envelope and fragment.
    pub(super) fn send_next(&mut self) -> Option<(u64, Envelope, Rope)> {
        let (session, _) = self.session?;
        loop {
            let index = self.sent_count;
            let id = self.first_id + index as u64;
            let queued_op = self.ops.get_mut(index)?;
            self.sent_count += 1;
            if queued_op.is_answered {
                continue;
            }
            if queued_op.is_discardable() {
                simulation::reached("operation dropped because its caller left");
                queued_op.complete(session, Err(discarded()));
                self.trim();
                continue;
            }
            if let Some(reply) = reply_for_stale_consumer(&queued_op.op, session) {
                queued_op.complete(session, reply);
                self.trim();
                continue;
            }
            let origin = match &mut queued_op.sequence {
                Sequence::Gateway(number) => {
                    let sequence = *number.get_or_insert_with(|| next_sequence(&mut self.session));
                    Origin::Session { session, sequence }
                }
                Sequence::Client { session, sequence } => {
                    Origin::Session { session: *session, sequence: *sequence }
                }
                Sequence::Unnumbered => Origin::Leader,
            };
            let op = with_session(&queued_op.op, session);
            return Some((id, Envelope { origin, op }, queued_op.fragment.clone()));
        }
    }

    /// Handles a response from the current link.
    pub(super) fn answer(&mut self, id: u64, outcome: Outcome) -> NextStep {
        let Some(index) = id.checked_sub(self.first_id).and_then(|i| usize::try_from(i).ok()) else {
            return NextStep::Continue;
        };
        if self.ops.get(index).is_none_or(|op| op.is_answered) {
            return NextStep::Continue;
        }
        match outcome {
            Outcome::Retry(refusal) => NextStep::Resend(refusal),
            Outcome::Replied(reply) => self.handle_reply(index, reply),
        }
    }

    fn handle_reply(&mut self, index: usize, reply: RenderedReply) -> NextStep {
        let is_gateway_op = matches!(self.ops[index].sequence, Sequence::Gateway(_));
        match reply.as_ref().map_err(|r| r.reason) {
            Err(Reason::SequenceGap) if self.has_predecessor(index) => {
                let text = "an earlier operation of the session was lost in transit";
                return NextStep::Resend(Refusal::new(Reason::SequenceGap, text));
            }
            // Earlier operations used up the entry's work budget. This one did not consume its sequence number.
            Err(Reason::Overloaded) => {
                return NextStep::Resend(Refusal::new(
                    Reason::Overloaded,
                    "the log entry reached its work limit",
                ));
            }
            // No earlier operation can fill this gap in the gateway's own sequence, so start a new session.
            Err(Reason::SequenceGap | Reason::SessionNotFound) if is_gateway_op => {
                return NextStep::OpenSession;
            }
            // The operation may have been applied before its session ended, so the client must be told that the
            // outcome is unknown.
            Err(reason)
                if reason.ends_session()
                    && self.ops[index].outcome_unknown
                    && matches!(self.ops[index].sequence, Sequence::Client { .. }) =>
            {
                let text = "the session ended before the operation was answered; its outcome is unknown";
                let unknown = Err(Refusal::new(Reason::NoQuorum, text));
                self.complete_at(index, unknown);
                return NextStep::Continue;
            }
            _ => {}
        }
        self.complete_at(index, reply);
        NextStep::Continue
    }

    fn complete_at(&mut self, index: usize, reply: RenderedReply) {
        let session = self.session.map_or(SessionId::NONE, |(session, _)| session);
        self.ops[index].complete(session, reply);
        self.trim();
    }

    /// Returns whether an earlier operation of the same session is unanswered. If so, resending it can fill a sequence
    /// gap.
    fn has_predecessor(&self, index: usize) -> bool {
        let origin = self.ops[index].sequence;
        self.ops.iter().take(index).any(|earlier| {
            !earlier.is_answered
                && match (earlier.sequence, origin) {
                    (Sequence::Gateway(_), Sequence::Gateway(_)) => true,
                    (
                        Sequence::Client { session: a, sequence: n },
                        Sequence::Client { session: b, sequence: m },
                    ) => a == b && n < m,
                    _ => false,
                }
        })
    }

    /// Records that the link was dropped. All unanswered operations will be sent again.
    pub(super) fn link_lost(&mut self) {
        if self.sent_count > 0 {
            simulation::reached("operations resent by a gateway");
        }
        for op in self.ops.iter_mut().take(self.sent_count) {
            op.outcome_unknown = true;
        }
        self.sent_count = 0;
    }

    /// Records that the gateway's session, and with it the link, is lost. Operations that may have been applied in that
    /// session fail with `NO_QUORUM`. Its other operations get new sequence numbers in the next session.
    pub(super) fn session_lost(&mut self) {
        let old_session = self.session.take().map_or(SessionId::NONE, |(session, _)| session);
        let sent_count = std::mem::take(&mut self.sent_count);
        for (index, op) in self.ops.iter_mut().enumerate().filter(|(_, op)| !op.is_answered) {
            if !matches!(op.sequence, Sequence::Gateway(_)) {
                // Not in the gateway's session. If it was sent, its answer may have been in transit.
                op.outcome_unknown |= index < sent_count;
            } else if op.outcome_unknown {
                simulation::reached("operation outcome lost with its session");
                let text = "the node's session with the group ended; the outcome of the operation is unknown";
                op.complete(old_session, Err(Refusal::new(Reason::NoQuorum, text)));
            } else {
                op.sequence = Sequence::Gateway(None);
            }
        }
        self.trim();
    }

    /// Discards operations whose callers are gone, unless they are in flight on the current link.
    ///
    /// Clients retry with the same sequence numbers on new connections. While there is no leader, each retry would
    /// leave another copy here, until the node's budget for all groups is used up.
    pub(super) fn discard_abandoned(&mut self) {
        let session = self.session.map_or(SessionId::NONE, |(session, _)| session);
        let is_abandoned = |op: &&mut QueuedOp| {
            op.is_discardable() || (matches!(op.sequence, Sequence::Client { .. }) && !op.is_awaited())
        };
        let unsent_ops = self.ops.iter_mut().skip(self.sent_count);
        unsent_ops.filter(is_abandoned).for_each(|op| op.complete(session, Err(discarded())));
        // Remove the discarded operations even from the middle of the queue, because earlier operations may stay for a
        // long time. This is safe because unsent operations have no ID on the link yet.
        let (mut visited, sent_count) = (0, self.sent_count);
        self.ops.retain(|op| {
            visited += 1;
            visited <= sent_count || !op.is_answered
        });
        self.trim();
    }

    /// Fails all operations with `refusal`. Used when the forwarder stops.
    pub(super) fn abandon(&mut self, refusal: &Refusal) {
        for op in &mut self.ops {
            op.complete(SessionId::NONE, Err(refusal.clone()));
        }
        self.trim();
    }

    /// Removes answered operations from the front.
    fn trim(&mut self) {
        while self.ops.front().is_some_and(|op| op.is_answered) {
            self.ops.pop_front();
            self.first_id += 1;
            self.sent_count = self.sent_count.saturating_sub(1);
        }
    }
}

impl QueuedOp {
    fn is_awaited(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| !caller.is_closed())
    }

    /// Returns whether the operation can be discarded: it was never sent, and its caller has stopped waiting.
    fn is_discardable(&self) -> bool {
        let is_numbered = matches!(self.sequence, Sequence::Gateway(Some(_)));
        self.on_caller_gone == OnCallerGone::Discard
            && !self.is_awaited()
            && !self.outcome_unknown
            && !is_numbered
    }

    fn complete(&mut self, session: SessionId, reply: RenderedReply) {
        self.is_answered = true;
        // Free the operation's memory together with its share of the budgets.
        (self.op, self.fragment, self.permits) = (Op::Tick, Rope::new(), None);
        if let Some(caller) = self.caller.take() {
            drop(caller.send(Answer { session, reply }));
        }
    }
}

fn discarded() -> Refusal {
    Refusal::new(Reason::Unavailable, "the operation was discarded because its caller stopped waiting")
}

fn next_sequence(session: &mut Option<(SessionId, u64)>) -> u64 {
    match session {
        Some((_, next)) => {
            let sequence = *next;
            *next += 1;
            sequence
        }
        // Unreachable, because nothing is sent without a session. The state machine would refuse the invalid number 0.
        None => 0,
    }
}

/// Returns the consumer that an operation refers to, if any.
fn consumer_of(op: &Op) -> Option<ConsumerId> {
    match op {
        Op::Attach { consumer, .. }
        | Op::Detach { consumer, .. }
        | Op::SetCredit { consumer, .. }
        | Op::Settle { consumer, .. } => Some(*consumer),
        _ => None,
    }
}

/// Fills in the session of an attach: a consumer belongs to the session in which its attach is sent.
fn with_session(op: &Op, session: SessionId) -> Op {
    let mut op = op.clone();
    if let Op::Attach { consumer, .. } = &mut op {
        consumer.session = session;
    }
    op
}

/// Returns the reply to an operation whose consumer ended with an earlier session. The group would give the same reply,
/// so the operation need not be sent.
fn reply_for_stale_consumer(op: &Op, session: SessionId) -> Option<RenderedReply> {
    let consumer = consumer_of(op)?;
    if consumer.session == session || matches!(op, Op::Attach { .. }) {
        return None;
    }
    Some(match op {
        Op::Detach { .. } => Ok(quorate_machine::Answer::Done),
        _ => {
            let text = format!("consumer {consumer} ended with its node's session: attach again");
            Err(Refusal::new(Reason::ConsumerNotFound, text))
        }
    })
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
