//! One session of a connection (§2.5).
//!
//! The frames of a session are processed in order. A frame that cannot be processed yet is *deferred*, together with all later frames of
//! the session, while other sessions continue. A session waits for two reasons:
//!
//! - It has made a [`Call`].
//! - A frame that needs an answer follows unanswered operations of the connection, whose effects and outcomes must come first.
//!
//! A shortage defers no frame. The session *holds* the complete messages instead, so that its consumers can still settle.

mod answer;
mod attach;
mod consuming;
mod credit;
mod description;
mod link;
mod outbox;
mod outcomes;
mod publishing;
mod requests;
mod settling;
mod terminus;

use crate::codec::{Begin, Detach, End, Flow, Frame, Performative};
use crate::fault::{Fault, UNATTACHED_HANDLE};
use crate::management::PendingRequest;
use bytes::{Buf, BytesMut};
use link::{Link, Receiver, Sender};
use outbox::Outbox;
use publishing::{Delivery, HeldMessages};
use quorate_amqp::protocol::Context;
use quorate_amqp::{Call, Exception, Reply, ReplyCode, Request};
use quorate_types::{ConsumerId, QueueName};
use std::collections::{BTreeMap, VecDeque};

/// The highest handle, which allows 256 links as in RabbitMQ.
const HANDLE_MAX: u32 = 255;

/// A window that never closes. Link credit and the socket limit a client. Some clients read the number as signed.
const OPEN_WINDOW: u32 = i32::MAX.unsigned_abs();

/// The state of one channel number.
#[derive(Debug)]
pub(crate) struct Session {
    channel: u16,
    phase: Phase,
    /// Complete, encoded frames that wait to be processed.
    deferred: BytesMut,
    /// Set while the session waits for the reply to a call.
    call: Option<Continuation>,
    /// Set while the session waits until the connection has this many answered operations.
    awaited_operations: Option<u64>,
    /// By their handle, which has the same number in both directions.
    links: BTreeMap<u32, Link>,
    handles: BTreeMap<ConsumerId, u32>,
    outbox: Outbox,
    /// The number of the client's next transfer frame.
    next_incoming_id: u32,
    /// Whether the client was last told to send no transfers.
    is_window_closed: bool,
    held: HeldMessages,
    /// The submitted messages that have no outcome yet, in order.
    unanswered: VecDeque<Delivery>,
}

#[derive(Debug)]
enum Phase {
    /// The client has not begun the session, or has ended it.
    Closed,
    Open,
    /// `end` is sent when the earlier operations are answered and the consumers are detached.
    Ending(Option<Fault>),
    /// The server has sent `end` with an error, and discards frames until the client answers.
    AwaitingEnd,
}

/// A session's next step when its call has ended.
#[derive(Debug)]
enum Continuation {
    Nothing,
    /// Answer the attach in this frame body.
    Attach {
        body: Vec<u8>,
        dynamic_queue: Option<QueueName>,
    },
    /// Answer a detach.
    Detach {
        handle: u32,
        closed: bool,
    },
    /// Remember the target of the first held message, which has this ID.
    Publish {
        exchange: Box<[u8]>,
        delivery_id: u32,
    },
    /// Continue a request of the management link with this name.
    Request {
        link: Box<str>,
        request: Box<PendingRequest>,
    },
}

impl Session {
    /// Creates a session that expects `begin`.
    pub(crate) fn new(channel: u16) -> Self {
        Self {
            channel,
            phase: Phase::Closed,
            deferred: BytesMut::new(),
            call: None,
            awaited_operations: None,
            links: BTreeMap::new(),
            handles: BTreeMap::new(),
            outbox: Outbox::new(channel, 0),
            next_incoming_id: 0,
            is_window_closed: false,
            held: HeldMessages::default(),
            unanswered: VecDeque::new(),
        }
    }

