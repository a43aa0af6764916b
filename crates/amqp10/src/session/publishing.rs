//! Receives messages, and submits them.

use super::link::{Destination, Link, Receiver};
use super::{Continuation, Phase, Session};
use crate::address::Address;
use crate::codec::Transfer;
use crate::fault::{
    DECODE_ERROR, Fault, INVALID_FIELD, NOT_IMPLEMENTED, PRECONDITION_FAILED, TRANSFER_LIMIT_EXCEEDED,
};
use crate::message::{Sections, convert};
use quorate_amqp::protocol::{BODY_BYTES_MAX, Context, Message};
use quorate_amqp::{Call, Reply, ReplyCode};
use quorate_wire::Activity;
use std::borrow::Cow;
use std::collections::VecDeque;

/// Identifies a message that the client has sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) handle: u32,
    pub(super) id: u32,
    /// Whether the client wants no outcome.
    pub(super) is_settled: bool,
}

/// A message whose last frame has arrived.
type Complete<'a> = (Delivery, Cow<'a, [u8]>);

/// The complete messages that wait for the end of a shortage, or for the lookup of an exchange, in order.
#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    messages: VecDeque<(Delivery, Vec<u8>)>,
    bytes: usize,
    /// Whether any of them has arrived settled, since there last were none.
    has_settled: bool,
}

impl HeldMessages {
    pub(super) fn forget_link(&mut self, handle: u32) {
        self.messages.retain(|(delivery, _)| delivery.handle != handle);
        self.bytes = self.messages.iter().map(|(_, message)| Self::bytes_of(message)).sum();
        self.has_settled &= !self.messages.is_empty();
    }

    fn push_back(&mut self, delivery: Delivery, message: Vec<u8>) {
        self.bytes += Self::bytes_of(&message);
        self.has_settled |= delivery.is_settled;
        self.messages.push_back((delivery, message));
    }

    fn push_front(&mut self, delivery: Delivery, message: Vec<u8>) {
        self.bytes += Self::bytes_of(&message);
        self.has_settled |= delivery.is_settled;
        self.messages.push_front((delivery, message));
    }

    fn pop_front(&mut self) -> Option<(Delivery, Vec<u8>)> {
        let (delivery, message) = self.messages.pop_front()?;

        self.bytes -= Self::bytes_of(&message);
        if self.messages.is_empty() {
            *self = Self::default();
        }
        Some((delivery, message))
    }

    fn bytes_of(message: &[u8]) -> usize {
        size_of::<(Delivery, Vec<u8>)>() + message.len()
    }
}

impl Receiver {
    /// Takes one frame of a message. Returns the message after its last frame, unless the client has aborted it.
    fn receive<'a>(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &'a [u8],
    ) -> Result<Option<Complete<'a>>, Fault> {
        let (mut delivery, mut message) = match self.incomplete.take() {
            Some((delivery, message)) => (delivery, Cow::Owned(message)),
            None => (self.begin_delivery(transfer)?, Cow::Borrowed(&[][..])),
        };
        if transfer.delivery_id.is_some_and(|id| id != delivery.id) {
            return Err(Fault::new(INVALID_FIELD, "a new delivery began before the last one was complete"));
        }

        let bytes = message.len() + payload.len();
        if bytes as u64 > BODY_BYTES_MAX {
            return Err(Fault::too_large("message", bytes, BODY_BYTES_MAX));
        }
        if message.is_empty() {
            message = payload.into();
        } else {
            message.to_mut().extend_from_slice(payload);
        }
        delivery.is_settled |= transfer.settled;

        let is_aborted = transfer.aborted == Some(true);
        if transfer.more && !is_aborted {
            self.incomplete = Some((delivery, message.into_owned()));
            return Ok(None);
        }

        // Clients count a message after its last frame. A flow between its frames must not include it.
        self.credit.spend(1);
        Ok((!is_aborted).then_some((delivery, message)))
    }

    fn begin_delivery(&self, transfer: &Transfer<'_>) -> Result<Delivery, Fault> {
        if self.credit.left == 0 {
            return Err(Fault::new(TRANSFER_LIMIT_EXCEEDED, "the link has no credit: wait for a flow"));
        }
        if transfer.message_format.is_some_and(|format| format != 0) {
            return Err(Fault::new(NOT_IMPLEMENTED, "only the message format 0 is supported"));
        }

        let id = transfer.delivery_id.ok_or_else(|| {
            Fault::new(INVALID_FIELD, "the first transfer of a delivery needs a delivery-id")
        })?;
        Ok(Delivery { handle: transfer.handle, id, is_settled: false })
    }
}

impl Session {
    pub(crate) fn held_bytes(&self) -> usize {
        self.held.bytes
    }

    /// Whether the session holds messages whose publisher waits for no outcome, and so would not learn of their loss.
    pub(crate) fn holds_settled_messages(&self) -> bool {
        self.held.has_settled
    }

