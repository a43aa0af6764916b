//! The attached consumers of one AMQP connection, and the reading of their messages.

use super::event::{Attachment, Events, OpenEvent, wait_for};
use super::virtual_host::{VirtualHost, deliveries_of, unavailable};
use crate::data::consumer::ReadLimits;
use futures::FutureExt;
use futures::future::{AbortHandle, abortable, join_all};
use quorate_amqp::{AttachedConsumer, Connection, ConsumeRequest, Exception};
use quorate_machine::ShardOp;
use quorate_types::{ConsumerId, Refusal, SubscriptionName};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The most messages that one consumer gets before the next consumer of the connection has its turn.
const TURN_MESSAGES_MAX: u64 = 1_000;

/// The most calls of `basic.get` that a connection runs at a time. Each can read a message of the largest size, whether or not
/// the client reads its socket.
const GETS_MAX: usize = 16;

/// The consumers of all channels. Removing one detaches it.
pub(super) struct Consumers {
    virtual_host: Arc<VirtualHost>,
    slots: BTreeMap<ConsumerId, Slot>,
    /// The consumers that have granted messages, in the order of their turns. Some may have been removed since.
    ready: VecDeque<ConsumerId>,
    running_gets: usize,
}

struct Slot {
    channel: u16,
    attachment: Attachment,
    mode: Mode,
    /// Set while the connection waits for the consumer's messages.
    wait: Option<Wait>,
}

/// The handling of the messages that are granted to a consumer.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// They are sent to the client.
    Active,
    /// They stay unsent, because the consumer is about to be detached or to become passive.
    Stopping,
    /// They are released. The shard granted them before the consumer became passive.
    Passive,
}

/// Ends a wait for messages when it is dropped.
struct Wait(AbortHandle);

impl Drop for Wait {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Consumers {
    pub(super) fn new(virtual_host: Arc<VirtualHost>) -> Self {
        Self { virtual_host, slots: BTreeMap::new(), ready: VecDeque::new(), running_gets: 0 }
    }

    pub(super) fn consume(&self, channel: u16, request: ConsumeRequest, events: &Events) {
        let virtual_host = Arc::clone(&self.virtual_host);

        wait_for(events, async move {
            OpenEvent::Attached { channel, result: virtual_host.consume(request).await }
        });
    }

    pub(super) fn cancel(&mut self, channel: u16, consumer: ConsumerId, events: &Events) {
        if let Some(slot) = self.slots.get_mut(&consumer) {
            slot.mode = Mode::Stopping;
        }

        let virtual_host = Arc::clone(&self.virtual_host);
        wait_for(events, async move {
            match virtual_host.call(ShardOp::MakePassive { consumer }).await {
                // The shard refuses only if the queue was deleted, which has the same result.
                Ok(_) => OpenEvent::Cancelled { channel, consumer },
                Err(exception) => OpenEvent::Replied { channel, result: Err(exception) },
            }
        });
    }

    /// The call owns the passive consumer until it ends.
    pub(super) fn get(
        &mut self,
        channel: u16,
        queue: SubscriptionName,
        getter: Option<ConsumerId>,
        events: &Events,
    ) {
        let virtual_host = Arc::clone(&self.virtual_host);
        let mut getter = getter.and_then(|id| self.remove(id));
        self.running_gets += 1;

        wait_for(events, async move {
            let result = virtual_host.get(&queue, &mut getter).await;
            OpenEvent::Pulled { channel, getter, result }
        });
    }

    /// Submits the detaches at once. The returned future waits for their answers.
    pub(super) fn detach(
        &mut self,
        consumers: Vec<ConsumerId>,
    ) -> impl Future<Output = Result<(), Exception>> + Send + use<> {
        let attachments = consumers.into_iter().filter_map(|id| self.remove(id));
        let detaches = join_all(attachments.map(|attachment| attachment.consumer.detach()));

        // A final refusal means that the shard has already detached the consumer.
        detaches.map(|results| {
            match results.into_iter().filter_map(Result::err).find(Refusal::is_retryable) {
                Some(refusal) => Err(unavailable(&refusal)),
                None => Ok(()),
            }
        })
    }

    pub(super) fn detach_all(&mut self) -> impl Future<Output = Result<(), Exception>> + Send + use<> {
        self.detach(self.slots.keys().copied().collect())
    }

    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<Attachment> {
        self.slots.remove(&id).map(|slot| slot.attachment)
    }

