//! Tells publishers what has happened to their messages (§3.4).
//!
//! Only a final answer of the virtual host becomes an outcome. If the fate of a message is unknown, the node closes the connection.

use super::Session;
use super::link::{Destination, Receiver};
use super::publishing::Delivery;
use crate::address::Address;
use crate::codec::{Disposition, Outcome};
use crate::fault::{DECODE_ERROR, Fault, NOT_FOUND, RESOURCE_DELETED, UNAUTHORIZED_ACCESS};
use quorate_amqp::ReplyCode;
use quorate_amqp::protocol::{Context, Publish};
use quorate_amqp::topology::Resource;
use quorate_machine::{Appended, Discarded};
use quorate_types::{Reason, Refusal};
use quorate_wire::Activity;
use std::collections::VecDeque;

/// Consecutive deliveries that one disposition accepts.
#[derive(Clone, Copy)]
struct AcceptedRange {
    first: u32,
    last: u32,
}

impl Session {
    /// Handles the outcome of the session's oldest unanswered messages.
    pub(crate) fn published(
        &mut self,
        publish: &Publish,
        outcome: Result<&Appended, &Refusal>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        match outcome {
            Ok(appended) => self.report_appended(publish, appended, context),
            Err(refusal) => {
                let exception = match refusal.reason {
                    Reason::TopicNotFound => {
                        Resource::exchange(publish.topic.as_str(), &context.virtual_host).not_found()
                    }
                    _ => ReplyCode::PreconditionFailed.for_refusal(refusal),
                };

                let fault = Fault::from(exception);
                for _ in 0..publish.count {
                    let Some(delivery) = self.unanswered.pop_front() else { break };
                    self.refuse(delivery, &fault, context);
                }
            }
        }

        if self.unanswered.is_empty() {
            self.unanswered = VecDeque::new();
        }
        Ok(())
    }

    fn report_appended(&mut self, publish: &Publish, appended: &Appended, context: &mut Context) {
        context.count_routing(publish, appended);
        let mut accepted: Option<AcceptedRange> = None;

        for index in 0..publish.count {
            let Some(delivery) = self.unanswered.pop_front() else { break };
            let is_refused = contains(&appended.refused, index);
            let is_unroutable = contains(&appended.discarded, index);

            if is_refused || is_unroutable {
                self.accept(accepted.take(), context);
                self.report_not_stored(delivery, is_refused, context);
            } else if self.finish_delivery(delivery, context) {
                match &mut accepted {
                    Some(range) if range.last.wrapping_add(1) == delivery.id => range.last = delivery.id,
                    _ => self.accept(
                        accepted.replace(AcceptedRange { first: delivery.id, last: delivery.id }),
                        context,
                    ),
                }
                context.activity.count(Activity::Confirmed, 1);
            }
        }

        self.accept(accepted, context);
    }

    /// Reports a message that a full queue has refused, or else one that has reached no queue.
    fn report_not_stored(&mut self, delivery: Delivery, is_refused: bool, context: &mut Context) {
        if is_refused {
            let full = ReplyCode::ResourceError.because("a queue is full, and has refused the message");
            return self.send_outcome(delivery, Outcome::Rejected(Some(Fault::from(full).error())), context);
        }

        match self.receiver(delivery.handle) {
            // RabbitMQ would have detached the link before this message, so its clients expect no outcome.
            Some(Receiver { destination: Destination::Fixed(Address::Queue(queue)), .. }) => {
                let fault = Fault::new(RESOURCE_DELETED, format_args!("queue '{queue}' was deleted"));
                self.detach(delivery.handle, &fault, context);
            }
            _ => self.send_outcome(delivery, Outcome::Released, context),
        }
    }

    /// Reports a message that is certainly not stored. The link is closed if the client would not learn of the fault otherwise, or if
    /// all later messages would fail too. As in RabbitMQ, a malformed or forbidden message closes it without an outcome.
    pub(super) fn refuse(&mut self, delivery: Delivery, fault: &Fault, context: &mut Context) {
        let Some(receiver) = self.receiver(delivery.handle) else { return };
        let has_fixed_target = matches!(receiver.destination, Destination::Fixed(_));

        if has_fixed_target && fault.condition == NOT_FOUND {
            self.send_outcome(delivery, Outcome::Released, context);
        } else if !delivery.is_settled && ![DECODE_ERROR, UNAUTHORIZED_ACCESS].contains(&fault.condition) {
            return self.send_outcome(delivery, Outcome::Rejected(Some(fault.error())), context);
        }

        self.detach(delivery.handle, fault, context);
    }

    fn send_outcome(&mut self, delivery: Delivery, outcome: Outcome<'_>, context: &mut Context) {
        if self.finish_delivery(delivery, context) {
            self.send(disposition(delivery.id, None, outcome), context);
        }
    }

    fn accept(&self, range: Option<AcceptedRange>, context: &mut Context) {
        if let Some(AcceptedRange { first, last }) = range {
            self.send(disposition(first, (last != first).then_some(last), Outcome::Accepted), context);
        }
    }

    /// Returns whether the client waits for the outcome. Some clients fail on an outcome for a link that is detached.
    fn finish_delivery(&mut self, delivery: Delivery, context: &mut Context) -> bool {
        let Some(receiver) = self.receiver(delivery.handle) else { return false };

        receiver.unanswered -= 1;
        self.renew_credit(delivery.handle, context);
        !delivery.is_settled
    }
}

pub(super) fn disposition(first: u32, last: Option<u32>, outcome: Outcome<'_>) -> Disposition<'_> {
    Disposition { is_receiver: true, first, last, settled: true, state: Some(outcome) }
}

/// Whether the message with this index in its publish is in one of the ordered ranges.
fn contains(ranges: &[Discarded], index: u32) -> bool {
    let next = ranges.partition_point(|range| range.first + range.count <= index);

    ranges.get(next).is_some_and(|range| range.first <= index)
}
