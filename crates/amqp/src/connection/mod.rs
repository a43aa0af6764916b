//! The state machine of one connection.
//!
//! This file has the methods that the node calls. `frames` passes each frame to the handshake or to its channel,
//! `answers` handles the answers of the virtual host, and `closing` ends the connection.

mod answers;
mod batch;
mod channel;
mod closing;
mod context;
mod frames;
#[cfg(test)]
mod fuzz;
mod handshake;
mod operations;
mod settings;
mod targets;
#[cfg(test)]
mod tests;
mod timers;

pub use answers::Outcomes;
pub use context::{Block, Failure};
pub use settings::Settings;

use crate::codec::Frame;
use crate::exception::{Exception, ReplyCode};
use crate::request::{Deliveries, Reply, Request};
use channel::Channel;
use closing::Ending;
use context::Context;
use handshake::{HANDSHAKE_TIMEOUT, Step};
use quorate_types::{ConsumerId, Parts, QueueName, Reason};
use quorate_wire::{ActivityCounts, ChannelTraffic, ChannelUse};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use timers::{Due, Timers};

/// A connection stops reading when the frames of its waiting channels have this many bytes.
const DEFERRED_BYTES_MAX: usize = 1 << 20;

/// The most memory of all incomplete messages and open transactions of a connection. Reading more would not free it, so
/// the connection is closed instead.
const CHANNEL_BYTES_MAX: usize = 64 << 20;

/// The server's side of an AMQP connection.
///
/// The caller owns the socket and the clock, and repeats these steps until [`Self::is_closed`]:
///
/// 1. Call [`Self::tick`] with the current time.
/// 2. Pass in what has happened: bytes from the client, an answer to a request, or messages for a consumer.
/// 3. Start each [`Self::next_request`], and write [`Self::take_output`] to the socket.
/// 4. Wait for the next event, at most until [`Self::next_deadline`]. Read only while [`Self::wants_input`].
pub struct Connection {
    state: State,
    is_forced: bool,
    context: Context,
    timers: Timers,
    channel_max: u16,
    /// Boxed, because a map reserves room for eleven values.
    channels: BTreeMap<u16, Box<Channel>>,
    /// The start of an incomplete frame, or input that arrived while the handshake waited for the node.
    unparsed: Vec<u8>,
    /// The sums of [`Channel::deferred_bytes`] and [`Channel::memory_bytes`].
    deferred_bytes: usize,
    channel_bytes: usize,
}

#[derive(Debug)]
enum State {
    Handshake(Step),
    Open,
    /// No more input is accepted. The frames that have arrived are processed, and their answers are awaited.
    Finishing(Ending),
    /// The client has sent `connection.close`. It gets its answer when the node has released the consumers and queues.
    Releasing,
    /// The server has sent `connection.close` or `connection.close-ok`, and waits for the client to answer or to close the
    /// socket. Other input is discarded. If the server closed first, clients would report an error or miss the real one.
    Closing,
    Closed,
}

impl Connection {
    /// Creates a connection that waits for the client's protocol header.
    pub fn new(settings: Arc<Settings>) -> Self {
        let mut timers = Timers::default();
        timers.set_limit(Some(HANDSHAKE_TIMEOUT));

        Self {
            is_forced: false,
            state: State::Handshake(Step::ProtocolHeader),
            context: Context::new(settings),
            timers,
            channel_max: 0,
            channels: BTreeMap::new(),
            unparsed: Vec::new(),
            deferred_bytes: 0,
            channel_bytes: 0,
        }
    }

    /// Sets the time since the start of the connection, and handles the heartbeats and timeouts that are due.
    pub fn tick(&mut self, now: Duration) {
        self.timers.now = now;
        self.context.targets.expire(now);
        self.context.now = now;
        self.context.report_block_again_if_due();

        if !self.wants_input() {
            self.excuse_silence();
        }

        match self.timers.due() {
            None => {}
            Some(Due::Limit) => self.time_out(),
            Some(Due::ClientSilent) => {
                let seconds = self.timers.heartbeat.unwrap_or_default().as_secs();
                self.abort(
                    ReplyCode::ConnectionForced
                        .because(format_args!("missed heartbeats from client, timeout: {seconds}s")),
                );
                self.close_socket();
            }
            Some(Due::Heartbeat) => {
                Frame::HEARTBEAT.encode(self.context.output.inline());
                self.timers.record_sent();
            }
        }
    }

