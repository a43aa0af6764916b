//! The state machine of one connection.
//!
//! This file has the methods that the node calls. `frames` passes each frame to the handshake or to its session.

mod frames;
mod handshake;
#[cfg(test)]
pub(crate) mod tests;

use crate::codec::{Close, Frame, Performative};
use crate::fault::Fault;
use crate::session::Session;
use handshake::Step;
use quorate_amqp::protocol::{CHANNEL_BYTES_MAX, Context, DEFERRED_BYTES_MAX, State, Unanswered};
use quorate_amqp::{Closing, Deliveries, Exception, Outcomes, Protocol, Reply, ReplyCode, Settings};
use quorate_types::{ConsumerId, QueueName};
use quorate_wire::{ChannelUse, v1};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A connection stops reading when the messages that it holds during a shortage have this many bytes. That leaves room for the
/// largest message, and for what a client has sent before it learns of the shortage.
const HELD_BYTES_MAX: usize = 32 << 20;

/// The server's side of an AMQP 1.0 connection. The node drives it through [`Protocol`].
pub struct Connection {
    context: Context,
    step: Step,
    /// The client's `idle-time-out`, in milliseconds. 0 if it needs no heartbeats.
    idle_timeout_ms: u32,
    channel_max: u16,
    /// By their channel, which has the same number in both directions. Boxed, because a map reserves room for eleven values.
    sessions: BTreeMap<u16, Box<Session>>,
}

impl Connection {
    /// Creates a connection that waits for the client's protocol header.
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            context: Context::new(settings),
            step: Step::SaslHeader,
            idle_timeout_ms: 0,
            channel_max: 0,
            sessions: BTreeMap::new(),
        }
    }

    fn send<'a>(&mut self, performative: impl Into<Performative<'a>>) {
        Frame::encode(0, performative.into(), 0, self.context.output.inline());
    }

    /// Lets `event` change a session, and then lets the session continue with the input that it has kept. Does nothing if
    /// there is no such session.
    fn with_session(
        &mut self,
        channel: u16,
        event: impl FnOnce(&mut Session, &mut Context) -> Result<(), Fault>,
    ) {
        let Some(session) = self.sessions.get_mut(&channel) else { return };

        let result = event(session, &mut self.context);
        let result = session.proceed(result, &mut self.context);

        if result.is_err() || session.is_closed() {
            self.sessions.remove(&channel);
        }
        if let Err(exception) = result {
            self.fail(exception);
        }
    }

    /// Calls [`Self::with_session`] for each session that `is_wanted` selects.
    fn with_sessions(
        &mut self,
        is_wanted: impl Fn(&Session) -> bool,
        event: impl Fn(&mut Session, &mut Context) -> Result<(), Fault>,
    ) {
        let wanted = self.sessions.iter().filter(|(_, session)| is_wanted(session));

        for channel in Vec::from_iter(wanted.map(|(channel, _)| *channel)) {
            self.with_session(channel, &event);
        }
    }

    fn sum(&self, bytes_of: fn(&Session) -> usize) -> usize {
        self.sessions.values().map(|session| bytes_of(session)).sum()
    }

    fn check_memory(&mut self) {
        if self.sum(Session::incomplete_bytes) > CHANNEL_BYTES_MAX {
            self.abort(ReplyCode::ResourceError.because(format_args!(
                "the incomplete messages of the connection exceed {CHANNEL_BYTES_MAX} bytes"
            )));
        }
    }
}

impl Protocol for Connection {
    fn send_heartbeat(&mut self) {
        self.context.output.inline().extend_from_slice(Frame::HEARTBEAT);
    }

    fn check_ack_timeouts(&mut self, timeout_of_queue: &dyn Fn(&QueueName) -> Option<Duration>) {
        if self.context.take_due_ack_check() {
            self.with_sessions(
                |_| true,
                |session, context| session.check_ack_timeouts(timeout_of_queue, context),
            );
        }
    }

    fn wants_input(&self) -> bool {
        match self.context.state {
            State::Handshake => !self.step.waits_for_node(),
            State::Open => {
                self.context.has_room_for_operations()
                    && self.sum(Session::deferred_bytes) < DEFERRED_BYTES_MAX
                    && self.sum(Session::held_bytes) < HELD_BYTES_MAX
            }
            State::Closing => true,
            State::Finishing(_) | State::Releasing | State::Closed => false,
        }
    }

