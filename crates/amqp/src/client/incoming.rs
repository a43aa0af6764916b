//! Turns the server's frames into events and replies.

use super::{ClientError, CloseReason, Confirm, Delivery, Event, FRAME_BYTES_MAX, Message};
use crate::codec::method::{BasicAck, BasicNack, ChannelClose, ConnectionClose};
use crate::codec::{ContentHeader, Frame, FrameKind, Method, MethodId};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;

/// The largest body that a client keeps by default. Quorate and RabbitMQ 4 accept 16 MiB, and a gRPC message can be slightly larger.
pub const BODY_BYTES_MAX: u64 = 17 << 20;
/// The most messages whose frames may be interleaved. Known servers send one at a time.
const PARTIAL_MESSAGES_MAX: usize = 8;

/// One method from the server, with its message if it carries one.
#[derive(Debug)]
pub(super) enum Incoming {
    Event(Event),
    Reply(Reply),
    /// The message of a `basic.get-ok`.
    Fetched(Delivery),
    /// `channel.close`, or `connection.close` on channel 0.
    Close {
        channel: u16,
        reason: CloseReason,
    },
}

/// A method that answers a request of the client.
#[derive(Debug)]
pub struct Reply {
    pub(super) channel: u16,
    payload: Bytes,
}

impl Reply {
    /// Decodes the method.
    ///
    /// # Errors
    /// [`ClientError::InvalidMethod`].
    pub fn method(&self) -> Result<Method<'_>, ClientError> {
        Ok(Method::decode(&self.payload)?)
    }

    /// The error for a reply that the client did not expect.
    pub fn unexpected(&self) -> ClientError {
        match self.method() {
            Ok(method) => ClientError::UnexpectedMethod { name: method.name() },
            Err(error) => error,
        }
    }
}

/// Joins the frames of each message. Frames of different channels may be interleaved (§4.2.6).
#[derive(Debug)]
pub(super) struct Assembler {
    /// The limit for one body, and for all incomplete ones together.
    pub(super) body_bytes_max: u64,
    partial_messages: BTreeMap<u16, PartialMessage>,
    /// The channel of the last `link.position`, and the position of its next delivery.
    next_position: Option<(u16, u64)>,
    /// Set by `link.native`, for the next message.
    is_native: bool,
    /// From `link.skeleton`, for the next message.
    skeleton: Bytes,
}

/// A message of which only the first frames have arrived.
#[derive(Debug)]
struct PartialMessage {
    /// The payload of the method frame.
    method: Bytes,
    header: Option<Header>,
    /// Stays empty if the body is a single frame.
    body: BytesMut,
    /// Includes the bytes of a body that is too large to keep.
    received_bytes: u64,
    /// The limit when the message began.
    body_bytes_max: u64,
    is_native: bool,
    skeleton: Bytes,
}

#[derive(Debug)]
struct Header {
    properties: Bytes,
    body_bytes: u64,
}

impl Default for Assembler {
    fn default() -> Self {
        Self {
            body_bytes_max: BODY_BYTES_MAX,
            partial_messages: BTreeMap::new(),
            next_position: None,
            is_native: false,
            skeleton: Bytes::new(),
        }
    }
}

impl Assembler {
    /// Removes frames from `input` until they form something complete. Returns `None` if it needs more input.
    pub(super) fn next(&mut self, input: &mut BytesMut) -> Result<Option<Incoming>, ClientError> {
        while let Some(frame) = Frame::decode(input, FRAME_BYTES_MAX as usize)? {
            let Frame { kind, channel, .. } = frame;
            let length = frame.encoded_len();
            let payload = input.split_to(length).freeze().slice(Frame::HEADER_BYTES..length - 1);

            if let Some(incoming) = self.add_frame(kind, channel, payload)? {
                return Ok(Some(incoming));
            }
        }

        Ok(None)
    }

    fn add_frame(
        &mut self,
        kind: FrameKind,
        channel: u16,
        payload: Bytes,
    ) -> Result<Option<Incoming>, ClientError> {
        let Some(partial) = self.partial_messages.get_mut(&channel) else {
            return match kind {
                FrameKind::Heartbeat => Ok(Some(Incoming::Event(Event::Heartbeat))),
                FrameKind::Method => self.add_method(channel, payload),
                FrameKind::Header | FrameKind::Body => Err(ClientError::UnexpectedFrame { channel, kind }),
            };
        };

        if kind == FrameKind::Heartbeat {
            return Ok(Some(Incoming::Event(Event::Heartbeat)));
        }

        let had_header = partial.header.is_some();
        let body = partial.add_frame(kind, channel, payload)?;
        let bytes = partial.header.as_ref().map_or(0, |header| header.body_bytes);
        let max = partial.body_bytes_max;
        let is_too_large =
            bytes > max && !matches!(Method::decode(&partial.method), Ok(Method::BasicReturn(_)));

        let Some(body) = body else {
            if !had_header && is_too_large {
                return Err(ClientError::MessageTooLarge { bytes, max });
            }
            return self.check_partial_messages().map(|()| None);
        };

        let position = self.take_position(channel);
        let complete = self.partial_messages.remove(&channel).filter(|_| !is_too_large);
        complete.map(|partial| partial.finish(channel, body, position)).transpose()
    }

    fn take_position(&mut self, channel: u16) -> Option<u64> {
        let (_, next) = self.next_position.as_mut().filter(|(own, _)| *own == channel)?;
        let position = *next;

        *next = position.saturating_add(1);
        Some(position)
    }