    pub(super) fn receive_transfer(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        context: &mut Context,
    ) -> Result<(), Fault> {
        let handle = transfer.handle;
        self.next_incoming_id = self.next_incoming_id.wrapping_add(1);

        let receiver = match self.link(handle)? {
            Link::Receiver(receiver) => receiver,
            Link::Sender(_) => {
                return Err(Fault::new(INVALID_FIELD, "the client is the receiver of this link"));
            }
            Link::Detached => return Ok(()),
        };

        match (receiver.receive(transfer, payload), &receiver.destination) {
            (Ok(None), _) => {}
            (Ok(Some((delivery, request))), Destination::Management(name)) => {
                let name = name.clone();
                self.receive_request(name, delivery, &request, context)?;
            }
            (Ok(Some((delivery, message))), _) => {
                receiver.unanswered += 1;
                if !self.held.messages.is_empty() || !self.try_publish(delivery, &message, context)? {
                    self.held.push_back(delivery, message.into_owned());
                }
            }
            (Err(fault), _) => {
                context.report_refused_publish(&fault.exception);
                self.detach(handle, &fault, context);
            }
        }

        self.renew_credit(handle, context);
        Ok(())
    }

    /// Submits the held messages, until one must wait again.
    pub(super) fn publish_held(&mut self, context: &mut Context) -> Result<(), Fault> {
        while matches!(self.phase, Phase::Open)
            && self.call.is_none()
            && let Some((delivery, message)) = self.held.pop_front()
        {
            if !self.try_publish(delivery, &message, context)? {
                self.held.push_front(delivery, message);
                break;
            }
        }

        self.adjust_window(context);
        Ok(())
    }

    /// Handles the lookup of the exchange of the first held message.
    pub(super) fn continue_publish(
        &mut self,
        exchange: Box<[u8]>,
        delivery_id: u32,
        result: Result<Reply, Fault>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        match result {
            Ok(Reply::Target(target)) => context.targets.insert(exchange, target),
            Ok(reply) => {
                return Err(ReplyCode::InternalError
                    .because(format_args!("unexpected reply {reply:?}"))
                    .into());
            }
            Err(fault) => {
                context.report_refused_publish(&fault.exception);

                // The link of the message may have been detached since.
                let first = self.held.messages.front().map(|(delivery, _)| delivery.id);
                if first == Some(delivery_id)
                    && let Some((delivery, _)) = self.held.pop_front()
                {
                    self.refuse(delivery, &fault, context);
                }
            }
        }

        Ok(())
    }

    /// Submits or refuses a message. Returns `false` if it must be held instead.
    fn try_publish(
        &mut self,
        delivery: Delivery,
        message: &[u8],
        context: &mut Context,
    ) -> Result<bool, Fault> {
        if context.hold_if_blocked(false) {
            return Ok(false);
        }

        self.publish(delivery, message, context).or_else(|fault| {
            if fault.closes_connection() {
                return Err(fault);
            }

            context.report_refused_publish(&fault.exception);
            self.refuse(delivery, &fault, context);
            Ok(true)
        })
    }

    /// Returns `false` if the exchange must be looked up first.
    fn publish(&mut self, delivery: Delivery, encoded: &[u8], context: &mut Context) -> Result<bool, Fault> {
        let sections = Sections::parse(encoded)
            .map_err(|_| Fault::new(DECODE_ERROR, "a section of the message is malformed"))?;
        let address = match self.receiver(delivery.handle).map(|receiver| &receiver.destination) {
            Some(Destination::Fixed(address)) => address.clone(),
            _ => address_of(&sections)?,
        };

        let exchange = address.exchange().map_or("", |name| name.as_str()).as_bytes();
        let Some(target) = context.targets.get(exchange).cloned() else {
            let continuation = Continuation::Publish { exchange: exchange.into(), delivery_id: delivery.id };
            self.start_call(Call::PreparePublish(address.exchange().cloned()), continuation, context);
            return Ok(false);
        };

        let mut message = Message::new(target, address.routing_key(), context)?;
        message.mandatory = !delivery.is_settled;
        convert(&sections, &mut message, context)?;

        context.operations.publish(self.channel, &message, &context.settings.limits);
        context.spare_buffer = message.stored;
        self.unanswered.push_back(delivery);

        context.traffic.entry(self.channel).or_default().published += 1;
        context.activity.count(Activity::Received, 1);
        context.activity.count(Activity::ReceivedWithConfirms, (!delivery.is_settled).into());
        Ok(true)
    }
}

/// The address of a message on an anonymous link.
fn address_of(sections: &Sections<'_>) -> Result<Address, Fault> {
    let to = sections.properties.to.as_str().ok_or_else(|| {
        Fault::new(
            PRECONDITION_FAILED,
            "the link has no target address, so each message needs the property 'to'",
        )
    })?;

    Address::parse(to).map_err(|fault| Fault { condition: PRECONDITION_FAILED, ..fault })
}
