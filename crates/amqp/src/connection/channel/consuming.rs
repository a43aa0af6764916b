//! Starts and cancels consumers, and sends their messages.

use super::calls::{Continuation, PendingCall, to_count};
use super::consumers::{Consumer, Role};
use super::{Channel, Context, Phase};
use crate::codec::LongString;
use crate::codec::method::{
    BasicCancel, BasicCancelOk, BasicConsume, BasicDeliver, BasicGet, BasicGetEmpty, BasicGetOk, LinkNative,
    LinkPosition, LinkSkeleton,
};
use crate::exception::{Exception, ReplyCode};
use crate::message::StoredMessage;
use crate::protocol::TagRun;
use crate::request::{Call, ConsumeRequest, Deliveries, Pulled};
use crate::topology::{ConsumerArguments, DIRECT_REPLY_TO, Resource};
use quorate_machine::Verdict;
use quorate_topology::generate_name;
use quorate_types::{ConsumerId, QueueName};
use quorate_wire::Activity;

impl Channel {
    pub(super) fn consume(
        &mut self,
        method: &BasicConsume<'_>,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let mut queue = self.queue_name(method.queue)?;
        let resource = Resource::queue(queue.as_str(), &context.virtual_host);

        if self.open.consumers.with_tag(method.consumer_tag).is_some() {
            let tag = String::from_utf8_lossy(method.consumer_tag);
            return Err(ReplyCode::NotAllowed.because(format_args!("attempt to reuse consumer tag '{tag}'")));
        }
        let arguments = ConsumerArguments::parse(method.arguments, resource)?;
        let credit = if method.no_ack { u32::MAX } else { self.credit(self.open.consumer_prefetch) };
        let tag = match method.consumer_tag {
            b"" => generate_name("amq.ctag-", &*context.settings.entropy).into_bytes().into(),
            tag => tag.into(),
        };

        let call = if queue.as_str() == DIRECT_REPLY_TO {
            let reply_queue = self.reply_queue(method.no_ack, context)?;
            queue = reply_queue.name.clone();
            Call::ConsumeReplies { queue: reply_queue, credit }
        } else {
            Call::Consume(ConsumeRequest {
                queue: queue.clone(),
                credit,
                priority: arguments.priority,
                exclusive: method.exclusive,
                no_ack: method.no_ack,
                has_prefetch: self.open.consumer_prefetch.is_some(),
                ack_timeout: arguments.ack_timeout,
                stream_start: arguments.stream_start,
                link: self.open.link.as_ref().map(|link| link.consumer),
            })
        };

        let pending =
            PendingCall::new(BasicConsume::ID, Continuation::Consume { queue, tag, no_ack: method.no_ack });
        self.start_call(call, pending.with_no_wait(method.no_wait), context);
        Ok(())
    }

    pub(super) fn cancel(&mut self, method: &BasicCancel<'_>, context: &mut Context) {
        let consumers = &mut self.open.consumers;
        let Some(id) = consumers.with_tag(method.consumer_tag) else {
            return self.answer(BasicCancelOk { consumer_tag: method.consumer_tag }, method.no_wait, context);
        };

        let call = if consumers.get_mut(id).is_some_and(|consumer| consumer.unsettled > 0) {
            consumers.retire(id);
            Call::Cancel(id)
        } else {
            consumers.remove(id);
            Call::Detach(vec![id])
        };

        let pending =
            PendingCall::new(BasicCancel::ID, Continuation::Cancel { tag: method.consumer_tag.into() });
        self.start_call(call, pending.with_no_wait(method.no_wait), context);
    }

    /// Cancels a consumer that the virtual host has detached. The client may still settle its messages, without an effect.
    pub(in crate::connection) fn queue_deleted(&mut self, id: ConsumerId, context: &mut Context) {
        if let Some(Consumer { role: Role::Active { tag, .. }, .. }) = self.open.consumers.get_mut(id)
            && context.client.understands_cancel
        {
            match &mut self.call {
                Some(call) if call.deletes_queue() => call.cancelled_tags.push(tag.clone()),
                _ => context.send(self.number, BasicCancel { consumer_tag: tag, no_wait: true }),
            }
        }

        self.open.consumers.record_queue_deleted(id, context);
    }