    fn check_partial_messages(&self) -> Result<(), ClientError> {
        let bytes: u64 = self.partial_messages.values().map(|partial| partial.body.len() as u64).sum();

        if self.partial_messages.len() > PARTIAL_MESSAGES_MAX || bytes > self.body_bytes_max {
            return Err(ClientError::TooManyIncompleteMessages);
        }
        Ok(())
    }

    fn add_method(&mut self, channel: u16, payload: Bytes) -> Result<Option<Incoming>, ClientError> {
        let event = match Method::decode(&payload)? {
            Method::BasicDeliver(_) | Method::BasicGetOk(_) | Method::BasicReturn(_) => {
                let partial = PartialMessage {
                    is_native: std::mem::take(&mut self.is_native),
                    skeleton: std::mem::take(&mut self.skeleton),
                    method: payload,
                    header: None,
                    body: BytesMut::new(),
                    received_bytes: 0,
                    body_bytes_max: self.body_bytes_max,
                };
                self.partial_messages.insert(channel, partial);
                self.check_partial_messages()?;
                return Ok(None);
            }
            Method::ConnectionClose(ConnectionClose { reply_code, reply_text, class_id, method_id })
            | Method::ChannelClose(ChannelClose { reply_code, reply_text, class_id, method_id }) => {
                let reason = CloseReason {
                    code: reply_code,
                    text: String::from_utf8_lossy(reply_text).into_owned(),
                    method: MethodId { class: class_id, method: method_id },
                };
                return Ok(Some(Incoming::Close { channel, reason }));
            }
            Method::LinkNative(_) => {
                self.is_native = true;
                return Ok(None);
            }
            Method::LinkSkeleton(method) => {
                self.skeleton = payload.slice_ref(method.skeleton.0);
                return Ok(None);
            }
            Method::LinkPosition(position) => {
                self.next_position = Some((channel, position.first));
                return Ok(None);
            }
            Method::BasicAck(BasicAck { delivery_tag, multiple }) => {
                Event::Confirm(Confirm { channel, tag: delivery_tag, multiple, is_ack: true })
            }
            Method::BasicNack(BasicNack { delivery_tag, multiple, .. }) => {
                Event::Confirm(Confirm { channel, tag: delivery_tag, multiple, is_ack: false })
            }
            Method::BasicCancel(cancel) => {
                Event::Cancelled { channel, consumer_tag: payload.slice_ref(cancel.consumer_tag) }
            }
            Method::ConnectionBlocked(_) => Event::Blocked,
            Method::ConnectionUnblocked(_) => Event::Unblocked,
            _ => return Ok(Some(Incoming::Reply(Reply { channel, payload }))),
        };

        Ok(Some(Incoming::Event(event)))
    }
}

impl PartialMessage {
    /// Returns the body once it is complete. A body that is too large stays empty.
    fn add_frame(
        &mut self,
        kind: FrameKind,
        channel: u16,
        payload: Bytes,
    ) -> Result<Option<Bytes>, ClientError> {
        let received = self.received_bytes + payload.len() as u64;

        match (kind, &self.header) {
            (FrameKind::Header, None) => {
                let ContentHeader { body_bytes, properties, .. } = ContentHeader::decode(&payload)?;
                self.header = Some(Header { properties: payload.slice_ref(properties), body_bytes });
                Ok((body_bytes == 0).then(Bytes::new))
            }
            (FrameKind::Body, Some(header)) if received == header.body_bytes && self.received_bytes == 0 => {
                Ok(Some(payload))
            }
            (FrameKind::Body, Some(header)) if received <= header.body_bytes => {
                self.received_bytes = received;
                if header.body_bytes <= self.body_bytes_max {
                    self.body.extend_from_slice(&payload);
                }
                Ok((received == header.body_bytes).then(|| self.body.split().freeze()))
            }
            _ => Err(ClientError::UnexpectedFrame { channel, kind }),
        }
    }

    fn finish(self, channel: u16, body: Bytes, position: Option<u64>) -> Result<Incoming, ClientError> {
        let payload = &self.method;
        let properties = self.header.map(|header| header.properties).unwrap_or_default();
        let message = |exchange, routing_key| Message {
            exchange: payload.slice_ref(exchange),
            routing_key: payload.slice_ref(routing_key),
            properties,
            body,
            is_native: self.is_native,
            skeleton: self.skeleton,
        };

        match Method::decode(payload)? {
            Method::BasicDeliver(deliver) => Ok(Incoming::Event(Event::Delivery(Delivery {
                channel,
                consumer_tag: payload.slice_ref(deliver.consumer_tag),
                tag: deliver.delivery_tag,
                redelivered: deliver.redelivered,
                remaining: None,
                position,
                message: message(deliver.exchange, deliver.routing_key),
            }))),
            Method::BasicGetOk(fetched) => Ok(Incoming::Fetched(Delivery {
                channel,
                consumer_tag: Bytes::new(),
                tag: fetched.delivery_tag,
                redelivered: fetched.redelivered,
                remaining: Some(fetched.message_count),
                position: None,
                message: message(fetched.exchange, fetched.routing_key),
            })),
            Method::BasicReturn(returned) => Ok(Incoming::Event(Event::Returned {
                channel,
                code: returned.reply_code,
                message: message(returned.exchange, returned.routing_key),
            })),
            other => Err(ClientError::UnexpectedMethod { name: other.name() }),
        }
    }
}
