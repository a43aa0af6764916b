//! The attached consumers of one AMQP connection, and the reading of their messages.

use crate::event::{Attachment, Events, OpenEvent, wait_for};
use crate::lines::Lines;
use crate::slot::{Mode, Slot, Turn, limit_credit};
use crate::virtual_host::{VirtualHost, unavailable};
use futures::FutureExt;
use futures::future::join_all;
use quorate_amqp::topology::QueueDeclaration;
use quorate_amqp::{AttachedConsumer, ConsumeRequest, Exception, Protocol};
use quorate_machine::VhostOp;
use quorate_types::{ConsumerId, QueueName, Refusal};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The most calls of `basic.get` that a connection runs at a time. Each can read a message of the largest size, whether or not
/// the client reads its socket.
const GETS_MAX: usize = 16;

/// The consumers of all channels. Removing one detaches it.
pub(crate) struct Consumers {
    virtual_host: Arc<VirtualHost>,
    slots: BTreeMap<ConsumerId, Slot>,
    /// The consumers that have granted messages, in the order of their turns. Some may have been removed since.
    ready: VecDeque<ConsumerId>,
    lines: Lines,
    /// See [`Turn::awaiting_socket`]. Some may have been removed since.
    awaiting_socket: VecDeque<ConsumerId>,
    running_gets: usize,
}

impl Consumers {
    pub(crate) fn new(virtual_host: Arc<VirtualHost>) -> Self {
        Self {
            virtual_host,
            slots: BTreeMap::new(),
            ready: VecDeque::new(),
            lines: Lines::default(),
            awaiting_socket: VecDeque::new(),
            running_gets: 0,
        }
    }

    pub(crate) fn consume(&self, channel: u16, request: ConsumeRequest, events: &Events) {
        let virtual_host = Arc::clone(&self.virtual_host);

        wait_for(events, async move {
            OpenEvent::Attached { channel, result: virtual_host.consume(request).await }
        });
    }

    pub(crate) fn consume_replies(
        &self,
        channel: u16,
        queue: QueueDeclaration,
        credit: u32,
        events: &Events,
    ) {
        let virtual_host = Arc::clone(&self.virtual_host);

        wait_for(events, async move {
            OpenEvent::Attached { channel, result: virtual_host.consume_replies(&queue, credit).await }
        });
    }