    /// Returns whether the messages were sent.
    pub(in crate::connection) fn deliver(
        &mut self,
        id: ConsumerId,
        deliveries: &Deliveries,
        context: &mut Context,
    ) -> Result<bool, Exception> {
        let (Phase::Open, Some(Consumer { role: Role::Active { tag, no_ack, .. }, .. })) =
            (&self.phase, self.open.consumers.get_mut(id))
        else {
            return Ok(false);
        };

        let first_tag = self.open.unacked.next_tags(deliveries.messages.len() as u64);
        if self.open.link.is_some() {
            context.send(self.number, LinkPosition { first: deliveries.first_position });
        }
        for (delivery_tag, index) in (first_tag..).zip(0..deliveries.messages.len()) {
            let message = StoredMessage::delivered(deliveries, index)?;
            if self.open.link.is_some() {
                announce_form(self.number, &message, context);
            }

            let method = BasicDeliver {
                consumer_tag: tag,
                delivery_tag,
                redelivered: deliveries.attempt > 1,
                exchange: message.exchange(&deliveries.topic),
                routing_key: message.routing_key(),
            };
            context.send_message(self.number, method, &message);
        }

        let activity = if *no_ack { Activity::DeliveredWithoutAck } else { Activity::DeliveredWithAck };
        self.record_sent(id, first_tag, deliveries, activity, context);
        Ok(true)
    }

    pub(super) fn get(&mut self, method: &BasicGet<'_>, context: &mut Context) -> Result<(), Exception> {
        let queue = self.queue_name(method.queue)?;
        let call = Call::Get { queue: queue.clone(), consumer: self.open.consumers.getter(&queue) };

        self.start_call(
            call,
            PendingCall::new(BasicGet::ID, Continuation::Get { queue, no_ack: method.no_ack }),
            context,
        );
        Ok(())
    }

    pub(super) fn finish_get(
        &mut self,
        queue: QueueName,
        no_ack: bool,
        pulled: Pulled,
        context: &mut Context,
    ) -> Result<(), Exception> {
        let getter = pulled.consumer.as_ref().map(|getter| getter.id);
        if let Some(attached) = pulled.consumer {
            self.open.consumers.set_getter(attached, queue, context);
        }

        let deliveries = pulled.message.as_ref().filter(|deliveries| !deliveries.messages.is_empty());
        let Some((getter, deliveries)) = getter.zip(deliveries) else {
            context.send(self.number, BasicGetEmpty::default());
            context.activity.count(Activity::FetchedNothing, 1);
            return Ok(());
        };

        let message = StoredMessage::delivered(deliveries, 0)?;
        let method = BasicGetOk {
            delivery_tag: self.open.unacked.next_tags(1),
            redelivered: deliveries.attempt > 1,
            exchange: message.exchange(&deliveries.topic),
            routing_key: message.routing_key(),
            message_count: to_count(pulled.remaining),
        };
        context.send_message(self.number, method, &message);
        let activity = if no_ack { Activity::FetchedWithoutAck } else { Activity::FetchedWithAck };
        self.record_sent(getter, method.delivery_tag, deliveries, activity, context);
        Ok(())
    }

    /// Acks messages that the client will not settle, or else remembers their tags.
    fn record_sent(
        &mut self,
        id: ConsumerId,
        first_tag: u64,
        deliveries: &Deliveries,
        activity: Activity,
        context: &mut Context,
    ) {
        let count = deliveries.messages.len() as u64;
        debug_assert!(count > 0, "the node delivers at least one message");
        let run = TagRun::new(first_tag, id, deliveries, context.now);
        context.count_delivered(self.number, &run, activity);

        if matches!(activity, Activity::DeliveredWithoutAck | Activity::FetchedWithoutAck) {
            context.operations.settle(self.number, id, run.settlement(Verdict::AutoAck));
        } else if let Some(consumer) = self.open.consumers.get_mut(id) {
            consumer.unsettled += count;

            let priority_max = consumer.priority_max;
            if priority_max == 0 {
                return self.add_unacked(run, context);
            }

            for (tag, index) in (first_tag..).zip(0..deliveries.messages.len()) {
                let priority = StoredMessage::delivered(deliveries, index)
                    .map_or(0, |message| message.priority().min(priority_max));
                self.add_unacked(TagRun { count: 1, priority, ..run.starting_at(tag) }, context);
            }
        }
    }
}

/// Tells a link what the properties of the next message cannot express.
fn announce_form(channel: u16, message: &StoredMessage<'_>, context: &mut Context) {
    /// The size of a `link.skeleton` frame without the skeleton.
    const OVERHEAD_BYTES: usize = 16;

    if message.is_native() {
        context.send(channel, LinkNative {});
    }

    let skeleton = message.skeleton();
    if (1..=context.frame_max - OVERHEAD_BYTES).contains(&skeleton.len()) {
        context.send(channel, LinkSkeleton { skeleton: LongString(skeleton) });
    }
}
