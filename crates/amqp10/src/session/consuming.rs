//! Sends the messages of consumers.

use super::link::{Consumer, Sender};
use super::outbox::Outgoing;
use super::{Phase, Session};
use crate::fault::{Fault, RESOURCE_DELETED};
use crate::message::Encoder;
use quorate_amqp::Deliveries;
use quorate_amqp::protocol::{Context, TagRun};
use quorate_machine::Verdict;
use quorate_types::ConsumerId;
use quorate_wire::Activity;

impl Session {
    /// How many more messages the client's session window allows, if each has one frame.
    pub(crate) fn room(&self) -> u64 {
        self.outbox.window().into()
    }

    pub(crate) fn link_credit(&self, id: ConsumerId) -> Option<u64> {
        self.consumer(id).map(|(sender, _)| sender.credit.left.into())
    }

    pub(crate) fn unsettled(&self, id: ConsumerId) -> u64 {
        self.consumer(id).map_or(0, |(_, consumer)| consumer.unsettled)
    }

    pub(super) fn consumer(&self, id: ConsumerId) -> Option<(&Sender, &Consumer)> {
        self.links.get(self.handles.get(&id)?)?.as_consumer()
    }

    /// Returns whether the messages were taken.
    pub(crate) fn deliver(
        &mut self,
        id: ConsumerId,
        deliveries: &Deliveries,
        context: &mut Context,
    ) -> Result<bool, Fault> {
        let (Phase::Open, Some((sender, consumer))) = (&self.phase, self.consumer(id)) else {
            return Ok(false);
        };
        let handle = self.handles[&id];
        let is_presettled = consumer.is_presettled;
        let bytes_max = sender.message_bytes_max;

        // The tags count from 0 here. The outbox assigns the real ones.
        let run = TagRun::new(0, id, deliveries, context.now);
        if !is_presettled {
            context.schedule_ack_check(&run, consumer.attached.ack_timeout);
        }

        let mut encoder = Encoder::default();
        for index in 0..deliveries.messages.len() {
            let rest = run.starting_at(index as u64);
            let lease = (!is_presettled).then_some(TagRun { count: 1, ..rest });
            let message =
                encoder.encode(deliveries, index).map(|encoded| Outgoing::new(handle, encoded, lease));

            let fault = match message {
                Ok(message) if message.len() as u64 <= bytes_max => {
                    self.outbox.send(message, context);
                    continue;
                }
                Ok(message) => Fault::too_large("message", message.len(), bytes_max),
                Err(exception) => Fault::from(exception),
            };
            if fault.closes_connection() {
                return Err(fault);
            }
            self.record_sent(handle, TagRun { count: index as u64, ..run }, context);

            // The client has not seen the other messages, so they keep their attempt.
            context.operations.settle(self.channel, id, rest.settlement(Verdict::Release));
            context.report(&fault.exception);
            self.detach(handle, &fault, context);
            return Ok(true);
        }

        self.record_sent(handle, run, context);
        Ok(true)
    }

    /// Spends the link's credit, and acks the messages that the client will not settle.
    fn record_sent(&mut self, handle: u32, run: TagRun, context: &mut Context) {
        let channel = self.channel;
        let Some(sender) = self.sender(handle).filter(|_| run.count > 0) else { return };
        sender.credit.spend(run.count.try_into().unwrap_or(u32::MAX));

        let Some(consumer) = sender.consumer() else { return };
        let activity =
            if consumer.is_presettled { Activity::DeliveredWithoutAck } else { Activity::DeliveredWithAck };
        context.count_delivered(channel, &run, activity);

        if consumer.is_presettled {
            sender.update_consumer_credit(context);
            context.operations.settle(channel, run.consumer, run.settlement(Verdict::AutoAck));
        } else {
            consumer.unsettled += run.count;
        }
    }

    /// Closes the link of a consumer that the virtual host has detached.
    pub(crate) fn queue_deleted(&mut self, id: ConsumerId, context: &mut Context) -> Result<(), Fault> {
        if let Some((_, consumer)) = self.consumer(id) {
            let fault = Fault::new(RESOURCE_DELETED, format_args!("queue '{}' was deleted", consumer.queue));
            self.detach(self.handles[&id], &fault, context);
        }

        Ok(())
    }
}
