//! One channel of a connection.
//!
//! The frames of a channel are processed in order. A frame that cannot be processed yet is *deferred*, together with all
//! later frames of the channel, while other channels continue. A channel waits for these reasons:
//!
//! - It has made a [`Call`]. Later methods must not run if the call fails.
//! - A synchronous method follows unanswered publishes, whose effects and errors must come first.
//! - A publish, or a commit that publishes, has arrived while the connection is blocked.

mod ack_timeouts;
mod calls;
mod consumers;
mod consuming;
mod declarations;
mod description;
mod direct_replies;
mod link;
mod methods;
mod prefetch;
mod publishing;
mod settling;
mod transaction;

use super::frames::decode_method;
use crate::codec::method::{ChannelClose, ChannelCloseOk, ChannelOpenOk};
use crate::codec::{Frame, FrameKind, Method};
use crate::exception::{Exception, ReplyCode};
use crate::protocol::{Context, Unacked};
use crate::request::Call;
use bytes::{Buf, BytesMut};
use calls::{Continuation, PendingCall};
use consumers::Consumers;
use link::LinkMode;
use prefetch::Prefetch;
use publishing::{Confirms, Content};
use quorate_types::QueueName;
use transaction::Transaction;

/// The state of one channel number.
#[derive(Debug)]
pub(super) struct Channel {
    number: u16,
    phase: Phase,
    /// Complete, encoded frames that wait to be processed.
    deferred: BytesMut,
    call: Option<PendingCall>,
    open: OpenState,
}

#[derive(Debug)]
enum Phase {
    /// The client has not opened the channel, or has closed it.
    Closed,
    Open,
    /// `channel.close` is sent when the earlier operations are answered and the consumers are detached.
    Failed(Exception),
    /// The server has sent `channel.close`, and discards frames until the client answers.
    AwaitingCloseOk,
}

/// The state that begins with `channel.open`.
#[derive(Debug, Default)]
struct OpenState {
    /// The message whose frames are arriving.
    content: Option<Content>,
    has_published: bool,
    /// Set by `confirm.select`.
    confirms: Option<Confirms>,
    /// Set by `tx.select`.
    transaction: Option<Transaction>,
    /// Set by `link.select`.
    link: Option<LinkMode>,
    consumers: Consumers,
    unacked: Unacked,
    /// The limit for each later consumer.
    consumer_prefetch: Prefetch,
    /// The limit for all consumers together.
    channel_prefetch: Prefetch,
    /// The queue that an empty queue name stands for.
    last_declared_queue: Option<QueueName>,
}

/// Whether a frame was processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Done,
    /// The frame must be tried again later.
    Deferred,
}

impl Channel {
    /// Creates a channel that expects `channel.open`.
    pub(super) fn new(number: u16) -> Self {
        Self {
            number,
            phase: Phase::Closed,
            deferred: BytesMut::new(),
            call: None,
            open: OpenState::default(),
        }
    }