    /// The consumer submits the credit in its next turn.
    pub(crate) fn set_credit(&mut self, id: ConsumerId, credit: u32) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.attachment
                .consumer
                .request_credit(limit_credit(credit, slot.attachment.names.counts_deliveries));
            self.ready.push_back(id);
        }
    }

    /// Submits the credit at once, unless the consumer must do that in its next turn.
    pub(crate) fn set_link_credit(
        &mut self,
        id: ConsumerId,
        credit: u32,
        protocol: &dyn Protocol,
        events: &Events,
    ) {
        if self.slots.get_mut(&id).is_some_and(|slot| slot.set_link_credit(credit, protocol, events)) {
            self.ready.push_back(id);
        }
    }

    pub(crate) fn record_link_credit_answered(&mut self, id: ConsumerId, is_applied: bool) {
        if self.slots.get_mut(&id).is_some_and(|slot| slot.record_link_credit_answered(is_applied)) {
            self.ready.push_back(id);
        }
    }

    pub(crate) fn drain(&mut self, id: ConsumerId, number: u64, events: &Events) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.begin_drain(number, events);
        }
    }

    pub(crate) fn record_caught_up(&mut self, id: ConsumerId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.record_caught_up();
            self.ready.push_back(id);
        }
    }

    pub(crate) fn cancel(&mut self, channel: u16, consumer: ConsumerId, events: &Events) {
        if let Some(slot) = self.slots.get_mut(&consumer) {
            slot.mode = Mode::Stopping;
            self.lines.leave(slot.channel, consumer);
        }

        let virtual_host = Arc::clone(&self.virtual_host);
        wait_for(events, async move {
            match virtual_host.call(VhostOp::MakePassive { consumer }).await {
                // The virtual host refuses only if the queue was deleted, which has the same result.
                Ok(_) => OpenEvent::Cancelled { channel, consumer },
                Err(exception) => OpenEvent::Replied { channel, result: Err(exception) },
            }
        });
    }

    /// The call owns the passive consumer until it ends.
    pub(crate) fn get(
        &mut self,
        channel: u16,
        queue: QueueName,
        getter: Option<ConsumerId>,
        events: &Events,
    ) {
        let virtual_host = Arc::clone(&self.virtual_host);
        let mut getter = getter.and_then(|id| self.remove(id));
        self.running_gets += 1;

        wait_for(events, async move {
            let result = virtual_host.get(&queue, &mut getter).await.map(Box::new);
            OpenEvent::Pulled { channel, getter, result }
        });
    }

    /// Submits the detaches at once. The returned future waits for their answers.
    pub(crate) fn detach(
        &mut self,
        consumers: Vec<ConsumerId>,
    ) -> impl Future<Output = Result<(), Exception>> + Send + use<> {
        let attachments = consumers.into_iter().filter_map(|id| self.remove(id));
        let detaches = join_all(attachments.map(|attachment| attachment.consumer.detach()));

        // A final refusal means that the virtual host has already detached the consumer.
        detaches.map(|results| {
            match results.into_iter().filter_map(Result::err).find(Refusal::is_retryable) {
                Some(refusal) => Err(unavailable(&refusal)),
                None => Ok(()),
            }
        })
    }

    pub(crate) fn detach_all(&mut self) -> impl Future<Output = Result<(), Exception>> + Send + use<> {
        self.detach(self.slots.keys().copied().collect())
    }

    pub(crate) fn remove(&mut self, id: ConsumerId) -> Option<Attachment> {
        self.remove_slot(id).map(|slot| slot.attachment)
    }

    fn remove_slot(&mut self, id: ConsumerId) -> Option<Slot> {
        let slot = self.slots.remove(&id)?;
        self.lines.leave(slot.channel, id);

        Some(slot)
    }

    pub(crate) fn add_active(
        &mut self,
        channel: u16,
        attachment: Attachment,
        events: &Events,
    ) -> AttachedConsumer {
        let names = *attachment.names.clone();
        self.slots.insert(names.id, Slot::new(channel, attachment, Mode::Active, events));
        names
    }

    pub(crate) fn may_start_get(&self) -> bool {
        self.running_gets < GETS_MAX
    }

    /// Takes back the passive consumer of a `basic.get` that has ended.
    pub(crate) fn finish_get(&mut self, channel: u16, getter: Option<Attachment>, events: &Events) {
        self.running_gets -= 1;

        if let Some(attachment) = getter {
            self.slots.insert(attachment.names.id, Slot::new(channel, attachment, Mode::Passive, events));
        }
    }

    /// Gives a cancelled consumer a turn, in which it releases its unsent messages.
    pub(crate) fn record_passive(&mut self, id: ConsumerId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.mode = Mode::Passive;
            self.record_ready(id);
        }
    }

    pub(crate) fn record_ready(&mut self, id: ConsumerId) {
        self.ready.push_back(id);
    }

    pub(crate) fn record_credit_changed(&mut self, id: ConsumerId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.is_changing_credit = false;
            self.ready.push_back(id);
        }
    }

    /// Pauses a consumer whose channel still has no room for it.
    pub(crate) fn record_hold_ended(&mut self, id: ConsumerId) {
        if let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.mode == Mode::Held) {
            slot.mode = Mode::Paused;
            self.ready.push_back(id);
        }
    }

    /// On each channel that has room again, resumes the consumer that has waited longest.
    pub(crate) fn resume_waiting(&mut self, protocol: &dyn Protocol) {
        for id in self.lines.firsts() {
            if let Some(slot) = self.slots.get_mut(&id)
                && matches!(slot.mode, Mode::Held | Mode::Paused)
                && protocol.room(slot.channel, id) != Some(0)
            {
                slot.mode = Mode::Active;
                self.ready.push_back(id);
            }
        }
    }

    /// Handles a consumer that the virtual host or the node has closed.
    pub(crate) fn record_closed(&mut self, id: ConsumerId, refusal: &Refusal, protocol: &mut dyn Protocol) {
        let Some(slot) = self.remove_slot(id) else { return };

        if self.virtual_host.is_queue_deletion(refusal) {
            protocol.queue_deleted(slot.channel, id);
        } else if let Err(exception) = self.virtual_host.check_access() {
            protocol.abort(exception);
        } else if let Some(Err(exception)) =
            slot.attachment.consumer.permission_name().map(|queue| self.virtual_host.check_may_consume(queue))
        {
            protocol.close_channel(slot.channel, exception);
        } else if self.virtual_host.handle.is_draining() {
            protocol.drain(unavailable(refusal));
        } else {
            protocol.abort(unavailable(refusal));
        }
    }

    /// Closes each channel that consumes from a queue which its user may no longer read. A consumer that waits for room would notice that
    /// only later.
    pub(crate) fn check_permissions(&self, protocol: &mut dyn Protocol) {
        for slot in self.slots.values() {
            if let Some(queue) = slot.attachment.consumer.permission_name()
                && let Err(exception) = self.virtual_host.check_may_consume(queue)
            {
                protocol.close_channel(slot.channel, exception);
            }
        }
    }

    /// Whether [`Self::deliver`] has work now.
    pub(crate) fn has_work(&self, socket_has_room: bool) -> bool {
        !self.ready.is_empty() || (socket_has_room && !self.awaiting_socket.is_empty())
    }

    /// Gives consumers their turns. They read about `bytes_max` bytes of messages in total.
    ///
    /// # Errors
    /// The node cannot deliver.
    pub(crate) async fn deliver(
        &mut self,
        protocol: &mut dyn Protocol,
        bytes_max: usize,
        events: &mut Events,
    ) -> Result<(), Refusal> {
        let mut turn = Turn {
            protocol,
            lines: &mut self.lines,
            awaiting_socket: &mut self.awaiting_socket,
            events,
            bytes_left: bytes_max,
        };

        loop {
            let resumed = turn.awaiting_socket.pop_front_if(|_| turn.bytes_left > 0);
            let Some(id) = resumed.or_else(|| self.ready.pop_front()) else { return Ok(()) };
            let Some(slot) = self.slots.get_mut(&id) else { continue };

            if resumed.is_some() {
                slot.awaits_socket = false;
            }
            // A drain that finds nothing must end before its credit is submitted.
            slot.continue_drain(&mut turn);
            if slot.take_turn(&mut turn).await? || slot.continue_drain(&mut turn) {
                self.ready.push_back(id);
            }
        }
    }
}