    /// Whether the connection can forget the session.
    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed) && self.deferred.is_empty()
    }

    /// Whether the session has input that it will process without the client's help.
    pub(crate) fn is_busy(&self) -> bool {
        self.call.is_some() || self.awaits_operations()
    }

    pub(crate) fn awaits_operations(&self) -> bool {
        self.awaited_operations.is_some()
    }

    pub(crate) fn deferred_bytes(&self) -> usize {
        self.deferred.len()
    }

    /// The memory of the messages that have partly arrived, or that the client has not allowed to be sent, in bytes.
    pub(crate) fn incomplete_bytes(&self) -> usize {
        self.outbox.waiting_bytes() + self.links.values().map(Link::buffered_bytes).sum::<usize>()
    }

    /// The memory of the whole session, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let fixed = size_of::<Self>() + self.links.len() * Link::BYTES;

        fixed + self.deferred_bytes() + self.held_bytes() + self.incomplete_bytes()
    }

    /// Processes or defers a frame.
    pub(crate) fn receive(
        &mut self,
        frame: Frame<'_>,
        performative: &Performative<'_>,
        payload: &[u8],
        context: &mut Context,
    ) -> Result<(), Fault> {
        if self.deferred.is_empty() && self.may_process(performative, context) {
            return self.process(frame, performative, payload, context);
        }

        self.deferred.extend_from_slice(frame.encoded);
        Ok(())
    }

    /// Handles the result of an event, and then processes held messages and deferred frames until the session must wait again.
    ///
    /// # Errors
    /// An exception that closes the connection. The session handles other faults itself.
    pub(crate) fn proceed(
        &mut self,
        result: Result<(), Fault>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        self.conclude(result, context)?;
        if self.deferred.is_empty() || self.must_wait(context) {
            return Ok(());
        }

        let mut deferred = std::mem::take(&mut self.deferred);
        while let Ok(Some(frame)) = Frame::decode(&deferred, usize::MAX)
            && let Ok((performative, payload)) = Performative::decode(frame.body)
            && self.may_process(&performative, context)
        {
            let result = self.process(frame, &performative, payload, context);
            self.conclude(result, context)?;
            deferred.advance(frame.encoded.len());
        }

        if !deferred.is_empty() {
            self.deferred = deferred;
        }
        Ok(())
    }

    pub(crate) fn finish_call(
        &mut self,
        result: Result<Reply, Exception>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let result = result.map_err(Fault::from);
        if let Err(fault) = &result
            && fault.closes_connection()
        {
            return result.map(drop);
        }

        match self.call.take() {
            None => Err(ReplyCode::InternalError.because("the session has made no call").into()),
            Some(Continuation::Nothing) => result.map(drop),
            Some(Continuation::Attach { body, dynamic_queue }) => {
                self.continue_attach(body, dynamic_queue, result, context)
            }
            Some(Continuation::Detach { handle, closed }) => {
                result.map(|_| self.send(Detach { handle, closed, error: None }, context))
            }
            Some(Continuation::Publish { exchange, delivery_id }) => {
                self.continue_publish(exchange, delivery_id, result, context)
            }
            Some(Continuation::Request { link, request }) => {
                self.continue_request(link, *request, result, context)
            }
        }
    }

    /// Does the work that follows every event.
    fn conclude(&mut self, result: Result<(), Fault>, context: &mut Context) -> Result<(), Exception> {
        match result.and_then(|()| self.publish_held(context)) {
            Err(fault) if fault.closes_connection() => return Err(fault.exception),
            Err(fault) if matches!(self.phase, Phase::Open) => {
                context.report(&fault.exception);
                self.phase = Phase::Ending(Some(fault));
            }
            _ => {}
        }

        self.end_if_due(context);
        Ok(())
    }

    fn end_if_due(&mut self, context: &mut Context) {
        if !matches!(self.phase, Phase::Ending(_))
            || self.call.is_some()
            || !self.are_operations_answered(context)
        {
            return;
        }

        // The answer follows the detach, so that the client finds its unsettled messages in the queue again.
        if !self.handles.is_empty() {
            let consumers = std::mem::take(&mut self.handles).into_keys().collect();
            return self.start_call(Call::Detach(consumers), Continuation::Nothing, context);
        }

        let ended = std::mem::replace(self, Self::new(self.channel));
        let Phase::Ending(fault) = &ended.phase else { return };
        self.send(End { error: fault.as_ref().map(Fault::error) }, context);

        self.phase = if fault.is_some() { Phase::AwaitingEnd } else { Phase::Closed };
        self.deferred = ended.deferred;
        context.changed_channels.insert(self.channel);
    }

    /// Whether no deferred frame can be processed, whatever it is.
    fn must_wait(&self, context: &Context) -> bool {
        self.call.is_some()
            || self.awaited_operations.is_some_and(|count| context.operations.answered_count() < count)
    }

    fn may_process(&mut self, performative: &Performative<'_>, context: &mut Context) -> bool {
        let needs_answer = match performative {
            _ if self.call.is_some() || matches!(self.phase, Phase::Ending(_)) => return false,
            Performative::End(_) if self.holds_settled_messages() => return false,
            Performative::Detach(detach)
                if self.holds_settled_messages()
                    && self.receiver(detach.handle).is_some_and(|receiver| receiver.unanswered > 0) =>
            {
                return false;
            }
            Performative::Attach(_) | Performative::Detach(_) => true,
            Performative::Flow(flow) => flow.drain || flow.echo,
            Performative::Transfer(transfer) => {
                self.links.get(&transfer.handle).is_some_and(Link::receives_requests)
            }
            _ => false,
        };

        !(needs_answer || self.awaits_operations()) || self.are_operations_answered(context)
    }

    /// Whether all messages of the session have their outcome, and the operations that the connection had made before are answered.
    /// Later operations of other sessions do not prolong the wait.
    fn are_operations_answered(&mut self, context: &mut Context) -> bool {
        let awaited = *self.awaited_operations.get_or_insert_with(|| context.operations.submitted_count());
        let is_done = context.operations.answered_count() >= awaited && self.unanswered.is_empty();

        if is_done {
            self.awaited_operations = None;
        }
        is_done
    }

    fn process(
        &mut self,
        frame: Frame<'_>,
        performative: &Performative<'_>,
        payload: &[u8],
        context: &mut Context,
    ) -> Result<(), Fault> {
        match (&self.phase, performative) {
            (Phase::Closed, Performative::Begin(begin)) => self.begin(begin, context),
            (Phase::AwaitingEnd, Performative::End(_)) => self.phase = Phase::Closed,
            (Phase::Closed | Phase::AwaitingEnd, _) => {}
            (_, Performative::Transfer(transfer)) => {
                return self.receive_transfer(transfer, payload, context);
            }
            (_, Performative::Disposition(disposition)) => {
                return self.receive_disposition(disposition, context);
            }
            (_, Performative::Flow(flow)) => return self.receive_flow(flow, context),
            (_, Performative::Attach(attach)) => return self.receive_attach(attach, frame.body, context),
            (_, Performative::Detach(detach)) => self.receive_detach(detach, context),
            (_, Performative::End(_)) => self.phase = Phase::Ending(None),
            _ => {
                return Err(ReplyCode::UnexpectedFrame.because("unexpected frame in an open session").into());
            }
        }

        Ok(())
    }

    fn begin(&mut self, begin: &Begin<'_>, context: &mut Context) {
        self.phase = Phase::Open;
        self.next_incoming_id = begin.next_outgoing_id;
        self.outbox = Outbox::new(self.channel, begin.incoming_window);
        context.changed_channels.insert(self.channel);

        let answer = Begin {
            remote_channel: Some(self.channel),
            next_outgoing_id: self.outbox.next_transfer_id(),
            incoming_window: OPEN_WINDOW,
            outgoing_window: OPEN_WINDOW,
            handle_max: Some(begin.handle_max.unwrap_or(u32::MAX).min(HANDLE_MAX)),
            ..Begin::default()
        };
        self.send(answer, context);
    }

    fn start_call(&mut self, call: Call, continuation: Continuation, context: &mut Context) {
        debug_assert!(self.call.is_none(), "frames are deferred during a call");

        self.call = Some(continuation);
        context.request(Request::Call { channel: self.channel, call });
    }

    fn send<'a>(&self, performative: impl Into<Performative<'a>>, context: &mut Context) {
        Frame::encode(self.channel, performative.into(), 0, context.output.inline());
    }

    /// Sends the state of a link together with that of the session, which every flow must have.
    fn send_flow(&self, link_state: Flow<'_>, context: &mut Context) {
        let flow = Flow {
            next_incoming_id: Some(self.next_incoming_id),
            incoming_window: if self.is_window_closed { 0 } else { OPEN_WINDOW },
            next_outgoing_id: self.outbox.next_transfer_id(),
            outgoing_window: OPEN_WINDOW,
            ..link_state
        };

        self.send(flow, context);
    }

    fn link(&mut self, handle: u32) -> Result<&mut Link, Fault> {
        let link = self.links.get_mut(&handle);

        link.ok_or_else(|| Fault::new(UNATTACHED_HANDLE, format_args!("no link has the handle {handle}")))
    }

    fn receiver(&mut self, handle: u32) -> Option<&mut Receiver> {
        match self.links.get_mut(&handle)? {
            Link::Receiver(receiver) => Some(receiver),
            _ => None,
        }
    }

    fn sender(&mut self, handle: u32) -> Option<&mut Sender> {
        match self.links.get_mut(&handle)? {
            Link::Sender(sender) => Some(sender),
            _ => None,
        }
    }
}