    /// Whether the connection can forget the channel.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed) && self.deferred.is_empty()
    }

    pub(super) fn has_call(&self) -> bool {
        self.call.is_some()
    }

    pub(super) fn deferred_bytes(&self) -> usize {
        self.deferred.len()
    }

    /// The memory of the incomplete message and of the open transaction, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let OpenState { content, transaction, link, .. } = &self.open;
        content.as_ref().map_or(0, Content::memory_bytes)
            + link.as_ref().map_or(0, |link| link.skeleton.len())
            + transaction.as_ref().map_or(0, Transaction::memory_bytes)
    }

    /// Processes or defers a frame. The channel must have no deferred frames.
    pub(super) fn receive(&mut self, frame: Frame<'_>, context: &mut Context) -> Result<(), Exception> {
        debug_assert!(self.deferred.is_empty(), "frames are processed in order");

        if self.process(frame, context)? == Progress::Deferred {
            self.defer(frame);
        }
        Ok(())
    }

    pub(super) fn defer(&mut self, frame: Frame<'_>) {
        frame.encode(&mut self.deferred);
    }

    /// Handles the result of an event, and then processes deferred frames until the channel must wait again.
    ///
    /// # Errors
    /// An exception that closes the connection. The channel handles the others itself.
    pub(super) fn proceed(
        &mut self,
        result: Result<(), Exception>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        result.or_else(|exception| self.report_and_fail(exception, context))?;
        self.close_if_failed(context);

        if self.deferred.is_empty() {
            return Ok(());
        }

        let mut deferred = std::mem::take(&mut self.deferred);
        while let Ok(Some(frame)) = Frame::decode(&deferred, usize::MAX) {
            match self.process(frame, context) {
                Ok(Progress::Deferred) => break,
                Ok(Progress::Done) => {}
                Err(exception) => self.report_and_fail(exception, context)?,
            }
            deferred.advance(frame.encoded_len());
            self.close_if_failed(context);
        }

        if !deferred.is_empty() {
            self.deferred = deferred;
        }
        Ok(())
    }

    /// An exception that closes the connection is reported when `connection.close` is sent.
    fn report_and_fail(&mut self, exception: Exception, context: &mut Context) -> Result<(), Exception> {
        if matches!(self.phase, Phase::Open) && !exception.code.closes_connection() {
            context.report(&exception);
        }
        self.fail(exception)
    }

    /// Begins to close the channel. Returns the exception instead if it closes the connection.
    pub(super) fn fail(&mut self, exception: Exception) -> Result<(), Exception> {
        if exception.code.closes_connection() {
            return Err(exception);
        }

        if matches!(self.phase, Phase::Open) {
            self.phase = Phase::Failed(exception);
        }
        Ok(())
    }

    fn close_if_failed(&mut self, context: &mut Context) {
        let Phase::Failed(exception) = &self.phase else { return };
        if self.has_call() || context.operations.is_awaited_by(self.number) {
            return;
        }

        if !self.open.consumers.is_empty() {
            return self.detach_consumers(Continuation::Nothing, context);
        }

        let close = ChannelClose {
            reply_code: exception.code as u16,
            reply_text: exception.text.as_bytes(),
            class_id: exception.method.class,
            method_id: exception.method.method,
        };
        context.send(self.number, close);

        self.phase = Phase::AwaitingCloseOk;
        context.changed_channels.insert(self.number);
        self.open = OpenState::default();
    }

    /// Handles the client's `channel.close`. The answer follows the detach, so that the client finds its unacked messages
    /// in the queue again.
    fn close(&mut self, context: &mut Context) {
        if self.open.consumers.is_empty() {
            self.finish_closing(context);
        } else {
            self.detach_consumers(Continuation::Close, context);
        }
    }

    fn finish_closing(&mut self, context: &mut Context) {
        context.send(self.number, ChannelCloseOk {});

        self.phase = Phase::Closed;
        self.open = OpenState::default();
    }

    fn detach_consumers(&mut self, continuation: Continuation, context: &mut Context) {
        let consumers = std::mem::take(&mut self.open.consumers).into_ids();
        self.start_call(Call::Detach(consumers), PendingCall::new(ChannelClose::ID, continuation), context);
    }

    fn process(&mut self, frame: Frame<'_>, context: &mut Context) -> Result<Progress, Exception> {
        if self.has_call() {
            return Ok(Progress::Deferred);
        }

        match self.phase {
            Phase::Open if self.open.content.is_some() => self.receive_content(frame, context)?,
            Phase::Open => {
                let method = expect_method(frame)?;
                return self
                    .process_method(method, context)
                    .map_err(|exception| exception.caused_by(method.id()));
            }
            Phase::Closed => self.receive_open(expect_method(frame)?, context)?,
            Phase::Failed(_) => return Ok(Progress::Deferred),
            Phase::AwaitingCloseOk => match expect_method(frame) {
                // Both sides may send `channel.close` at the same time. Each then answers the other.
                Ok(Method::ChannelClose(_)) => context.send(self.number, ChannelCloseOk {}),
                Ok(Method::ChannelCloseOk(_)) => self.phase = Phase::Closed,
                _ => {}
            },
        }
        Ok(Progress::Done)
    }

    fn receive_open(&mut self, method: Method<'_>, context: &mut Context) -> Result<(), Exception> {
        let Method::ChannelOpen(_) = method else {
            return Err(ReplyCode::ChannelError.because("expected 'channel.open'").caused_by(method.id()));
        };

        self.phase = Phase::Open;
        context.changed_channels.insert(self.number);
        context.send(self.number, ChannelOpenOk::default());
        Ok(())
    }
}

fn expect_method(frame: Frame<'_>) -> Result<Method<'_>, Exception> {
    if frame.kind != FrameKind::Method {
        return Err(ReplyCode::UnexpectedFrame.because("expected method frame, got non method frame instead"));
    }

    decode_method(frame.payload)
}
