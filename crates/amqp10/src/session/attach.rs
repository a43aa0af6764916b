//! Attaches and detaches links (§2.6.3, §2.6.4).

use super::link::{Consumer, Credit, Destination, Link, Origin, Receiver, Responses, Sender};
use super::terminus::{self, Node};
use super::{Continuation, HANDLE_MAX, Session, answer};
use crate::address::{self, Address};
use crate::codec::{Attach, Builder, Detach, Performative, Value, settle_mode};
use crate::fault::{Fault, HANDLE_IN_USE};
use bytes::BytesMut;
use quorate_amqp::protocol::{BODY_BYTES_MAX, Context};
use quorate_amqp::{AttachedConsumer, Call, ConsumeRequest, QueueDescription, Reply, ReplyCode, Request};
use quorate_types::{ConsumerId, QueueName};

impl Session {
    /// `body` is the encoding of `attach`.
    pub(super) fn receive_attach(
        &mut self,
        attach: &Attach<'_>,
        body: &[u8],
        context: &mut Context,
    ) -> Result<(), Fault> {
        let handle = attach.handle;
        if handle > HANDLE_MAX {
            let text =
                format!("link handle value ({handle}) exceeds maximum link handle value ({HANDLE_MAX})");
            return Err(ReplyCode::ChannelError.because(text).into());
        }
        if !matches!(self.links.get(&handle), None | Some(Link::Detached)) {
            return Err(Fault::new(HANDLE_IN_USE, format_args!("another link has the handle {handle}")));
        }

        if let Err(fault) = self.begin_attach(attach, body, context) {
            self.refuse_link(attach, &fault, context);
        }
        Ok(())
    }

    fn begin_attach(&mut self, attach: &Attach<'_>, body: &[u8], context: &mut Context) -> Result<(), Fault> {
        let mut dynamic_queue = None;

        let call = match terminus::node_of(attach, &*context.settings.entropy)? {
            Node::Management if attach.is_receiver => {
                let origin = Origin::Management { name: attach.name.into(), responses: Responses::default() };
                self.accept_sender(attach, answer::management_source(&mut BytesMut::new()), origin, context);
                return Ok(());
            }
            Node::Management => {
                return self.accept_receiver(attach, Destination::Management(attach.name.into()), context);
            }
            Node::Anonymous => return self.accept_receiver(attach, Destination::Anonymous, context),
            Node::Target(Address::Queue(queue)) => Call::PreparePublishToQueue(queue),
            Node::Target(Address::Exchange(exchange, _)) => Call::PreparePublish(Some(exchange)),
            Node::Source(queue) => Call::Consume(terminus::consume_request(attach, queue)?),
            // The check precedes the consumer, whose end would delete an auto-delete queue.
            Node::Copies(queue) => Call::DescribeQueue(queue),
            Node::Replies(queue) => {
                dynamic_queue = Some(queue.name.clone());
                Call::ConsumeReplies { queue, credit: 0 }
            }
            Node::Temporary(queue) => {
                dynamic_queue = Some(queue.name.clone());
                Call::DeclareQueue(queue)
            }
        };

        self.start_call(call, Continuation::Attach { body: body.to_vec(), dynamic_queue }, context);
        Ok(())
    }

    pub(super) fn continue_attach(
        &mut self,
        body: Vec<u8>,
        dynamic_queue: Option<QueueName>,
        result: Result<Reply, Fault>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let Ok((Performative::Attach(attach), _)) = Performative::decode(&body) else {
            return Err(ReplyCode::InternalError.because("the session has lost an attach").into());
        };

        match (result, dynamic_queue) {
            (Err(fault), _) => self.refuse_link(&attach, &fault, context),
            (Ok(Reply::Attached(consumer)), queue) => {
                self.accept_consumer(&attach, consumer, queue, context)?
            }
            (Ok(Reply::Description(description)), _) => match request_for_copies(&attach, &description) {
                Ok(request) => {
                    self.start_call(
                        Call::Consume(request),
                        Continuation::Attach { body, dynamic_queue: None },
                        context,
                    );
                }
                Err(fault) => self.refuse_link(&attach, &fault, context),
            },
            (Ok(_), Some(queue)) => {
                let call = Call::Consume(terminus::consume_request(&attach, queue.clone())?);
                self.start_call(call, Continuation::Attach { body, dynamic_queue: Some(queue) }, context);
            }
            (Ok(_), None) => {
                let address = Address::parse(terminus::target_of(&attach)?.address.unwrap_or_default())?;
                self.accept_receiver(&attach, Destination::Fixed(address), context)?;
            }
        }

        Ok(())
    }

    fn accept_receiver(
        &mut self,
        attach: &Attach<'_>,
        destination: Destination,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let mut buffer = BytesMut::new();
        let properties = matches!(destination, Destination::Management(_)).then(answer::paired);
        let answer = Attach {
            target: answer::target(&terminus::target_of(attach)?, &mut buffer),
            max_message_size: Some(BODY_BYTES_MAX),
            properties: properties.as_ref().map_or(Value::Null, Builder::map),
            ..answer_to(attach)
        };
        self.send(answer, context);

        let credit = Credit { delivery_count: attach.initial_delivery_count.unwrap_or(0), left: 0 };
        let receiver = Receiver { destination, credit, unanswered: 0, incomplete: None };
        self.add_link(attach.handle, Link::Receiver(Box::new(receiver)), context);
        self.renew_credit(attach.handle, context);
        Ok(())
    }