    fn receive_frames<'a>(&mut self, input: &'a [u8]) -> &'a [u8] {
        let rest = self.split_frames(input);

        self.check_memory();
        rest
    }

    fn buffered_bytes(&self) -> usize {
        self.context.unparsed_bytes() + self.sum(Session::memory_bytes)
    }

    fn finish_operation(&mut self, operation: &Unanswered, reply: Outcomes) {
        if let Unanswered::Publish(batch) = operation {
            for (index, publish) in batch.publishes.iter().enumerate() {
                let outcome = reply.as_ref().and_then(|outcomes| outcomes[index].as_ref());

                self.with_session(publish.channel, |session, context| {
                    session.published(publish, outcome, context)
                });
            }
        }

        self.with_sessions(Session::awaits_operations, |_, _| Ok(()));
    }

    fn replied(&mut self, channel: u16, result: Result<Reply, Exception>) {
        self.with_session(channel, |session, context| session.finish_call(result, context));
        self.check_memory();
        self.continue_closing();
    }

    fn room(&self, channel: u16, _: ConsumerId) -> Option<u64> {
        self.sessions.get(&channel).map(|session| session.room())
    }

    fn link_credit(&self, channel: u16, consumer: ConsumerId) -> Option<u64> {
        self.sessions.get(&channel)?.link_credit(consumer)
    }

    fn unsettled(&self, channel: u16, consumer: ConsumerId) -> u64 {
        self.sessions.get(&channel).map_or(0, |session| session.unsettled(consumer))
    }

    fn deliver(&mut self, channel: u16, consumer: ConsumerId, deliveries: &Deliveries) -> bool {
        let mut is_sent = false;

        if self.context.is_open() {
            self.with_session(channel, |session, context| {
                is_sent = session.deliver(consumer, deliveries, context)?;
                Ok(())
            });
        }

        is_sent
    }

    fn withdraw_credit(&mut self, channel: u16, consumer: ConsumerId, drain: u64) -> Option<u32> {
        self.sessions.get_mut(&channel)?.withdraw_credit(consumer, drain, &mut self.context)
    }

    fn drained(&mut self, channel: u16, consumer: ConsumerId, drain: u64, available: u64) {
        if let Some(session) = self.sessions.get_mut(&channel) {
            session.drained(consumer, drain, available, &mut self.context);
        }
    }

    fn queue_deleted(&mut self, channel: u16, consumer: ConsumerId) {
        self.with_session(channel, |session, context| session.queue_deleted(consumer, context));
    }

    fn close_channel(&mut self, channel: u16, exception: Exception) {
        self.with_session(channel, |_, _| Err(exception.into()));
    }

    fn continue_channels(&mut self) {
        self.with_sessions(
            |_| true,
            |session, context| {
                session.renew_all_credit(context);
                Ok(())
            },
        );
    }

    fn describe_channel(&self, number: u16) -> Option<v1::AmqpChannel> {
        self.sessions.get(&number)?.describe()
    }

    fn channel_use(&self, number: u16) -> Option<ChannelUse> {
        self.sessions.get(&number)?.usage()
    }
}

impl Closing for Connection {
    fn context(&self) -> &Context {
        &self.context
    }

    fn context_mut(&mut self) -> &mut Context {
        &mut self.context
    }

    fn send_close(&mut self, exception: Option<&Exception>) {
        if !self.end_handshake() {
            return;
        }

        let fault = exception.cloned().map(Fault::of_connection);
        self.send(Close { error: fault.as_ref().map(Fault::error) });
    }

    /// Only held messages that are settled count. The others get no outcome, so their publisher knows that it must send them again.
    fn is_busy(&self, keeps_held_publishes: bool) -> bool {
        let mut sessions = self.sessions.values();

        sessions
            .any(|session| session.is_busy() || (keeps_held_publishes && session.holds_settled_messages()))
    }

    fn drop_channels(&mut self) {
        self.sessions.clear();
    }
}
