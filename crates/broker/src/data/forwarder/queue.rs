//! The forwarder's queue of unanswered operations. It keeps their order, assigns sequence numbers, and decides after
//! each answer whether to continue, resend or open a new session. Does no I/O.
//!
//! The *gateway's session* is this node's own session with the group.

use super::budget::Permits;
use super::handle::{Command, Completion, Numbering, OnCallerGone};
use crate::data::batcher::Outcome;
use quorate_machine::{
    Answer, Envelope, MqttOp, Op, Origin, RenderedReply, SEQUENCES_SKIPPED, SplitPublish, VhostOp,
};
use quorate_types::{Reason, Refusal, Rope, SessionId, simulation};
use std::collections::VecDeque;
use tokio::sync::oneshot;

/// An operation in the queue.
struct QueuedOp {
    numbering: Numbering,
    /// For [`Numbering::Gateway`]: the sequence number, assigned when the operation is first sent in that session.
    gateway_sequence: Option<u64>,
    op: Op,
    fragment: Rope,
    /// Set if `op` is only a part of the submitted batch. A part is sent alone: later operations must not overtake the next
    /// part, and its sequence number removes the replies to earlier operations from the reply cache.
    split: Option<Box<SplitPublish>>,
    /// `None` once the operation is answered. It stays in the queue until all earlier operations are answered too.
    caller: Option<oneshot::Sender<Completion>>,
    on_caller_gone: OnCallerGone,
    /// The operation was sent on a link that was lost, so it may or may not have been applied.
    outcome_unknown: bool,
    /// The operation's shares of the forwarder's and the node's byte budgets. `None` once it is answered.
    permits: Option<Permits>,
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
        self.ops.push_back(QueuedOp {
            numbering: operation.numbering,
            gateway_sequence: None,
            op: operation.op,
            fragment: operation.fragment,
            split: None,
            caller: Some(caller),
            on_caller_gone,
            outcome_unknown: false,
            permits: Some(permits.with_reservation(operation.reservation)),
        });
    }

    pub(super) fn len(&self) -> usize {
        self.ops.len()
    }

    /// Returns the size of the oldest operation's payloads.
    pub(super) fn first_fragment_bytes(&self) -> usize {
        self.ops.front().map_or(0, |op| op.fragment.len())
    }

    /// Returns the number of operations that were sent on the current link and are still in the queue.
    pub(super) fn in_flight(&self) -> usize {
        self.sent_count
    }

    /// Sets the gateway's new session. No operation is sent before this is called.
    pub(super) fn session_opened(&mut self, session: SessionId) {
        self.session = Some((session, 1));
    }

    /// Marks the next operation as sent on the current link, and returns its ID, envelope and fragment. Operations that
    /// need not be sent are answered here and skipped. Returns `None` if no operation is left or no session is open.
    pub(super) fn send_next(&mut self) -> Option<(u64, Envelope, Rope)> {
        let (session, next_sequence) = self.session?;
        loop {
            let index = self.sent_count;
            if index > 0 && self.ops.iter().skip(index - 1).take(2).any(|op| op.split.is_some()) {
                return None;
            }

            let id = self.first_id + index as u64;
            let queued_op = self.ops.get_mut(index)?;
            self.sent_count += 1;
            if queued_op.is_answered() {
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
            let origin = match queued_op.numbering {
                Numbering::GatewaySession(required) if required != session => {
                    let text = "the node's session with the group ended before the operation was applied";
                    queued_op.complete(session, Err(Refusal::new(Reason::Unavailable, text)));
                    self.trim();
                    continue;
                }
                Numbering::Gateway | Numbering::GatewaySession(_) => {
                    let sequence = *queued_op.gateway_sequence.get_or_insert_with(|| {
                        self.session = Some((session, next_sequence + 1));
                        next_sequence
                    });
                    Origin::Session { session, sequence }
                }
                Numbering::Client { session, sequence } => Origin::Session { session, sequence },
                Numbering::None => Origin::Unnumbered,
            };
            let op = with_session(&queued_op.op, session);
            return Some((id, Envelope { origin, op }, queued_op.fragment.clone()));
        }
    }

    /// Handles a response from the current link.
    pub(super) fn answer(&mut self, id: u64, outcome: Outcome) -> NextStep {
        let index = id.checked_sub(self.first_id).and_then(|index| usize::try_from(index).ok());
        let unanswered = index.filter(|index| self.ops.get(*index).is_some_and(|op| !op.is_answered()));
        match (unanswered, outcome) {
            (None, _) => NextStep::Continue,
            (Some(_), Outcome::Retry(refusal)) => NextStep::Resend(refusal),
            (Some(index), Outcome::Replied(reply)) => self.handle_reply(index, reply),
        }
    }

    fn handle_reply(&mut self, index: usize, reply: RenderedReply) -> NextStep {
        let is_interrupted = self.ops[index].is_interrupted_by(&reply);
        if is_interrupted {
            self.skip_sequences_after(index);
        }

        let QueuedOp { numbering, outcome_unknown, .. } = self.ops[index];
        let reply = match reply.as_ref().map_err(|r| r.reason) {
            Err(Reason::SequenceGap) if self.has_predecessor(index) => {
                let text = "an earlier operation of the session was lost in transit";
                return NextStep::Resend(Refusal::new(Reason::SequenceGap, text));
            }
            // Earlier operations used up the entry's work budget. This one did not consume its sequence number.
            Err(Reason::Overloaded) => {
                let text = "the log entry reached its work limit";
                return NextStep::Resend(Refusal::new(Reason::Overloaded, text));
            }
            // No earlier operation can fill this gap in the gateway's own sequence, so start a new session.
            Err(Reason::SequenceGap | Reason::SessionNotFound) if numbering.is_gateway() => {
                return NextStep::OpenSession;
            }
            // The operation may have been applied before its session ended, so its outcome is unknown.
            Err(reason)
                if reason.ends_session()
                    && outcome_unknown
                    && matches!(numbering, Numbering::Client { .. }) =>
            {
                let text = "the session ended before the operation was answered; its outcome is unknown";
                Err(Refusal::new(Reason::NoQuorum, text))
            }
            _ => reply,
        };

        let session = self.session.map_or(SessionId::NONE, |(session, _)| session);
        match self.ops[index].final_reply(reply, is_interrupted) {
            Some(reply) => self.ops[index].complete(session, reply),
            None if is_interrupted => {}
            // The part was the last operation on the link, and the next part takes its place.
            None => self.sent_count = index,
        }
        self.trim();

        if is_interrupted {
            NextStep::Resend(Refusal::new(Reason::Overloaded, "a batch was too much work for one operation"))
        } else {
            NextStep::Continue
        }
    }

    /// Gives new numbers to the operations behind an interrupted one. The group applies none of their old numbers.
    fn skip_sequences_after(&mut self, index: usize) {
        if let (Some((_, next)), Some(last)) = (&mut self.session, self.ops[index].gateway_sequence) {
            *next = last + 1 + SEQUENCES_SKIPPED;
        }

        self.ops.iter_mut().skip(index + 1).for_each(|later| later.gateway_sequence = None);
    }

    /// Returns whether an earlier operation of the same session is unanswered. If so, resending it can fill a sequence
    /// gap.
    fn has_predecessor(&self, index: usize) -> bool {
        let mut unanswered = self.ops.iter().take(index).filter(|earlier| !earlier.is_answered());
        unanswered.any(|earlier| match (earlier.numbering, self.ops[index].numbering) {
            (
                Numbering::Client { session: a, sequence: n },
                Numbering::Client { session: b, sequence: m },
            ) => a == b && n < m,
            (earlier, later) => earlier.is_gateway() && later.is_gateway(),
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
        for (index, op) in self.ops.iter_mut().enumerate().filter(|(_, op)| !op.is_answered()) {
            if !op.numbering.is_gateway() {
                // Not in the gateway's session. If it was sent, its answer may have been in transit.
                op.outcome_unknown |= index < sent_count;
            } else if op.outcome_unknown {
                simulation::reached("operation outcome lost with its session");
                let text = "the node's session with the group ended; the outcome of the operation is unknown";
                op.complete(old_session, Err(Refusal::new(Reason::NoQuorum, text)));
            } else {
                op.gateway_sequence = None;
            }
        }
        self.trim();
    }

    /// Discards operations whose callers are gone and that are not in flight on the current link. An operation
    /// qualifies if a client has numbered it, or if [`QueuedOp::is_discardable`] is true.
    ///
    /// Clients retry with the same sequence numbers on new connections. While there is no leader, each retry would
    /// leave another copy here, until the node's budget for all groups is used up.
    pub(super) fn discard_abandoned(&mut self) {
        let session = self.session.map_or(SessionId::NONE, |(session, _)| session);
        let is_abandoned = |op: &&mut QueuedOp| {
            op.is_discardable() || (matches!(op.numbering, Numbering::Client { .. }) && !op.is_awaited())
        };
        let unsent_ops = self.ops.iter_mut().skip(self.sent_count);
        unsent_ops.filter(is_abandoned).for_each(|op| op.complete(session, Err(discarded())));
        // Remove the discarded operations even from the middle of the queue, because earlier operations may stay for a
        // long time. This is safe because unsent operations have no ID on the link yet.
        let (mut visited, sent_count) = (0, self.sent_count);
        self.ops.retain(|op| {
            visited += 1;
            visited <= sent_count || !op.is_answered()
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
        while self.ops.front().is_some_and(|op| op.is_answered()) {
            self.ops.pop_front();
            self.first_id += 1;
            self.sent_count = self.sent_count.saturating_sub(1);
        }
    }
}

impl QueuedOp {
    fn is_answered(&self) -> bool {
        self.caller.is_none()
    }

    fn is_awaited(&self) -> bool {
        self.caller.as_ref().is_some_and(|caller| !caller.is_closed())
    }

    /// Returns whether the operation can be discarded: it was submitted with [`OnCallerGone::Discard`], was never sent,
    /// and its caller has stopped waiting.
    fn is_discardable(&self) -> bool {
        let was_sent = self.outcome_unknown || self.gateway_sequence.is_some();
        self.on_caller_gone == OnCallerGone::Discard && !self.is_awaited() && !was_sent
    }

    /// Whether the group has stored only the beginning of a batch, and has interrupted the gateway's session.
    fn is_interrupted_by(&self, reply: &RenderedReply) -> bool {
        match (self.op.batch(), reply) {
            (Some(publishes), Ok(Answer::Published { outcomes, .. })) => {
                self.numbering.is_gateway() && publishes.is_interrupted(outcomes)
            }
            _ => false,
        }
    }

    /// Returns the reply for the caller, or `None` if the operation has become the next part of its batch.
    fn final_reply(&mut self, reply: RenderedReply, is_interrupted: bool) -> Option<RenderedReply> {
        let mut split = match (self.split.take(), self.op.batch()) {
            (Some(split), _) => split,
            (None, Some(publishes)) if is_interrupted => {
                Box::new(SplitPublish::new(publishes.clone(), self.fragment.parts().concat().into()))
            }
            (None, _) => return Some(reply),
        };
        let Ok(Answer::Published { outcomes, log_id }) = reply else { return Some(Err(partly_stored())) };

        split.record(outcomes);
        if split.is_finished() {
            return Some(Ok(Answer::Published { outcomes: split.into_outcomes(), log_id }));
        }

        let Ok((publishes, fragments)) = split.part() else { return Some(Err(partly_stored())) };
        self.op.replace_batch(publishes);
        self.fragment = fragments.into();
        self.gateway_sequence = None;
        self.split = Some(split);
        None
    }

    fn complete(&mut self, session: SessionId, reply: RenderedReply) {
        // Free the operation's memory together with its share of the budgets.
        self.op = Op::Tick;
        self.fragment = Rope::new();
        self.split = None;
        self.permits = None;

        if let Some(caller) = self.caller.take() {
            drop(caller.send(Completion { session, reply }));
        }
    }
}

fn partly_stored() -> Refusal {
    Refusal::new(Reason::NoQuorum, "a part of the batch has failed; its earlier messages may be stored")
}

fn discarded() -> Refusal {
    Refusal::new(Reason::Unavailable, "the operation was discarded because its caller stopped waiting")
}

/// Fills in the session of an attach: a consumer belongs to the session in which its attach is sent.
fn with_session(op: &Op, session: SessionId) -> Op {
    let mut op = op.clone();
    match &mut op {
        Op::Vhost(VhostOp::Attach { consumer, .. }) => consumer.session = session,
        Op::Vhost(VhostOp::Mqtt(op)) => {
            if let MqttOp::Connect(connect) = &mut **op {
                connect.consumer.session = session;
            }
        }
        _ => {}
    }
    op
}

/// Returns the reply to an operation whose consumer ended with an earlier session. The group would give the same reply,
/// so the operation need not be sent.
fn reply_for_stale_consumer(op: &Op, session: SessionId) -> Option<RenderedReply> {
    match op {
        Op::Vhost(VhostOp::Detach { consumer, .. }) if consumer.session != session => Some(Ok(Answer::Done)),
        Op::Vhost(
            VhostOp::SetCredit { consumer, .. }
            | VhostOp::ReportSent { consumer, .. }
            | VhostOp::ResizeWindow { consumer, .. }
            | VhostOp::Settle { consumer, .. }
            | VhostOp::MakePassive { consumer }
            | VhostOp::Pull { consumer },
        ) if consumer.session != session => {
            let text = format!("consumer {consumer} ended with its node's session: attach again");
            Some(Err(Refusal::new(Reason::ConsumerNotFound, text)))
        }
        _ => None,
    }
}

#[cfg(test)]
#[path = "queue_tests.rs"]
mod tests;