    fn accept_consumer(
        &mut self,
        attach: &Attach<'_>,
        attached: AttachedConsumer,
        dynamic_queue: Option<QueueName>,
        context: &mut Context,
    ) -> Result<(), Fault> {
        let asked = terminus::source_of(attach)?;
        let is_stream = attached.stream_reader.is_some();

        // A queue may have replaced the stream since the check.
        if terminus::wants_copies(&asked) && !is_stream {
            context.request(Request::Detach(attached.id));
            self.refuse_link(attach, &terminus::cannot_copy(), context);
            return Ok(());
        }

        let mut buffer = BytesMut::new();
        let source = answer::queue_source(&asked, dynamic_queue.as_ref(), is_stream, &mut buffer);
        let queue =
            dynamic_queue.map_or_else(|| address::parse_source(asked.address.unwrap_or_default()), Ok)?;

        self.handles.insert(attached.id, attach.handle);
        let is_presettled = attach.snd_settle_mode == Some(settle_mode::SETTLED);
        let consumer =
            Consumer { attached, queue, is_presettled, unsettled: 0, requested_credit: 0, drains: 0 };
        self.accept_sender(attach, source, Origin::Queue(consumer), context);
        Ok(())
    }

    fn accept_sender(
        &mut self,
        attach: &Attach<'_>,
        source: Value<'_>,
        origin: Origin,
        context: &mut Context,
    ) {
        let is_presettled = !matches!(origin, Origin::Queue(Consumer { is_presettled: false, .. }));
        let properties = matches!(origin, Origin::Management { .. }).then(answer::paired);
        let answer = Attach {
            snd_settle_mode: Some(if is_presettled { settle_mode::SETTLED } else { settle_mode::UNSETTLED }),
            source,
            max_message_size: attach.max_message_size,
            properties: properties.as_ref().map_or(Value::Null, Builder::map),
            ..answer_to(attach)
        };
        self.send(answer, context);

        let message_bytes_max = attach.max_message_size.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX);
        let sender = Sender { origin, credit: Credit::default(), message_bytes_max, report: None };
        self.add_link(attach.handle, Link::Sender(Box::new(sender)), context);
    }

    fn add_link(&mut self, handle: u32, link: Link, context: &mut Context) {
        self.links.insert(handle, link);
        context.changed_channels.insert(self.channel);
    }

    /// Answers without the server's terminus, and then detaches (§2.6.3).
    fn refuse_link(&mut self, attach: &Attach<'_>, fault: &Fault, context: &mut Context) {
        let mut answer = answer_to(attach);
        if attach.is_receiver {
            answer.source = Value::Null;
            context.report(&fault.exception);
        } else {
            // In the other protocols, the first publish meets this fault.
            answer.target = Value::Null;
            context.report_refused_publish(&fault.exception);
        }

        self.send(answer, context);
        self.detach(attach.handle, fault, context);
    }

    pub(super) fn receive_detach(
        &mut self,
        &Detach { handle, closed, .. }: &Detach<'_>,
        context: &mut Context,
    ) {
        let is_answer = matches!(self.links.get(&handle), None | Some(Link::Detached));

        // The answer follows the detach, so that the client finds its unsettled messages in the queue again.
        if let Some(consumer) = self.remove_link(handle, context) {
            self.start_call(Call::Detach(vec![consumer]), Continuation::Detach { handle, closed }, context);
        } else if !is_answer {
            self.send(Detach { handle, closed, error: None }, context);
        }
    }

    /// Closes a link with an error. Its unsettled messages return to their queue.
    pub(super) fn detach(&mut self, handle: u32, fault: &Fault, context: &mut Context) {
        if let Some(consumer) = self.remove_link(handle, context) {
            context.request(Request::Detach(consumer));
        }

        self.links.insert(handle, Link::Detached);
        self.send(Detach { handle, closed: true, error: Some(fault.error()) }, context);
    }

    /// Returns the link's consumer, which the caller must detach.
    fn remove_link(&mut self, handle: u32, context: &mut Context) -> Option<ConsumerId> {
        let link = self.links.remove(&handle)?;
        self.held.forget_link(handle);
        self.outbox.forget_link(handle);
        self.send_reports(context);
        context.changed_channels.insert(self.channel);

        let consumer = link.as_consumer()?.1.attached.id;
        self.handles.remove(&consumer);
        self.outbox.unacked.forget_consumer(consumer);
        Some(consumer)
    }
}

/// The consumer of a link with the distribution mode `copy`, if its source is a stream.
fn request_for_copies(attach: &Attach<'_>, source: &QueueDescription) -> Result<ConsumeRequest, Fault> {
    if source.queue_type != "stream" {
        return Err(terminus::cannot_copy());
    }

    let stream = address::parse_source(terminus::source_of(attach)?.address.unwrap_or_default())?;
    terminus::consume_request(attach, stream)
}

/// The fields that every answer to an attach has. The caller must replace the node's own terminus.
fn answer_to<'a>(attach: &Attach<'a>) -> Attach<'a> {
    let Attach { name, handle, is_receiver, snd_settle_mode, rcv_settle_mode, source, target, .. } = *attach;

    Attach {
        name,
        handle,
        is_receiver: !is_receiver,
        snd_settle_mode,
        rcv_settle_mode,
        source,
        target,
        initial_delivery_count: is_receiver.then_some(0),
        ..Attach::default()
    }
}
