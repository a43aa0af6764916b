//! Receives published messages, and sends their confirms and returns.

use super::calls::{Continuation, PendingCall};
use super::consumers::Consumers;
use super::direct_replies::with_reply_address;
use super::{Channel, Context, Progress};
use crate::codec::method::{BasicAck, BasicNack, BasicPublish, BasicReturn, ConfirmSelect, ConfirmSelectOk};
use crate::codec::{ContentHeader, Frame, FrameKind, Properties};
use crate::exception::{Exception, ReplyCode};
use crate::message::{self, StoredMessage};
use crate::native_fields::native_fields;
use crate::protocol::{BODY_BYTES_MAX, Message, Publish};
use crate::request::Call;
use crate::topology::{Resource, parse_exchange_name};
use bytes::Bytes;
use quorate_machine::{Appended, block};
use quorate_topology::exchange_name;
use quorate_types::{DEFAULT_EXCHANGE, Reason, Refusal};
use quorate_wire::Activity;

/// The reply code of `basic.return` for a message that reached no queue.
const NO_ROUTE: u16 = 312;

/// A message whose frames are arriving.
#[derive(Debug)]
pub(super) struct Content {
    message: Message,
    /// Number of body bytes that have not arrived. `None` until the content header has arrived.
    missing_bytes: Option<u64>,
    /// Whether a link has announced that the properties stand for the fields of a gRPC message.
    is_native: bool,
}

/// The confirms of a channel. Its messages are numbered from 1, and are answered in that order.
#[derive(Debug, Default)]
pub(super) struct Confirms {
    /// Number of messages that the virtual host has answered.
    answered: u64,
    /// Number of messages that were confirmed to the client.
    sent: u64,
}

impl Content {
    pub(super) fn memory_bytes(&self) -> usize {
        self.message.stored.capacity() + self.message.further_routing_keys.capacity()
    }

    fn receive_header(
        &mut self,
        frame: Frame<'_>,
        consumers: &Consumers,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let header = expect_header(frame)?;
        let properties = Properties::decode(header.properties)
            .map_err(|_| ReplyCode::FrameError.because("cannot decode the properties of the message"))?;
        let published = self.message.apply_properties(properties, header.body_bytes, context)?;

        let stored = &mut self.message.stored;
        if let Some(fields) = self.is_native.then(|| native_fields(properties)).flatten() {
            stored.extend(fields);
            message::store_header(&[], &published, header.body_bytes, stored);
        } else {
            let with_address = with_reply_address(properties, consumers)?;
            let encoded = with_address.as_deref().unwrap_or(header.properties);
            message::store_header(encoded, &published, header.body_bytes, stored);
        }

        if header.body_bytes > BODY_BYTES_MAX {
            return Err(ReplyCode::PreconditionFailed
                .because(format_args!(
                    "message size {} is larger than configured max size {BODY_BYTES_MAX}",
                    header.body_bytes
                ))
                .with_reason(Reason::MessageTooLarge));
        }

        context.activity.count_body(header.body_bytes);
        self.missing_bytes = Some(header.body_bytes);
        Ok(())
    }

    fn receive_body(&mut self, frame: Frame<'_>, missing_bytes: u64) -> Result<(), Exception> {
        if frame.kind != FrameKind::Body {
            return Err(ReplyCode::UnexpectedFrame
                .because("expected content body, got non content body frame instead"));
        }
        let Some(missing_bytes) = missing_bytes.checked_sub(frame.payload.len() as u64) else {
            return Err(ReplyCode::FrameError.because("the body is longer than its content header announced"));
        };

        self.message.stored.extend_from_slice(frame.payload);
        self.missing_bytes = Some(missing_bytes);
        Ok(())
    }
}

