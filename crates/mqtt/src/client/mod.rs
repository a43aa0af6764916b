//! A small MQTT client for tests, the simulator and the load generator. It works with any server.
//!
//! The client has no tasks and no clock. Methods that are not `async` only append to a buffer. The client reads and writes while
//! the caller awaits it. Timeouts, pings, reconnecting and the state of the session are left to the caller.

mod error;
mod event;
mod requests;

pub use error::ClientError;
pub use event::Event;
pub use requests::ConnectOptions;

use crate::codec::{Ack, AckKind, Packet, Publish, Qos, Version};
use quorate_wire::BufferedSocket;
use std::collections::VecDeque;
use tokio::io::{AsyncRead, AsyncWrite};

/// One MQTT connection.
#[derive(Debug)]
pub struct Client<S> {
    socket: BufferedSocket<S>,
    version: Version,
    /// Events that arrived while the client waited for an answer.
    events: VecDeque<Event>,
    last_packet_id: u16,
    session_present: bool,
    send_max: u16,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// Whether the server has continued a former session.
    pub fn session_present(&self) -> bool {
        self.session_present
    }

    /// The most publishes with QoS 1 or 2 that may be incomplete at a time. The caller must keep to it.
    pub fn send_max(&self) -> u16 {
        self.send_max
    }

    /// Buffers any packet.
    pub fn send(&mut self, packet: &Packet) {
        packet.encode(self.version, &mut self.socket.output);
    }

    /// Buffers a message, and returns its packet identifier. If the message needs one and has none, it gets the number after
    /// the last one that the client has sent.
    pub fn publish(&mut self, mut publish: Publish) -> u16 {
        if publish.packet_id != 0 {
            self.last_packet_id = publish.packet_id;
        } else if publish.qos != Qos::AtMostOnce {
            publish.packet_id = self.next_packet_id();
        }

        publish.encode(self.version, &mut self.socket.output);
        publish.packet_id
    }

    /// Buffers the `PUBACK` or `PUBREC` that a received message needs.
    pub fn ack(&mut self, message: &Publish) {
        match message.qos {
            Qos::AtMostOnce => {}
            Qos::AtLeastOnce => self.send_ack(AckKind::PubAck, message.packet_id),
            Qos::ExactlyOnce => self.send_ack(AckKind::PubRec, message.packet_id),
        }
    }

    /// Buffers the `PUBREL` that follows an [`Event::Received`].
    pub fn release(&mut self, packet_id: u16) {
        self.send_ack(AckKind::PubRel, packet_id);
    }

    /// Buffers the `PUBCOMP` that follows an [`Event::Released`].
    pub fn complete(&mut self, packet_id: u16) {
        self.send_ack(AckKind::PubComp, packet_id);
    }

    /// Buffers a `PINGREQ`, which the server answers with [`Event::Pong`].
    pub fn ping(&mut self) {
        self.send(&Packet::PingReq);
    }

    /// Waits for the next event, and writes the buffered packets while it waits. Cancel safe.
    ///
    /// # Errors
    /// Each error ends the connection.
    pub async fn next_event(&mut self) -> Result<Event, ClientError> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }

        Event::try_from(self.receive().await?).map_err(|packet| ClientError::unexpected(&packet))
    }

    /// Removes the events that arrived while the client waited for answers. They remain available after an error.
    pub fn take_events(&mut self) -> impl Iterator<Item = Event> + use<S> {
        std::mem::take(&mut self.events).into_iter()
    }

    /// Writes all buffered packets. Cancel safe.
    ///
    /// # Errors
    /// The socket failed.
    pub async fn flush(&mut self) -> Result<(), ClientError> {
        Ok(self.socket.flush().await?)
    }

    fn send_ack(&mut self, kind: AckKind, packet_id: u16) {
        self.send(&Packet::Ack(Ack::new(kind, packet_id)));
    }

    fn next_packet_id(&mut self) -> u16 {
        self.last_packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
        self.last_packet_id
    }

    /// Waits for a packet that is not an event, and keeps the events that arrive before it.
    async fn next_answer(&mut self) -> Result<Packet, ClientError> {
        loop {
            match Event::try_from(self.receive().await?) {
                Ok(event) => self.events.push_back(event),
                Err(packet) => return Ok(*packet),
            }
        }
    }

    async fn receive(&mut self) -> Result<Packet, ClientError> {
        loop {
            match Packet::decode(&mut self.socket.input, self.version)? {
                Some(Packet::Disconnect(disconnect)) => {
                    return Err(ClientError::Disconnected(disconnect.code));
                }
                Some(packet) => return Ok(packet),
                None => self.socket.read().await?,
            }
        }
    }
}
