//! The state machine of one connection.
//!
//! This file has the methods that the node calls. `frames` passes each frame to the handshake or to its channel, and
//! `answers` handles the answers of the virtual host.

mod answers;
mod channel;
mod frames;
#[cfg(test)]
mod fuzz;
mod handshake;
#[cfg(test)]
mod tests;

use crate::codec::Frame;
use crate::codec::method::{ConnectionClose, ConnectionCloseOk};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::{
    CHANNEL_BYTES_MAX, Closing, Context, DEFERRED_BYTES_MAX, Outcomes, Protocol, Settings, State, Unanswered,
};
use crate::request::{Deliveries, Reply};
use channel::Channel;
use handshake::Step;
use quorate_types::{ConsumerId, QueueName};
use quorate_wire::ChannelUse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The server's side of an AMQP 0-9-1 connection. The node drives it through [`Protocol`].
pub struct Connection {
    context: Context,
    /// Has a meaning only during the handshake.
    step: Step,
    channel_max: u16,
    /// Boxed, because a map reserves room for eleven values.
    channels: BTreeMap<u16, Box<Channel>>,
    /// The sums of [`Channel::deferred_bytes`] and [`Channel::memory_bytes`].
    deferred_bytes: usize,
    channel_bytes: usize,
}

impl Connection {
    /// Creates a connection that waits for the client's protocol header.
    pub fn new(settings: Arc<Settings>) -> Self {
        Self {
            context: Context::new(settings),
            step: Step::ProtocolHeader,
            channel_max: 0,
            channels: BTreeMap::new(),
            deferred_bytes: 0,
            channel_bytes: 0,
        }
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

impl Protocol for Connection {
    fn send_heartbeat(&mut self) {
        Frame::HEARTBEAT.encode(self.context.output.inline());
    }

    fn check_ack_timeouts(&mut self, timeout_of_queue: &dyn Fn(&QueueName) -> Option<Duration>) {
        if self.context.take_due_ack_check() {
            for number in Vec::from_iter(self.channels.keys().copied()) {
                self.with_channel(number, |channel, context| {
                    channel.check_ack_timeouts(timeout_of_queue, context)
                });
            }
        }
    }

    fn wants_input(&self) -> bool {
        match self.context.state {
            State::Handshake => !self.step.waits_for_node(),
            State::Open => self.deferred_bytes < DEFERRED_BYTES_MAX && self.context.has_room_for_operations(),
            State::Closing => true,
            State::Finishing(_) | State::Releasing | State::Closed => false,
        }
    }

    fn receive_frames<'a>(&mut self, input: &'a [u8]) -> &'a [u8] {
        self.split_frames(input)
    }

    fn buffered_bytes(&self) -> usize {
        let open_channels = self.channels.len() * size_of::<Channel>();

        self.context.unparsed_bytes() + self.deferred_bytes + self.channel_bytes + open_channels
    }

    fn finish_operation(&mut self, operation: &Unanswered, reply: Outcomes) {
        self.report_answer(operation, reply);

        let mut previous = None;
        for number in operation.awaited_by().filter(|number| previous.replace(*number) != Some(*number)) {
            self.with_channel(number, |channel, context| {
                channel.send_confirms(context);
                Ok(())
            });
        }
    }

    fn replied(&mut self, channel: u16, result: Result<Reply, Exception>) {
        self.context.changed_channels.insert(channel);
        self.with_channel(channel, |channel, context| channel.finish_call(result, context));
        self.continue_closing();
    }

    fn room(&self, channel: u16, consumer: ConsumerId) -> Option<u64> {
        self.channels.get(&channel)?.room(consumer)
    }

    fn unsettled(&self, channel: u16, consumer: ConsumerId) -> u64 {
        self.channels.get(&channel).map_or(0, |channel| channel.unsettled(consumer))
    }

    fn deliver(&mut self, channel: u16, consumer: ConsumerId, deliveries: &Deliveries) -> bool {
        let mut is_sent = false;

        if self.context.is_open() {
            self.with_channel(channel, |channel, context| {
                is_sent = channel.deliver(consumer, deliveries, context)?;
                Ok(())
            });
        }

        is_sent
    }

    fn queue_deleted(&mut self, channel: u16, consumer: ConsumerId) {
        self.context.changed_channels.insert(channel);
        self.with_channel(channel, |channel, context| {
            channel.queue_deleted(consumer, context);
            Ok(())
        });
    }

    fn close_channel(&mut self, channel: u16, exception: Exception) {
        self.with_channel(channel, |_, _| Err(exception));
    }

    fn continue_channels(&mut self) {
        for number in Vec::from_iter(self.channels.keys().copied()) {
            self.with_channel(number, |_, _| Ok(()));
        }
    }

    fn describe_channel(&self, number: u16) -> Option<quorate_wire::v1::AmqpChannel> {
        self.channels.get(&number)?.describe()
    }

    fn channel_use(&self, number: u16) -> Option<ChannelUse> {
        self.channels.get(&number)?.usage()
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
        let Some(exception) = exception else { return self.context.send(0, ConnectionCloseOk {}) };

        let close = ConnectionClose {
            reply_code: exception.code as u16,
            reply_text: exception.text.as_bytes(),
            class_id: exception.method.class,
            method_id: exception.method.method,
        };
        self.context.send(0, close);
    }

    fn is_busy(&self, keeps_held_publishes: bool) -> bool {
        let mut channels = self.channels.values();

        channels.any(|channel| channel.has_call() || (keeps_held_publishes && channel.deferred_bytes() > 0))
    }

    fn drop_channels(&mut self) {
        self.channels.clear();
        self.deferred_bytes = 0;
        self.channel_bytes = 0;
    }
}
