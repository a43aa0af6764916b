//! A small AMQP client for links, tests and the load generator. It works with Quorate and with RabbitMQ.
//!
//! The client has no tasks and no clock. Methods that are not `async` only append to a buffer. The client reads and
//! writes while the caller awaits it, and always does both, so it cannot deadlock with a server that also writes.
//! Timeouts, heartbeats and reconnecting are left to the caller.
//!
//! The server may be hostile. [`Client::connect`] and [`Client::next_input`] use bounded memory, whatever it sends. The other
//! methods that wait keep all events that arrive in that time.

mod error;
mod event;
#[cfg(test)]
mod fuzz;
mod incoming;
mod requests;
#[cfg(test)]
mod tests;
mod unconfirmed;

pub use error::{ClientError, CloseReason};
pub use event::{Confirm, Delivery, Event, Input, Message};
pub use incoming::{BODY_BYTES_MAX, Reply};
pub use requests::{ConnectOptions, DeclaredQueue};
pub use unconfirmed::Unconfirmed;

use crate::codec::method::{BasicAck, BasicNack, BasicPublish, ChannelCloseOk, ConnectionCloseOk};
use crate::codec::{Frame, Method, encode_content};
use bytes::Bytes;
use incoming::{Assembler, Incoming};
use quorate_wire::BufferedSocket;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

/// The largest frame that the client sends or accepts. It is RabbitMQ's default.
const FRAME_BYTES_MAX: u32 = 128 << 10;

/// One AMQP connection. The caller chooses the channel numbers.
#[derive(Debug)]
pub struct Client<S> {
    transport: BufferedSocket<S>,
    assembler: Assembler,
    /// Events that arrived while the client waited for a reply.
    events: VecDeque<Event>,
    /// The negotiated limit for frames, in bytes.
    frame_max: usize,
    /// Whether the handshake is complete.
    is_open: bool,
    has_link_methods: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Buffers a method that has no reply. Use [`Self::call`] for the others.
    pub fn send<'a>(&mut self, channel: u16, method: impl Into<Method<'a>>) {
        method.into().encode(channel, self.transport.output.inline());
    }

    /// Buffers a message. `properties` are encoded [`crate::codec::Properties`].
    pub fn publish(&mut self, channel: u16, method: BasicPublish<'_>, properties: &[u8], body: &Bytes) {
        self.send(channel, method);
        encode_content(channel, properties, body, self.frame_max, &mut self.transport.output);
    }

    /// The size of the largest encoded properties. They share one frame with 8 bytes of framing and 12 of the content header (section 4.2.6).
    pub fn properties_bytes_max(&self) -> usize {
        self.frame_max - 20
    }

    /// Buffers the ack of one delivery.
    pub fn ack(&mut self, delivery: &Delivery) {
        self.send(delivery.channel, BasicAck { delivery_tag: delivery.tag, multiple: false });
    }

    /// Buffers a nack that returns one delivery to its queue.
    pub fn requeue(&mut self, delivery: &Delivery) {
        self.send(delivery.channel, BasicNack { delivery_tag: delivery.tag, multiple: false, requeue: true });
    }

    /// Sets the size of the largest body that the client keeps. A larger delivery is [`ClientError::MessageTooLarge`], and a larger
    /// message that is returned can lack its body.
    pub fn set_body_bytes_max(&mut self, bytes: u64) {
        self.assembler.body_bytes_max = bytes;
    }

    /// Buffers a heartbeat.
    pub fn send_heartbeat(&mut self) {
        Frame::HEARTBEAT.encode(self.transport.output.inline());
    }

    /// Waits for the next event, and writes the buffered frames while it waits. Cancel safe.
    ///
    /// # Errors
    /// After [`ClientError::ChannelClosed`] the other channels still work, and after [`ClientError::MessageTooLarge`] all
    /// of them do. All other errors end the connection.
    pub async fn next_event(&mut self) -> Result<Event, ClientError> {
        match self.next_input().await? {
            Input::Event(event) => Ok(event),
            Input::Reply(reply) => Err(reply.unexpected()),
        }
    }

    /// Like [`Self::next_event`], for a caller that sends synchronous methods without waiting for their replies.
    ///
    /// # Errors
    /// As [`Self::next_event`].
    pub async fn next_input(&mut self) -> Result<Input, ClientError> {
        if let Some(event) = self.events.pop_front() {
            return Ok(Input::Event(event));
        }

        match self.receive().await? {
            Incoming::Event(event) => Ok(Input::Event(event)),
            Incoming::Reply(reply) => Ok(Input::Reply(reply)),
            Incoming::Fetched(_) => Err(ClientError::UnexpectedMethod { name: "basic.get-ok" }),
            Incoming::Close { channel, reason } => Err(self.accept_close(channel, reason).await),
        }
    }

    /// Removes the events that arrived while the client waited for replies. They remain available after an error.
    pub fn take_events(&mut self) -> impl Iterator<Item = Event> + use<S> {
        std::mem::take(&mut self.events).into_iter()
    }

    /// Writes all buffered frames. Cancel safe.
    ///
    /// # Errors
    /// The socket failed.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        Ok(self.transport.flush().await?)
    }

    /// Like [`Self::flush`], but reads nothing. So the server must not wait for the client to read.
    ///
    /// # Errors
    /// The socket failed.
    pub async fn write(&mut self) -> Result<(), ClientError> {
        Ok(self.transport.write().await?)
    }

    /// Number of bytes that were read from the socket. Deliveries share the read buffers, so this bounds their memory.
    pub fn received_bytes(&self) -> u64 {
        self.transport.received_bytes
    }

    /// Number of buffered bytes that the socket has not accepted.
    pub fn unwritten_bytes(&mut self) -> usize {
        self.transport.unwritten_bytes()
    }

    /// Whether the server is Quorate, and so has the methods of the class `link`.
    pub fn has_link_methods(&self) -> bool {
        self.has_link_methods
    }

    /// Waits for the reply to a method, and keeps the events that arrive before it.
    async fn next_reply(&mut self) -> Result<Reply, ClientError> {
        match self.next_answer().await? {
            Answer::Reply(reply) => Ok(reply),
            Answer::Fetched(_) => Err(ClientError::UnexpectedMethod { name: "basic.get-ok" }),
        }
    }

    async fn next_answer(&mut self) -> Result<Answer, ClientError> {
        loop {
            match self.receive().await? {
                Incoming::Event(_) if !self.is_open => {}
                Incoming::Event(event) => self.events.push_back(event),
                Incoming::Reply(reply) => return Ok(Answer::Reply(reply)),
                Incoming::Fetched(delivery) => return Ok(Answer::Fetched(delivery)),
                Incoming::Close { channel, reason } => return Err(self.accept_close(channel, reason).await),
            }
        }
    }

    async fn receive(&mut self) -> Result<Incoming, ClientError> {
        loop {
            match self.assembler.next(&mut self.transport.input)? {
                Some(incoming) => return Ok(incoming),
                None => self.transport.read().await?,
            }
        }
    }

    /// Answers the server's `connection.close` or `channel.close`. It never waits, so its callers stay cancel safe.
    async fn accept_close(&mut self, channel: u16, reason: CloseReason) -> ClientError {
        if channel != 0 {
            self.send(channel, ChannelCloseOk {});
            return ClientError::ChannelClosed { channel, reason };
        }

        self.send(0, ConnectionCloseOk {});
        self.transport.write_without_waiting().await;
        ClientError::ConnectionClosed(reason)
    }
}

/// The response to a synchronous method.
enum Answer {
    Reply(Reply),
    /// The message of a `basic.get-ok`.
    Fetched(Delivery),
}
