//! The server's end of a link (§2.6).

use super::publishing::Delivery;
use crate::address::Address;
use crate::codec::Flow;
use bytes::Bytes;
use quorate_amqp::AttachedConsumer;
use quorate_amqp::protocol::Context;
use quorate_types::{QueueName, simulation};
use std::collections::VecDeque;

/// An attached link. The names of the variants state the role of the server.
#[derive(Debug)]
pub(super) enum Link {
    Receiver(Box<Receiver>),
    Sender(Box<Sender>),
    /// The server has sent `detach`, and discards the link's frames until the client answers.
    Detached,
}

/// A link on which the client sends messages.
#[derive(Debug)]
pub(super) struct Receiver {
    pub(super) destination: Destination,
    pub(super) credit: Credit,
    /// Number of messages that have arrived, and that have no outcome yet.
    pub(super) unanswered: u32,
    /// The message whose frames are arriving.
    pub(super) incomplete: Option<(Delivery, Vec<u8>)>,
}

/// The receiver of the messages that a client sends on a link.
#[derive(Debug)]
pub(super) enum Destination {
    Fixed(Address),
    /// The property `to` of each message has its address.
    Anonymous,
    /// The messages are requests. The responses go to the [`Origin::Management`] with the same name.
    Management(Box<str>),
}

/// A link on which the client receives messages.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) origin: Origin,
    pub(super) credit: Credit,
    /// The size of the largest message that the client accepts.
    pub(super) message_bytes_max: u64,
    /// Set from a flow that needs an answer until that answer is sent.
    pub(super) report: Option<Report>,
}

/// The producer of the messages that a client receives on a link.
#[derive(Debug)]
pub(super) enum Origin {
    Queue(Consumer),
    Management { name: Box<str>, responses: Responses },
}

/// The consumer that the virtual host has attached for a link.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) attached: AttachedConsumer,
    pub(super) queue: QueueName,
    /// Whether the server settles each message when it sends it.
    pub(super) is_presettled: bool,
    /// Number of sent messages whose settlement is not yet submitted.
    pub(super) unsettled: u64,
    /// The credit that the node was last asked for.
    pub(super) requested_credit: u32,
    /// Number of [drains](quorate_amqp::Request::Drain) so far.
    pub(super) drains: u64,
}

/// The encoded responses that wait for credit.
#[derive(Debug, Default)]
pub(super) struct Responses {
    pub(super) waiting: VecDeque<Bytes>,
    pub(super) bytes: usize,
}

/// The flow that answers a drain or an echo.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Report {
    /// Whether the unused credit ends.
    pub(super) is_drain: bool,
    /// Set when the unused credit is about to end. The link may still send its leases, but asks for no more.
    pub(super) is_credit_withdrawn: bool,
    /// Number of messages that still wait. `None` until the link has all messages that it can get.
    pub(super) available: Option<u32>,
}

/// The flow control of one link (§2.6.7).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Credit {
    /// Number of messages so far, which wraps around.
    pub(super) delivery_count: u32,
    /// Number of further messages that the link's sender may send.
    pub(super) left: u32,
}

impl Link {
    /// The memory of an idle link, including its longest names.
    pub(super) const BYTES: usize = 1 << 10;

    pub(super) fn receives_requests(&self) -> bool {
        matches!(self, Self::Receiver(receiver) if matches!(receiver.destination, Destination::Management(_)))
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        match self {
            Self::Receiver(receiver) => receiver.incomplete.as_ref().map_or(0, |(_, bytes)| bytes.len()),
            Self::Sender(sender) => match &sender.origin {
                Origin::Management { responses, .. } => responses.bytes,
                Origin::Queue(_) => 0,
            },
            Self::Detached => 0,
        }
    }

    /// The link, if it is that of a consumer.
    pub(super) fn as_consumer(&self) -> Option<(&Sender, &Consumer)> {
        let Self::Sender(sender) = self else { return None };
        let Origin::Queue(consumer) = &sender.origin else { return None };

        Some((sender, consumer))
    }
}

impl Sender {
    pub(super) fn consumer(&mut self) -> Option<&mut Consumer> {
        match &mut self.origin {
            Origin::Queue(consumer) => Some(consumer),
            Origin::Management { .. } => None,
        }
    }

    /// Tells the node how many messages the consumer may hold: its unsettled messages plus its link credit. So a queue
    /// never leases a message that the link could not send.
    pub(super) fn update_consumer_credit(&mut self, context: &mut Context) {
        let Origin::Queue(consumer) = &mut self.origin else { return };
        let is_withdrawn = self.report.is_some_and(|report| report.is_credit_withdrawn);
        let link_credit = if is_withdrawn { 0 } else { self.credit.left };
        let credit = u32::try_from(consumer.unsettled + u64::from(link_credit)).unwrap_or(u32::MAX);

        let previous = std::mem::replace(&mut consumer.requested_credit, credit);
        context.operations.change_credit(consumer.attached.id, previous, credit);
    }
}

impl Credit {
    /// The part of a flow that describes the link.
    pub(super) fn to_flow(self, handle: u32) -> Flow<'static> {
        Flow {
            handle: Some(handle),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.left),
            ..Flow::default()
        }
    }

    /// Counts messages, or credit that ends unused.
    pub(super) fn spend(&mut self, count: u32) {
        debug_assert!(count <= self.left, "link credit is never exceeded");

        self.delivery_count = self.delivery_count.wrapping_add(count);
        self.left = self.left.saturating_sub(count);
    }

    /// Applies the credit that a receiver has granted at its `delivery_count`. The messages that were sent since then use it up.
    pub(super) fn grant(&mut self, delivery_count: u32, link_credit: u32) {
        let left = link_credit.saturating_sub(self.delivery_count.wrapping_sub(delivery_count));

        if left >= self.left || !simulation::bug_enabled("a lower link credit is ignored") {
            self.left = left;
        }
    }
}