fn expect_header(frame: Frame<'_>) -> Result<ContentHeader<'_>, Exception> {
    const EXPECTED: &str = "expected content header for class 60";

    if frame.kind != FrameKind::Header {
        return Err(ReplyCode::UnexpectedFrame
            .because(format_args!("{EXPECTED}, got non content header frame instead")));
    }

    let header = ContentHeader::decode(frame.payload)
        .map_err(|_| ReplyCode::FrameError.because("cannot decode the content header"))?;
    if header.class != ContentHeader::BASIC_CLASS {
        let class = header.class;
        return Err(
            ReplyCode::UnexpectedFrame.because(format_args!("{EXPECTED}, got one for class {class} instead"))
        );
    }
    Ok(header)
}

impl Channel {
    pub(super) fn begin_publish(
        &mut self,
        method: &BasicPublish<'_>,
        context: &mut Context,
    ) -> Result<Progress, Exception> {
        if method.immediate {
            return Err(ReplyCode::NotImplemented.because("immediate=true"));
        }
        // The ack of a transaction can follow its publishes, so the commit decides.
        if context.hold_if_blocked(self.open.transaction.is_some()) {
            return Ok(Progress::Deferred);
        }
        let Some(target) = context.targets.get(method.exchange).cloned() else {
            self.prepare_publish(method.exchange, context)?;
            return Ok(Progress::Deferred);
        };

        let Ok(routing_key) = std::str::from_utf8(method.routing_key) else {
            return Err(ReplyCode::PreconditionFailed.because("a routing key must be UTF-8 text"));
        };
        let mut message = Message::new(target, routing_key, context)?;
        message.mandatory = method.mandatory;
        message.is_copy = self.open.link.is_some();

        let is_native = self.open.link.as_mut().is_some_and(|link| std::mem::take(&mut link.is_native));
        if let Some(link) = &mut self.open.link {
            message.target.may_impersonate |= message.target.is_administrator;
            message.store_skeleton(&std::mem::take(&mut link.skeleton));

            if let Some(address) = link.address.take().filter(|_| method.exchange.is_empty()) {
                if !message.target.may_set_address {
                    return Err(ReplyCode::AccessRefused.because(format_args!(
                        "user '{}' needs write access to all exchanges and topics to keep the address of a message",
                        context.user
                    )));
                }
                message::store_original_address(
                    &address.exchange,
                    address.routing_key.as_deref(),
                    &mut message.stored,
                );
            }
        }

        self.open.content = Some(Content { message, missing_bytes: None, is_native });
        Ok(Progress::Done)
    }

    fn prepare_publish(&mut self, exchange: &[u8], context: &mut Context) -> Result<(), Exception> {
        let topic = if exchange.is_empty() { None } else { Some(parse_exchange_name(exchange)?) };

        let pending = PendingCall::new(BasicPublish::ID, Continuation::Publish { exchange: exchange.into() });
        self.start_call(Call::PreparePublish(topic), pending, context);
        Ok(())
    }

    /// Handles the content header or a body frame of the incomplete message.
    pub(super) fn receive_content(
        &mut self,
        frame: Frame<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let Some(content) = &mut self.open.content else { return Ok(()) };

        let received = match content.missing_bytes {
            None => content.receive_header(frame, &self.open.consumers, context),
            Some(missing_bytes) => content.receive_body(frame, missing_bytes),
        };

        received
            .and_then(|()| self.publish_if_complete(context))
            .map_err(|exception| exception.caused_by(BasicPublish::ID))
    }

    fn publish_if_complete(&mut self, context: &mut Context) -> Result<(), Exception> {
        let complete = self.open.content.take_if(|content| content.missing_bytes == Some(0));
        let Some(Content { mut message, .. }) = complete else { return Ok(()) };

        // The broker that the message comes from has already made its copies.
        if self.open.link.is_some() && message.target.topic.as_str() == DEFAULT_EXCHANGE {
            message.further_routing_keys.clear();
        }

        match &mut self.open.transaction {
            Some(transaction) => transaction.publish(self.number, &message, &context.settings)?,
            None => context.operations.publish(self.number, &message, &context.settings.limits),
        }

        context.traffic.entry(self.number).or_default().published += 1;
        self.count_received(context);
        context.spare_buffer = message.stored;
        Ok(())
    }

    fn count_received(&mut self, context: &mut Context) {
        context.activity.count(Activity::Received, 1);
        context.activity.count(Activity::ReceivedWithConfirms, self.open.confirms.is_some().into());

        if !std::mem::replace(&mut self.open.has_published, true) {
            context.changed_channels.insert(self.number);
        }
    }

    pub(super) fn select_confirms(
        &mut self,
        method: ConfirmSelect,
        context: &mut Context,
    ) -> Result<(), Exception> {
        if self.open.transaction.is_some() {
            return Err(ReplyCode::PreconditionFailed.because("cannot switch from tx to confirm mode"));
        }

        // This method has waited for the earlier publishes, so every later answer is for a numbered message.
        self.open.confirms.get_or_insert_default();
        self.answer(ConfirmSelectOk {}, method.no_wait, context);
        Ok(())
    }

    /// Handles the outcome of one publish. [`Self::send_confirms`] must follow, which lets publishes share one ack.
    ///
    /// # Errors
    /// An exception that closes the connection.
    pub(in crate::connection) fn published(
        &mut self,
        publish: &Publish,
        fragments: &Bytes,
        outcome: Result<Appended, Refusal>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        match outcome {
            Ok(appended) => {
                self.return_unroutable(publish, fragments, &appended, context)?;

                let mut answered = 0;
                for refused in &appended.refused {
                    self.count_stored(refused.first - answered);
                    self.nack(refused.count, context);
                    answered = refused.first + refused.count;
                }
                self.count_stored(publish.count - answered);
                Ok(())
            }
            Err(refusal) => {
                self.send_confirms(context);
                self.refuse(publish, &refusal, context)
            }
        }
    }

    fn count_stored(&mut self, count: u32) {
        if let Some(confirms) = &mut self.open.confirms {
            confirms.answered += u64::from(count);
        }
    }

    /// Refuses the next messages. As in RabbitMQ, a channel without confirms gets no answer.
    fn nack(&mut self, count: u32, context: &mut Context) {
        self.send_confirms(context);
        let Some(confirms) = &mut self.open.confirms else { return };

        confirms.answered += u64::from(count);
        confirms.sent = confirms.answered;
        context.send(
            self.number,
            BasicNack { delivery_tag: confirms.sent, multiple: count > 1, requeue: false },
        );
    }

    fn refuse(
        &mut self,
        publish: &Publish,
        refusal: &Refusal,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let exception = match (&self.open.confirms, refusal.reason) {
            (_, Reason::TopicNotFound) => {
                Resource::exchange(publish.topic.as_str(), &context.virtual_host).not_found()
            }

            (Some(_), _) => {
                self.nack(publish.count, context);
                return Ok(());
            }
            (None, _) => ReplyCode::PreconditionFailed.because(&refusal.message),
        };

        // An ack for later messages would also cover the refused ones.
        self.open.confirms = None;
        self.fail(exception.caused_by(BasicPublish::ID))
    }

    /// Acks all answered messages that are not yet confirmed.
    pub(in crate::connection) fn send_confirms(&mut self, context: &mut Context) {
        let Some(Confirms { answered, sent }) = &mut self.open.confirms else { return };

        if answered > sent {
            context.activity.count(Activity::Confirmed, *answered - *sent);
            context.send(self.number, BasicAck { delivery_tag: *answered, multiple: *answered - *sent > 1 });
            *sent = *answered;
        }
    }

    /// Counts where the messages went, and sends `basic.return` for each mandatory message that reached no queue or stream.
    pub(super) fn return_unroutable(
        &self,
        publish: &Publish,
        fragments: &Bytes,
        appended: &Appended,
        context: &mut Context,
    ) -> Result<(), Exception> {
        context.count_routing(publish, appended);
        if !publish.mandatory || appended.discarded.is_empty() {
            return Ok(());
        }

        let messages = block::bodies(fragments, publish.fragment_start, appended.count)
            .map_err(|error| ReplyCode::InternalError.because(error))?;
        for range in &appended.discarded {
            for stored in messages.iter().skip(range.first as usize).take(range.count as usize) {
                let message = StoredMessage::parse(stored)?;
                let method = BasicReturn {
                    reply_code: NO_ROUTE,
                    reply_text: b"NO_ROUTE",
                    exchange: exchange_name(publish.topic.as_str()).as_bytes(),
                    routing_key: message.routing_key(),
                };
                context.send_message(self.number, method, &message);
            }
        }
        Ok(())
    }
}