    pub(super) fn add_active(
        &mut self,
        channel: u16,
        attachment: Attachment,
        events: &Events,
    ) -> AttachedConsumer {
        let names = attachment.names;
        self.add(Slot { channel, attachment, mode: Mode::Active, wait: None }, events);
        names
    }

    pub(super) fn may_start_get(&self) -> bool {
        self.running_gets < GETS_MAX
    }

    /// Takes back the passive consumer of a `basic.get` that has ended.
    pub(super) fn finish_get(&mut self, channel: u16, getter: Option<Attachment>, events: &Events) {
        self.running_gets -= 1;

        if let Some(attachment) = getter {
            self.add(Slot { channel, attachment, mode: Mode::Passive, wait: None }, events);
        }
    }

    fn add(&mut self, mut slot: Slot, events: &Events) {
        slot.wait_for_messages(events);
        self.slots.insert(slot.attachment.names.id, slot);
    }

    /// Gives a cancelled consumer a turn, in which it releases its unsent messages.
    pub(super) fn record_passive(&mut self, id: ConsumerId) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.mode = Mode::Passive;
            self.record_ready(id);
        }
    }

    pub(super) fn record_ready(&mut self, id: ConsumerId) {
        self.ready.push_back(id);
    }

    /// Handles a consumer that the shard or the node has closed.
    pub(super) fn record_closed(&mut self, id: ConsumerId, refusal: &Refusal, protocol: &mut Connection) {
        let Some(slot) = self.slots.remove(&id) else { return };

        if self.virtual_host.is_queue_deletion(refusal) {
            protocol.queue_deleted(slot.channel, id);
        } else if slot.attachment.consumer.gateway().is_draining() {
            protocol.drain(unavailable(refusal));
        } else {
            protocol.abort(unavailable(refusal));
        }
    }

    pub(super) fn record_ack(&self, id: ConsumerId) {
        if let Some(slot) = self.slots.get(&id) {
            slot.attachment.consumer.record_ack();
        }
    }

    /// Closes each channel that consumes from a queue which its user may no longer read.
    pub(super) fn check_permissions(&self, protocol: &mut Connection) {
        for slot in self.slots.values().filter(|slot| slot.mode == Mode::Active) {
            if let Err(exception) =
                self.virtual_host.check_may_consume(&slot.attachment.consumer.details().subscription)
            {
                protocol.close_channel(slot.channel, exception);
            }
        }
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Gives ready consumers their turns, until about `bytes_max` bytes of messages are read.
    ///
    /// # Errors
    /// The node cannot deliver.
    pub(super) async fn deliver(
        &mut self,
        protocol: &mut Connection,
        bytes_max: usize,
        events: &mut Events,
    ) -> Result<(), Refusal> {
        let mut bytes = 0;

        while bytes < bytes_max
            && let Some(id) = self.ready.pop_front()
        {
            let Some(slot) = self.slots.get_mut(&id) else { continue };

            match slot.mode {
                Mode::Active => bytes += slot.deliver(protocol, bytes_max - bytes).await?,
                Mode::Passive => slot.attachment.consumer.release_unsent().await?,
                Mode::Stopping => {}
            }

            match slot.mode {
                Mode::Stopping => {}
                Mode::Active if slot.attachment.consumer.has_runs() => self.ready.push_back(id),
                Mode::Active | Mode::Passive => slot.wait_for_messages(events),
            }
        }
        Ok(())
    }
}

impl Slot {
    fn wait_for_messages(&mut self, events: &Events) {
        let consumer = self.attachment.names.id;
        let (granted, handle) = abortable(self.attachment.consumer.ready());
        self.wait = Some(Wait(handle));

        wait_for(events, async move {
            granted
                .await
                .map_or(OpenEvent::ConsumerRemoved, |result| OpenEvent::ConsumerReady { consumer, result })
        });
    }

    /// Returns the number of bytes that were read.
    async fn deliver(&mut self, protocol: &mut Connection, bytes_max: usize) -> Result<usize, Refusal> {
        let consumer = &mut self.attachment.consumer;
        let runs = consumer.read(ReadLimits { messages_max: TURN_MESSAGES_MAX, bytes_max }).await?;
        let bytes = runs.iter().map(|run| run.messages.bytes).sum();

        for run in runs {
            let sent = run.granted_end();
            if !protocol.deliver(self.channel, consumer.id(), &deliveries_of(run)) {
                self.mode = Mode::Stopping;
                break;
            }
            consumer.set_sent(sent);
        }
        Ok(bytes)
    }
}
