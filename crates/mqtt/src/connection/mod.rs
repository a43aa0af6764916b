//! The state machine of one connection.
//!
//! `handshake` handles `CONNECT`, `input` turns the later packets into requests, `answers` turns their results into packets, and
//! `closing` ends the connection.

mod answers;
mod closing;
#[cfg(test)]
mod fuzz;
mod handshake;
mod input;
mod output;
mod requests;
mod settings;
mod system_topics;
#[cfg(test)]
mod tests;

pub use output::PacketLimit;
pub use settings::Settings;

use crate::Request;
use crate::codec::ReasonCode;
use crate::codec::Variant;
use answers::Unanswered;
use bytes::BytesMut;
use closing::{Ending, Farewell};
use handshake::{CONNECT_TIMEOUT, Handshake};
use output::Output;
use quorate_types::mqtt::{Delivery, TopicPath};
use quorate_types::{Parts, Refusal};
use requests::Requests;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// A connection stops reading while this many packets wait for their answers. It is twice the size of the largest operation.
const UNANSWERED_MAX: usize = 20_000;

/// The server's side of an MQTT connection.
///
/// The caller owns the socket and the clock, and repeats these steps until [`Self::is_closed`]:
///
/// 1. Read from the socket if the connection [wants input](Self::wants_input), and call [`Self::check_silence`].
/// 2. Pass in the answers to requests, and the messages for the client.
/// 3. Start each [`Self::next_request`], and write [`Self::take_output`] to the socket.
/// 4. Wait for the next event, at most until [`Self::next_deadline`].
pub struct Connection {
    settings: Arc<Settings>,
    state: State,
    /// The start of an incomplete packet, or the packets that followed `CONNECT` before it was answered.
    input: BytesMut,
    output: Output,
    requests: Requests,
    /// In the order of the client's packets.
    unanswered: VecDeque<Unanswered>,
    topic_aliases: BTreeMap<u16, TopicPath>,
    /// Whether `CONNECT` has asked for a session that outlives the connection.
    has_lasting_session: bool,
    variant: Variant,
    /// The uptime of the node that a subscription to `$SYS` reports.
    uptime: Duration,
    failures: Vec<Failure>,

    /// Whether bytes have arrived since the last [`Self::check_silence`].
    has_received: bool,
    /// Counted from the start of the connection.
    last_received: Duration,
    /// One and a half keep-alive intervals. `None` if the client has turned the keep-alive off.
    silence_max: Option<Duration>,
}

#[derive(Debug)]
enum State {
    AwaitingConnect,
    /// The node performs [`Request::Login`] and [`Request::Connect`].
    Connecting(Box<Handshake>),
    Open,
    /// No more input is accepted. The requests for the packets that have arrived are still performed.
    Finishing(Ending),
    /// The node performs [`Request::Disconnect`].
    Disconnecting(Option<Farewell>),
    Closed,
}

/// An error of a client, which the node counts or logs.
#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// A message was refused.
    RefusedPublish(Refusal),
    /// The connection or a filter was refused.
    RefusedRequest(Refusal),
    /// The server closes the connection.
    Disconnected(Refusal),
}

impl Connection {
    /// Creates a connection that waits for `CONNECT`.
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            state: State::AwaitingConnect,
            input: BytesMut::new(),
            output: Output::default(),
            requests: Requests::default(),
            unanswered: VecDeque::new(),
            topic_aliases: BTreeMap::new(),
            has_lasting_session: false,
            variant: Variant::default(),
            uptime: Duration::ZERO,
            failures: Vec::new(),
            has_received: false,
            last_received: Duration::ZERO,
            silence_max: None,
        }
    }

    /// Closes the connection if the client is silent for too long. `now` is the time since the start of the connection.
    ///
    /// Call it after each attempt to read from the socket, and at no other time. While the node delays reading, the client's
    /// pings wait in the socket.
    pub fn check_silence(&mut self, now: Duration) {
        if std::mem::take(&mut self.has_received) {
            self.last_received = now;
        }

        if self.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.fail(ReasonCode::KEEP_ALIVE_TIMEOUT, "the client has sent no packet in time");
        }
    }

    /// When [`Self::check_silence`] closes the connection, unless bytes arrive.
    pub fn next_deadline(&self) -> Option<Duration> {
        match self.state {
            State::AwaitingConnect => Some(CONNECT_TIMEOUT),
            State::Open => self.silence_max.map(|silence| self.last_received + silence),
            _ => None,
        }
    }

    /// Whether the caller should read from the socket.
    pub fn wants_input(&self) -> bool {
        match self.state {
            State::AwaitingConnect => true,
            State::Open => {
                self.unanswered.len() < UNANSWERED_MAX
                    && self.requests.unanswered_bytes() < self.settings.unanswered_bytes_max
            }
            _ => false,
        }
    }

    /// Whether the session has started, and the connection has not begun to close. Only then does it accept messages.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether the caller should write the remaining output and then close the socket. Unless it has performed
    /// [`Request::Disconnect`], it must drop the session, which publishes the will.
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// The memory of input that is not yet passed to the node, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        self.input.capacity()
            + self.requests.waiting_bytes()
            + self.unanswered.len() * size_of::<Unanswered>()
    }

    /// Removes the next request for the node. A [`Request::Publish`] has at most `messages_max` messages, but at least one.
    pub fn next_request(&mut self, messages_max: usize) -> Option<Request> {
        self.requests.start_next(messages_max).or_else(|| self.start_disconnect())
    }

    /// Whether messages wait to be passed to the node.
    pub fn has_waiting_publishes(&self) -> bool {
        self.requests.has_waiting_publishes()
    }

    /// Holds publishes and the requests behind them, or continues with them. The acks of deliveries are still passed on, because
    /// they free space.
    pub fn set_blocked(&mut self, is_blocked: bool) {
        self.requests.is_blocked = is_blocked;
    }

    /// Whether publishes are held.
    pub fn is_blocked(&self) -> bool {
        self.requests.is_blocked
    }

    /// Decides which messages the client can receive.
    pub fn packet_limit(&self) -> PacketLimit {
        self.output.limit
    }

    /// Sends messages. They are dropped unless the connection [is open](Self::is_open).
    pub fn deliver(&mut self, deliveries: &[Delivery]) {
        if self.is_open() {
            deliveries.iter().for_each(|delivery| self.output.send_message(delivery));
        }
    }

    /// Removes the bytes for the client.
    pub fn take_output(&mut self) -> Parts {
        self.output.take()
    }

    /// Removes the errors of the client. The refusals of single messages and filters in the node's answers are left out.
    pub fn take_failures(&mut self) -> Vec<Failure> {
        std::mem::take(&mut self.failures)
    }
}
