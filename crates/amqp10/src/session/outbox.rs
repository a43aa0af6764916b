//! Splits outgoing messages into transfer frames, within the client's session window (§2.5.6).

use crate::codec::{Flow, Frame, Transfer, Value};
use crate::message::Encoded;
use bytes::Bytes;
use quorate_amqp::protocol::{Context, TagRun, Unacked};
use std::collections::VecDeque;

/// The most bytes of a transfer frame without its payload.
const TRANSFER_BYTES_MAX: usize = 48;

/// The deliveries of a session, from their first frame until their settlement.
#[derive(Debug)]
pub(super) struct Outbox {
    channel: u16,
    next_transfer_id: u32,
    /// Number of further frames that the client accepts.
    window: u32,
    /// The messages for which the window has had no room. Only the first can be partly sent.
    waiting: VecDeque<Outgoing>,
    waiting_bytes: usize,
    /// The ID of a delivery is its tag minus 1, cut to 32 bits.
    pub(super) unacked: Unacked,
}

/// A message that is not yet completely sent.
#[derive(Debug)]
pub(super) struct Outgoing {
    handle: u32,
    /// The unsent bytes.
    parts: Encoded,
    /// The lease that the client must settle, without its tag. `None` if the message is sent settled.
    lease: Option<TagRun>,
    /// Set by the first frame. Clients require consecutive IDs, so a message that is never sent must not have one.
    id: Option<u32>,
}

impl Outgoing {
    pub(super) fn new(handle: u32, parts: Encoded, lease: Option<TagRun>) -> Self {
        Self { handle, parts, lease, id: None }
    }

    pub(super) fn len(&self) -> usize {
        self.parts.iter().map(Bytes::len).sum()
    }

    fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.len()
    }
}

impl Outbox {
    pub(super) fn new(channel: u16, window: u32) -> Self {
        Self {
            channel,
            next_transfer_id: 0,
            window,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            unacked: Unacked::default(),
        }
    }

    pub(super) fn next_transfer_id(&self) -> u32 {
        self.next_transfer_id
    }

    /// Number of frames that can be sent now. It is 0 while a message waits.
    pub(super) fn window(&self) -> u32 {
        self.window
    }

    pub(super) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    /// Sends as much of a message as the window allows, and keeps the rest.
    pub(super) fn send(&mut self, mut message: Outgoing, context: &mut Context) {
        if !self.send_frames(&mut message, context) {
            self.waiting_bytes += message.memory_bytes();
            self.waiting.push_back(message);
        }
    }

    /// Applies the window of a flow, and continues with the waiting messages. Frames that the client had not seen use the window up.
    pub(super) fn update_window(&mut self, flow: &Flow<'_>, context: &mut Context) {
        let in_flight = self.next_transfer_id.wrapping_sub(flow.next_incoming_id.unwrap_or(0));
        self.window = flow.incoming_window.saturating_sub(in_flight);

        while self.window > 0
            && let Some(mut message) = self.waiting.pop_front()
        {
            self.waiting_bytes -= message.memory_bytes();
            if !self.send_frames(&mut message, context) {
                self.waiting_bytes += message.memory_bytes();
                self.waiting.push_front(message);
            }
        }
    }

    /// Discards the waiting messages of a link.
    pub(super) fn forget_link(&mut self, handle: u32) {
        self.waiting.retain(|message| message.handle != handle);
        self.waiting_bytes = self.waiting.iter().map(Outgoing::memory_bytes).sum();
    }

    /// Removes the first unsettled messages whose delivery IDs are in a range, which may wrap around. Its time does not depend on the
    /// size of the range.
    pub(super) fn remove_next(&mut self, first_id: u32, last_id: u32) -> Option<TagRun> {
        let next_tag = self.unacked.next_tags(0);
        let age = u64::from(id_of(next_tag).wrapping_sub(first_id));
        let last_tag = (next_tag + u64::from(last_id.wrapping_sub(first_id))).checked_sub(age)?;

        self.unacked.remove_next(next_tag.saturating_sub(age), last_tag)
    }

    /// Returns whether the last frame was sent.
    fn send_frames(&mut self, message: &mut Outgoing, context: &mut Context) -> bool {
        while self.window > 0 {
            let id = message.id.unwrap_or_else(|| self.begin_delivery(message.lease, context));
            message.id = Some(id);

            let mut payload_bytes = message.len().min(context.frame_max - TRANSFER_BYTES_MAX);
            let more = payload_bytes < message.len();
            let transfer = Transfer {
                handle: message.handle,
                delivery_id: Some(id),
                delivery_tag: Value::Binary(&id.to_be_bytes()),
                message_format: Some(0),
                settled: message.lease.is_none(),
                more,
                ..Transfer::default()
            };
            Frame::encode(self.channel, transfer.into(), payload_bytes, context.output.inline());

            for part in &mut message.parts {
                let piece = part.split_to(payload_bytes.min(part.len()));
                payload_bytes -= piece.len();
                context.output.put(&piece);
            }

            self.window -= 1;
            self.next_transfer_id = self.next_transfer_id.wrapping_add(1);
            if !more {
                return true;
            }
        }

        false
    }

    /// Returns the ID of the delivery.
    fn begin_delivery(&mut self, lease: Option<TagRun>, context: &mut Context) -> u32 {
        let first_tag = self.unacked.next_tags(1);

        if let Some(lease) = lease {
            context.schedule_ack_check(&lease, None);
            self.unacked.insert(TagRun { first_tag, ..lease });
        }
        id_of(first_tag)
    }
}

#[expect(clippy::cast_possible_truncation, reason = "delivery IDs wrap around")]
fn id_of(tag: u64) -> u32 {
    (tag - 1) as u32
}
