//! The trait through which the node drives a connection.

use super::closing::{Closing, State, time_out};
use super::context::Block;
use super::handshake::Handshake;
use super::operations::Unanswered;
use super::timers::Due;
use crate::exception::{Exception, ReplyCode};
use crate::request::{Deliveries, Reply};
use quorate_machine::Appended;
use quorate_types::{ConsumerId, QueueName, Reason, Refusal};
use quorate_wire::{ChannelUse, v1};
use std::time::Duration;

/// A connection stops reading when the frames of its waiting channels have this many bytes.
pub const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// The most memory of all incomplete messages and open transactions of a connection. Reading more would not free it, so
/// the connection is closed instead.
pub const CHANNEL_BYTES_MAX: usize = 64 << 20;

/// The outcome of each publish of an operation, or the refusal of the whole operation.
pub type Outcomes = Result<Vec<Result<Appended, Refusal>>, Refusal>;

/// The server's side of a connection in one version of AMQP.
///
/// The caller owns the socket and the clock, and repeats these steps until the [context](Closing::context) is closed:
///
/// 1. Call [`Self::tick`] with the current time.
/// 2. Pass in what has happened: bytes from the client, an answer to a request, or messages for a consumer.
/// 3. Start each request of the context, and write its output to the socket.
/// 4. Wait for the next event, at most until the context's next deadline. Read only while [`Self::wants_input`].
pub trait Protocol: Handshake + Closing + Send {
    /// Sets the time since the start of the connection, and handles the heartbeats and timeouts that are due.
    fn tick(&mut self, now: Duration) {
        self.context_mut().set_time(now);
        if !self.wants_input() {
            self.context_mut().excuse_silence();
        }

        match self.context().timers.due() {
            None => {}
            Some(Due::Limit) => time_out(self),
            Some(Due::ClientSilent) => {
                let seconds = self.context().timers.heartbeat_interval().as_secs();
                self.abort(
                    ReplyCode::ConnectionForced
                        .because(format_args!("missed heartbeats from client, timeout: {seconds}s")),
                );
                self.close_socket();
            }
            Some(Due::Heartbeat) => {
                self.send_heartbeat();
                self.context_mut().timers.record_sent();
            }
        }
    }

    /// Sends a frame that only shows that the server is alive. [`Self::tick`] calls this.
    fn send_heartbeat(&mut self);

    /// Takes back the messages that have been unacked for too long. Call it after each [`Self::tick`].
    fn check_ack_timeouts(&mut self, timeout_of_queue: &dyn Fn(&QueueName) -> Option<Duration>);

    /// Whether the caller should read from the socket.
    fn wants_input(&self) -> bool;

    /// Processes bytes from the client. The input may end in the middle of a frame.
    fn receive(&mut self, input: &[u8]) {
        self.context_mut().timers.record_received();

        let mut unparsed = self.context_mut().take_unparsed();
        if unparsed.is_empty() {
            unparsed = self.receive_frames(input).to_vec();
        } else {
            unparsed.extend_from_slice(input);
            let rest = self.receive_frames(&unparsed);
            if rest.len() < unparsed.len() {
                unparsed = rest.to_vec();
            }
        }

        self.context_mut().unparsed = unparsed;
        self.context_mut().spare_buffer = Vec::new();
        self.continue_closing();
    }

    /// Processes the complete frames of the input, and returns the rest, which must be kept. [`Self::receive`] calls this.
    fn receive_frames<'a>(&mut self, input: &'a [u8]) -> &'a [u8];

    /// The memory of input that is not yet submitted, in bytes.
    fn buffered_bytes(&self) -> usize;

    /// Answers the oldest unanswered [`crate::Request::Submit`]. `reply` has the outcome of each of its publishes. A refusal must be
    /// final. If the outcome of the operation is unknown, call [`Closing::abort`] instead.
    fn answered(&mut self, reply: Outcomes) {
        // An aborted connection has forgotten its operations.
        let Some(operation) = self.context_mut().operations.pop_answered() else { return };

        match (&operation, reply) {
            // The client believes that the messages are settled, so they would stay leased as long as it is connected. If the
            // consumer is missing, its queue was deleted, and its messages with it.
            (_, Err(refusal))
                if operation.settles_silently() && refusal.reason != Reason::ConsumerNotFound =>
            {
                self.abort(ReplyCode::InternalError.because(refusal));
            }
            (_, reply) => self.finish_operation(&operation, reply),
        }

        self.continue_closing();
    }

    /// Sends the outcomes of an operation, and continues the channels that have waited for it. [`Self::answered`] calls this.
    fn finish_operation(&mut self, operation: &Unanswered, reply: Outcomes);

    /// Answers a [`crate::Request::Call`].
    fn replied(&mut self, channel: u16, result: Result<Reply, Exception>);

    /// How many messages may be passed to [`Self::deliver`] now, under a limit that the consumer shares with the others of its
    /// channel. `None` if no such limit applies.
    fn room(&self, channel: u16, consumer: ConsumerId) -> Option<u64>;

    /// How many messages may be passed to [`Self::deliver`] now, under the consumer's own limit. Only AMQP 1.0 has one. It makes a
    /// [`crate::Request::SetLinkCredit`] whenever the client changes that limit.
    fn link_credit(&self, _channel: u16, _consumer: ConsumerId) -> Option<u64> {
        None
    }

    /// Reports that a [`crate::Request::Drain`] finds no more messages. Returns the credit that the consumer needs from now on, or
    /// `None` if the client no longer waits for this drain. The link can still send the messages that it is granted until then.
    fn withdraw_credit(&mut self, _channel: u16, _consumer: ConsumerId, _drain: u64) -> Option<u32> {
        None
    }

    /// Answers a [`crate::Request::Drain`], after the virtual host has applied that credit. `available` messages are still ready.
    fn drained(&mut self, _channel: u16, _consumer: ConsumerId, _drain: u64, _available: u64) {}

    /// The number of messages that were sent to a consumer, and that it has not settled.
    fn unsettled(&self, channel: u16, consumer: ConsumerId) -> u64;

    /// Sends messages to a consumer of a channel. Returns `false` if they were not sent, because the consumer, the channel
    /// or the connection is closing. No later messages of that consumer are accepted either.
    fn deliver(&mut self, channel: u16, consumer: ConsumerId, deliveries: &Deliveries) -> bool;

    /// Reports that the virtual host has detached a consumer, because its queue was deleted.
    fn queue_deleted(&mut self, channel: u16, consumer: ConsumerId);

    /// Closes a channel for a reason of the node's, such as a revoked permission.
    fn close_channel(&mut self, channel: u16, exception: Exception);

    /// Holds publishes, or continues with them after `None`. Consumers keep working, so that they can remove the shortage.
    fn set_blocked(&mut self, block: Option<Block>) {
        let context = self.context_mut();
        if block == context.block || !matches!(context.state, State::Open | State::Finishing(_)) {
            return;
        }

        context.set_blocked(block);
        self.continue_channels();
        self.continue_closing();
    }

    /// Lets every channel try the input that it has held. [`Self::set_blocked`] calls this.
    fn continue_channels(&mut self);

    /// The settings and consumers of a channel. `None` unless it is open.
    fn describe_channel(&self, number: u16) -> Option<v1::AmqpChannel>;

    /// The use of a channel. `None` unless it is open.
    fn channel_use(&self, number: u16) -> Option<ChannelUse>;
}
