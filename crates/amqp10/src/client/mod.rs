//! A small client for tests and benchmarks. It has one session, and works with Quorate and with RabbitMQ.
//!
//! The client has no tasks and no clock. Methods that are not `async` only append to a buffer. The client reads and writes while the
//! caller awaits it. Timeouts, heartbeats and reconnecting are left to the caller.
//!
//! The client trusts the server. It does not limit its memory, and expects the server to use the client's handles.

mod event;
mod incoming;
mod message;
mod requests;

pub use event::{ClientError, Delivery, Event, LinkHandle, Refusal, Verdict};
pub use message::{Body, Message};
pub use requests::ConnectOptions;

use crate::codec::{Disposition, Flow, Frame, Outcome, Performative, Transfer, Value};
use bytes::{Bytes, BytesMut};
use quorate_wire::BufferedSocket;
use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use tokio::io::{AsyncRead, AsyncWrite};

/// The largest frame that the client accepts. It is also the limit of Quorate and of RabbitMQ, so the client sends frames of this size.
const FRAME_BYTES_MAX: u32 = 128 << 10;

/// The largest part of a message in one frame. It leaves room for the performative.
const PAYLOAD_BYTES_MAX: usize = FRAME_BYTES_MAX as usize - 64;

/// The client's session windows. Only link credit limits the server.
const OPEN_WINDOW: u32 = i32::MAX.unsigned_abs();

/// One connection with one session.
#[derive(Debug)]
pub struct Client<S> {
    transport: BufferedSocket<S>,
    /// False after the client has sent its `close`.
    is_open: bool,
    frames_received: u64,
    events: VecDeque<Event>,
    links: BTreeMap<LinkHandle, Link>,
    next_handle: u32,
    management: Option<requests::ManagementLinks>,
    next_incoming_id: u32,
    next_transfer_id: u32,
    next_delivery_id: u32,
    /// Number of further transfer frames that the server accepts.
    window: u32,
    next_number: u64,
    /// The numbers of the sent messages that have no outcome, by their delivery IDs.
    unsettled: BTreeMap<u32, u64>,
}

#[derive(Debug, Default)]
struct Link {
    is_receiver: bool,
    is_presettled: bool,
    /// Whether the server has accepted the link.
    is_attached: bool,
    /// Whether the client has sent its detach.
    is_detaching: bool,
    delivery_count: u32,
    /// The credit of a sender.
    credit: u32,
    /// The messages of a sender that wait for credit or for the window.
    waiting: VecDeque<Outgoing>,
    /// The first frames of a receiver's next message.
    incomplete: Option<(u32, BytesMut)>,
}

#[derive(Debug)]
struct Outgoing {
    number: u64,
    unsent: Bytes,
    /// Set by the first frame.
    delivery_id: Option<u32>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Buffers an encoded [`Message`] until the link has credit. A link that is detached discards it.
    ///
    /// Returns the number that the message has in its [`Event::Outcome`]. The client counts all of its messages from 0.
    pub fn send(&mut self, link: LinkHandle, message: Bytes) -> u64 {
        let number = self.next_number;
        self.next_number += 1;

        if let Some(state) = self.links.get_mut(&link) {
            state.waiting.push_back(Outgoing { number, unsent: message, delivery_id: None });
            self.send_waiting(link);
        }
        number
    }

    /// Allows the server to send `credit` messages after the last one that the client has read. This replaces the earlier credit.
    pub fn flow(&mut self, link: LinkHandle, credit: u32) {
        self.send_flow(link, credit, false);
    }

    /// Like [`Self::flow`], but the server discards the credit that it cannot use, and answers with [`Event::Drained`].
    pub fn drain(&mut self, link: LinkHandle, credit: u32) {
        self.send_flow(link, credit, true);
    }

    /// Buffers the outcome of a range of [`Delivery::id`]s.
    pub fn settle(&mut self, ids: RangeInclusive<u32>, outcome: Outcome<'_>) {
        self.send_frame(Disposition {
            is_receiver: true,
            first: *ids.start(),
            last: Some(*ids.end()),
            settled: true,
            state: Some(outcome),
        });
    }

    /// Buffers a heartbeat. Both brokers close a connection that is silent for a minute.
    pub fn send_heartbeat(&mut self) {
        self.transport.output.inline().extend_from_slice(Frame::HEARTBEAT);
    }

    /// Number of frames so far, including heartbeats. The server is alive while it grows.
    pub fn frames_received(&self) -> u64 {
        self.frames_received
    }

    /// The delivery count of a link (§2.6.7), or 0 if it is detached. It includes the deliveries whose events are still waiting.
    pub fn delivery_count(&self, link: LinkHandle) -> u32 {
        self.links.get(&link).map_or(0, |link| link.delivery_count)
    }

    /// Waits for the next event, and writes the buffered frames while it waits. Cancel safe.
    ///
    /// # Errors
    /// The session or the connection has ended.
    pub async fn next_event(&mut self) -> Result<Event, ClientError> {
        loop {
            match self.events.pop_front() {
                Some(event) => return Ok(event),
                None => self.receive().await?,
            }
        }
    }

    /// Takes the next event if the client has already read it.
    pub fn try_next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Writes all buffered frames. Messages that have no credit keep waiting. Cancel safe.
    ///
    /// # Errors
    /// The socket failed.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        Ok(self.transport.flush().await?)
    }

    fn send_flow(&mut self, link: LinkHandle, credit: u32, drain: bool) {
        let Some(state) = self.links.get(&link) else { return };

        self.send_frame(Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: OPEN_WINDOW,
            next_outgoing_id: self.next_transfer_id,
            outgoing_window: OPEN_WINDOW,
            handle: Some(link.0),
            delivery_count: Some(state.delivery_count),
            link_credit: Some(credit),
            drain,
            ..Flow::default()
        });
    }

    /// Sends as many frames of a link as its credit and the window allow.
    fn send_waiting(&mut self, handle: LinkHandle) {
        let Some(link) = self.links.get_mut(&handle) else { return };

        while self.window > 0
            && link.credit > 0
            && let Some(message) = link.waiting.front_mut()
        {
            let id = message.delivery_id.unwrap_or(self.next_delivery_id);
            if message.delivery_id.replace(id).is_none() {
                self.next_delivery_id = id.wrapping_add(1);
                if !link.is_presettled {
                    self.unsettled.insert(id, message.number);
                }
            }

            let payload = message.unsent.split_to(message.unsent.len().min(PAYLOAD_BYTES_MAX));
            let transfer = Transfer {
                handle: handle.0,
                delivery_id: Some(id),
                delivery_tag: Value::Binary(&id.to_be_bytes()),
                message_format: Some(0),
                settled: link.is_presettled,
                more: !message.unsent.is_empty(),
                ..Transfer::default()
            };
            Frame::encode(0, transfer.into(), payload.len(), self.transport.output.inline());
            self.transport.output.put(&payload);

            self.window -= 1;
            self.next_transfer_id = self.next_transfer_id.wrapping_add(1);
            if !transfer.more {
                link.waiting.pop_front();
                link.credit -= 1;
                link.delivery_count = link.delivery_count.wrapping_add(1);
            }
        }
    }

    fn send_frame<'a>(&mut self, performative: impl Into<Performative<'a>>) {
        Frame::encode(0, performative.into(), 0, self.transport.output.inline());
    }
}