    /// Closes the channels that have left a message unacked for too long. Call it after each [`Self::tick`].
    pub fn check_ack_timeouts(&mut self, timeout_of_queue: impl Fn(&QueueName) -> Option<Duration>) {
        let now = self.context.now;

        if self.context.ack_check_at.take_if(|at| *at <= now).is_some() && self.is_open() {
            for number in Vec::from_iter(self.channels.keys().copied()) {
                self.with_channel(number, |channel, context| {
                    channel.check_ack_timeouts(&timeout_of_queue, context)
                });
            }
        }
    }

    /// When [`Self::tick`] must be called at the latest, counted from the start of the connection.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.timers.next_deadline().into_iter().chain(self.context.ack_check_at).min()
    }

    /// Counts the client as alive. Call this while the node itself delays reading, because the client's heartbeats then
    /// wait in the socket.
    pub fn excuse_silence(&mut self) {
        self.timers.record_received();
    }

    /// Whether the caller should read from the socket.
    pub fn wants_input(&self) -> bool {
        match self.state {
            State::Handshake(step) => !step.waits_for_node(),
            State::Open => {
                self.deferred_bytes < DEFERRED_BYTES_MAX
                    && self.context.operations.unanswered_bytes() < self.context.settings.unanswered_bytes_max
            }
            State::Closing => true,
            State::Finishing(_) | State::Releasing | State::Closed => false,
        }
    }

    /// Whether the connection is past its handshake and has not begun to close.
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open)
    }

    /// Whether the caller should write the remaining output and then close the socket. It must then detach the consumers
    /// and delete the exclusive queues, unless it has already done so for [`Request::Release`].
    pub fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed)
    }

    /// The memory of input that is not yet submitted, in bytes.
    pub fn buffered_bytes(&self) -> usize {
        let open_channels = self.channels.len() * size_of::<Channel>();

        self.unparsed.capacity() + self.deferred_bytes + self.channel_bytes + open_channels
    }

    /// Removes the next request for the node.
    pub fn next_request(&mut self) -> Option<Request> {
        self.context.operations.next_request()
    }

    /// Removes the errors that have closed channels or the connection. The refusals that were passed to [`Self::answered`] are left out.
    pub fn take_errors(&mut self) -> Vec<Failure> {
        std::mem::take(&mut self.context.errors)
    }

    /// The client properties that are strings, up to 1 KiB in total.
    pub fn client_properties(&self) -> &BTreeMap<String, String> {
        &self.context.client.texts
    }

    /// The client property `connection_name`.
    pub fn name(&self) -> Option<&str> {
        self.context.client.connection_name.as_deref()
    }

    /// Removes the number of a channel whose settings or consumers may have changed since [`Self::describe_channel`].
    pub fn next_changed_channel(&mut self) -> Option<u16> {
        self.context.changed_channels.pop_first()
    }

    /// Removes the number of a channel that has carried messages, with its traffic since it was last returned.
    pub fn next_traffic(&mut self) -> Option<(u16, ChannelTraffic)> {
        self.context.traffic.pop_first()
    }

    /// The settings and consumers of a channel. `None` unless it is open.
    pub fn describe_channel(&self, number: u16) -> Option<quorate_wire::v1::AmqpChannel> {
        self.channels.get(&number)?.describe()
    }

    /// The use of a channel. `None` unless it is open.
    pub fn channel_use(&self, number: u16) -> Option<ChannelUse> {
        self.channels.get(&number)?.usage()
    }

    /// Removes the counts of what the client has done. `None` if it has done nothing since the last call.
    pub fn take_activity(&mut self) -> Option<ActivityCounts> {
        let activity = &mut self.context.activity;

        (*activity != ActivityCounts::default()).then(|| std::mem::take(activity))
    }

    /// Removes the bytes for the client.
    pub fn take_output(&mut self) -> Parts {
        if !self.context.output.is_empty() {
            self.timers.record_sent();
        }
        self.context.take_output()
    }

    /// Answers a [`Request::Call`].
    pub fn replied(&mut self, channel: u16, result: Result<Reply, Exception>) {
        self.context.changed_channels.insert(channel);
        self.with_channel(channel, |channel, context| channel.finish_call(result, context));
        self.continue_closing();
    }

    /// How many messages may be passed to [`Self::deliver`] for a consumer now. `None` if only its credit limits it.
    pub fn room(&self, channel: u16, consumer: ConsumerId) -> Option<u64> {
        self.channels.get(&channel)?.room(consumer)
    }

    /// The number of messages that were sent to a consumer, and that it has not settled.
    pub fn unsettled(&self, channel: u16, consumer: ConsumerId) -> u64 {
        self.channels.get(&channel).map_or(0, |channel| channel.unsettled(consumer))
    }

    /// Sends messages to a consumer of a channel. Returns `false` if they were not sent, because the consumer, the channel
    /// or the connection is closing. No later messages of that consumer are accepted either.
    pub fn deliver(&mut self, channel: u16, consumer: ConsumerId, deliveries: &Deliveries) -> bool {
        let mut is_sent = false;

        if self.is_open() {
            self.with_channel(channel, |channel, context| {
                is_sent = channel.deliver(consumer, deliveries, context)?;
                Ok(())
            });
        }
        is_sent
    }

    /// Reports that the virtual host has detached a consumer, because its queue was deleted.
    pub fn queue_deleted(&mut self, channel: u16, consumer: ConsumerId) {
        self.context.changed_channels.insert(channel);
        self.with_channel(channel, |channel, context| {
            channel.queue_deleted(consumer, context);
            Ok(())
        });
    }

    /// Closes a channel for a reason of the node's, such as a revoked permission.
    pub fn close_channel(&mut self, channel: u16, exception: Exception) {
        self.with_channel(channel, |_, _| Err(exception));
    }

    /// Makes the next publish to each exchange look it up again. Call it when permissions, exchanges or bindings have changed.
    pub fn forget_publish_targets(&mut self) {
        self.context.targets.clear();
    }

    /// Whether publishes are held.
    pub fn is_blocked(&self) -> bool {
        self.context.is_blocked()
    }

    /// The current shortage, if the client has published during it and waits for its end.
    pub fn held_publish_reason(&self) -> Option<Reason> {
        self.context.held_publish_reason()
    }

    /// Holds publishes, or continues with them after `None`. A channel that
    /// publishes nothing keeps working, so that consumers can remove the shortage.
    pub fn set_blocked(&mut self, block: Option<Block>) {
        if block == self.context.block || !matches!(self.state, State::Open | State::Finishing(_)) {
            return;
        }

        self.context.set_blocked(block);
        for number in Vec::from_iter(self.channels.keys().copied()) {
            self.with_channel(number, |_, _| Ok(()));
        }
        self.continue_closing();
    }

    /// Lets `event` change a channel, and then lets the channel continue with the frames that it has deferred. Does nothing
    /// if the channel is not open.
    fn with_channel(
        &mut self,
        number: u16,
        event: impl FnOnce(&mut Channel, &mut Context) -> Result<(), Exception>,
    ) {
        let Some(channel) = self.channels.get_mut(&number) else { return };
        self.deferred_bytes -= channel.deferred_bytes();
        self.channel_bytes -= channel.memory_bytes();

        let result = event(channel, &mut self.context);
        let result = channel.proceed(result, &mut self.context);

        if result.is_ok() && !channel.is_closed() {
            self.deferred_bytes += channel.deferred_bytes();
            self.channel_bytes += channel.memory_bytes();
        } else {
            self.channels.remove(&number);
        }

        if let Err(exception) = result {
            self.fail(exception);
        } else if self.channel_bytes > CHANNEL_BYTES_MAX {
            self.abort(ReplyCode::ResourceError.because(format_args!(
                "the incomplete messages and transactions of the connection exceed {CHANNEL_BYTES_MAX} bytes"
            )));
        }
    }
}
