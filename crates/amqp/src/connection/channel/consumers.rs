//! The consumers of a channel.
//!
//! Every unacked message is leased to a consumer, and a detach would requeue it. So `basic.get` uses a passive consumer,
//! the *getter* of its queue, and a cancelled consumer is only *retired*: it is detached after its last settle.

use super::Context;
use super::prefetch::Prefetch;
use crate::request::{AttachedConsumer, Request};
use quorate_machine::ConsumerToken;
use quorate_topology::is_reply_address;
use quorate_types::{ConsumerId, QueueName};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most getters of a channel. A client that polls more queues makes the node attach its getters again.
const GETTERS_MAX: usize = 64;

/// The attached consumers of a channel.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_id: BTreeMap<ConsumerId, Consumer>,
    by_tag: BTreeMap<Box<[u8]>, ConsumerId>,
    getters: BTreeMap<QueueName, ConsumerId>,
}

#[derive(Debug)]
pub(super) struct Consumer {
    /// The queue that the consumer is attached to.
    pub(super) queue: QueueName,
    pub(super) token: ConsumerToken,
    pub(super) role: Role,
    may_lose_leases: bool,
    pub(super) ack_timeout: Option<Duration>,
    has_own_timeout: bool,
    pub(super) has_retry_type: bool,
    pub(super) priority_max: u8,
    /// Number of delivered messages whose settlement is not yet submitted.
    pub(super) unsettled: u64,
}

#[derive(Debug)]
pub(super) enum Role {
    /// Created by `basic.consume`. With `no_ack`, the server acks each message when it sends it.
    Active {
        tag: Box<[u8]>,
        no_ack: bool,
        /// The consumer's own limit.
        prefetch: Prefetch,
    },
    Getter,
    Retired,
}

impl Consumers {
    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn active_count(&self) -> usize {
        self.by_tag.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ConsumerId, &Consumer)> {
        self.by_id.iter().map(|(id, consumer)| (*id, consumer))
    }

    /// The queue in which the channel receives direct replies, if it consumes from the pseudo-queue.
    pub(super) fn reply_address(&self) -> Option<&QueueName> {
        let active = self.by_tag.values().filter_map(|id| self.by_id.get(id));

        active.map(|consumer| &consumer.queue).find(|queue| is_reply_address(queue))
    }

    pub(super) fn into_ids(self) -> Vec<ConsumerId> {
        self.by_id.into_keys().collect()
    }

    /// Returns `None` if the consumer's queue was deleted.
    pub(super) fn get(&self, id: ConsumerId) -> Option<&Consumer> {
        self.by_id.get(&id)
    }

    pub(super) fn get_mut(&mut self, id: ConsumerId) -> Option<&mut Consumer> {
        self.by_id.get_mut(&id)
    }

    pub(super) fn with_tag(&self, tag: &[u8]) -> Option<ConsumerId> {
        self.by_tag.get(tag).copied()
    }

    pub(super) fn getter(&self, queue: &QueueName) -> Option<ConsumerId> {
        self.getters.get(queue).copied()
    }

    pub(super) fn add_active(
        &mut self,
        attached: AttachedConsumer,
        queue: QueueName,
        tag: Box<[u8]>,
        no_ack: bool,
        prefetch: Prefetch,
    ) {
        self.by_tag.insert(tag.clone(), attached.id);
        self.add(attached, queue, Role::Active { tag, no_ack, prefetch });
    }

    /// Makes a consumer the getter of its queue, unless it already is.
    pub(super) fn set_getter(&mut self, attached: AttachedConsumer, queue: QueueName, context: &mut Context) {
        match self.getter(&queue) {
            Some(id) if id == attached.id => return,
            // The node replaces a getter only if its queue was deleted.
            Some(id) => self.record_queue_deleted(id, context),
            None => {}
        }

        if self.getters.len() >= GETTERS_MAX
            && let Some((_, id)) = self.getters.pop_first()
        {
            self.retire(id);
            self.record_settled(id, 0, context);
        }

        self.getters.insert(queue.clone(), attached.id);
        self.add(attached, queue, Role::Getter);
    }

    /// Applies the current timeouts of the queues. Returns whether the timeout of any consumer has changed.
    pub(super) fn update_ack_timeouts(
        &mut self,
        timeout_of_queue: impl Fn(&QueueName) -> Option<Duration>,
    ) -> bool {
        let mut has_changed = false;

        for consumer in self.by_id.values_mut().filter(|consumer| !consumer.has_own_timeout) {
            let timeout = timeout_of_queue(&consumer.queue);
            has_changed |= timeout != consumer.ack_timeout;
            consumer.ack_timeout = timeout;
        }
        has_changed
    }

    /// Frees the tag of a consumer, and keeps the consumer for its unsettled messages.
    pub(super) fn retire(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.remove(id) {
            self.by_id.insert(id, Consumer { role: Role::Retired, ..consumer });
        }
    }

    /// Forgets a consumer, so that a transaction can still settle its messages and publish their results, as in RabbitMQ.
    ///
    /// If the queue can take messages back, another consumer may have processed them. Such a consumer is only retired, so the
    /// virtual host refuses the commit.
    pub(super) fn record_queue_deleted(&mut self, id: ConsumerId, context: &mut Context) {
        if self.by_id.get(&id).is_some_and(|consumer| consumer.may_lose_leases) {
            self.retire(id);
            self.record_settled(id, 0, context);
        } else {
            self.remove(id);
        }
    }

    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<Consumer> {
        let consumer = self.by_id.remove(&id)?;

        match &consumer.role {
            Role::Active { tag, .. } => self.by_tag.remove(tag),
            Role::Getter => self.getters.remove(&consumer.queue),
            Role::Retired => None,
        };
        Some(consumer)
    }

    /// Records that the settlement of `count` messages was submitted, and detaches a retired consumer after its last one.
    pub(super) fn record_settled(&mut self, id: ConsumerId, count: u64, context: &mut Context) {
        let Some(consumer) = self.by_id.get_mut(&id) else { return };
        consumer.unsettled -= count;

        if consumer.unsettled == 0 && matches!(consumer.role, Role::Retired) {
            self.by_id.remove(&id);
            context.request(Request::Detach(id));
        }
    }

    fn add(&mut self, attached: AttachedConsumer, queue: QueueName, role: Role) {
        let AttachedConsumer {
            id,
            token,
            may_lose_leases,
            ack_timeout,
            has_own_timeout,
            has_retry_type,
            priority_max,
            stream_reader,
            ..
        } = attached;
        let queue = stream_reader.unwrap_or(queue);

        self.by_id.insert(
            id,
            Consumer {
                queue,
                token,
                role,
                may_lose_leases,
                ack_timeout,
                has_own_timeout,
                has_retry_type,
                priority_max,
                unsettled: 0,
            },
        );
    }
}
