//! Attaches consumers to a queue, changes their mode, and closes them.

use super::kept_leases::KeptLeases;
use crate::context::Context;
use crate::op::applied::Effect;
use crate::op::settlement::LeaseRange;
use crate::op::{ConsumerIdentity, ConsumerMode};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{Consumer, Consumers, Queue, SendWindow};
use quorate_topology::QueueType;
use quorate_types::{ConsumerId, Limits, Millis, NodeId};
use std::collections::BTreeSet;

/// A consumer that asks to be attached. [`crate::VhostOp::Attach`] describes the fields.
#[derive(Clone, Copy)]
pub(crate) struct NewConsumer<'a> {
    pub(crate) id: ConsumerId,
    /// The node that owns the session in `id`.
    pub(crate) node: NodeId,
    pub(crate) credit: u32,
    pub(crate) priority: i32,
    pub(crate) identity: Option<ConsumerIdentity>,
    pub(crate) mode: ConsumerMode,
    pub(crate) held: &'a [LeaseRange],
    /// See [`Consumer::suspended_after`].
    pub(crate) suspended_after: Option<u64>,
}

impl Queue {
    /// Checks that a consumer may attach. Returns the consumer with the same identity, which it would replace.
    pub(crate) fn check_attach(
        &self,
        new: &NewConsumer<'_>,
        consumers: &Consumers,
        limits: &Limits,
    ) -> Result<Option<ConsumerId>, OpError> {
        let former = self.consumer_with_identity(new.identity, consumers)?;
        self.check_exclusivity(new.mode, former, consumers)?;

        let replaced = usize::from(former.is_some_and(|former| self.is_attached(former)));
        let others = self.attached_count() - replaced;
        let max = limits.consumers_max;
        refuse_if!(others >= max as usize, Limit::Consumers { queue: self.name.clone(), max });
        Ok(former)
    }

    /// Attaches a consumer that has passed [`Self::check_attach`]. It inherits `former_order` and `kept` from the consumer that
    /// it replaces. The caller must store the result, and update the index of lifetimes.
    pub(crate) fn attach(
        &mut self,
        new: NewConsumer<'_>,
        former_order: Option<u64>,
        kept: KeptLeases,
        ctx: &mut Context,
    ) -> Consumer {
        let NewConsumer { id, node, credit, priority, identity, mode, suspended_after, .. } = new;

        self.attach_count += u64::from(matches!(mode, ConsumerMode::Normal | ConsumerMode::Exclusive));
        if !mode.is_passive() {
            self.activity.last_progress = ctx.now;
        }

        let ignores_priority =
            self.config.queue_type == QueueType::Classic && self.config.kind.has_single_active_consumer();
        let mut consumer = Consumer {
            id,
            node,
            queue: self.id,
            credit,
            send_window: SendWindow::first(&ctx.limits, ctx.version),
            priority,
            attach_order: former_order.unwrap_or(self.attach_count),
            identity,
            mode,
            suspended_after,
            ..Consumer::default()
        };
        if ignores_priority && !consumer.is_move(ctx.version) {
            consumer.priority = 0;
        }
        kept.give_to(&mut consumer, self, ctx);

        self.add_consumer(&consumer);
        if let Some(identity) = identity {
            self.identities.insert(identity.token, id);
        }

        ctx.touch(consumer.row_key());
        ctx.touch_queue(self.id);
        consumer
    }

    /// Makes a consumer passive. The caller must update the index of lifetimes.
    pub(crate) fn make_passive(&mut self, consumer: &mut Consumer, ctx: &mut Context) {
        self.remove_consumer(consumer, ctx.now);
        consumer.mode =
            if consumer.mode.only_forwards() { ConsumerMode::PassiveLink } else { ConsumerMode::Passive };
        self.add_consumer(consumer);

        ctx.touch(consumer.row_key());
        ctx.touch_queue(self.id);
    }

    /// Like [`Self::remove_consumer`], but the queue remembers the consumer until its leases are requeued.
    pub(crate) fn close_consumer(&mut self, consumer: &Consumer, now: Millis) {
        self.remove_consumer(consumer, now);
        self.closed_consumers.insert(consumer.id);
    }

    /// Closes and removes the attached consumers of a deleted queue. Returns the consumers that were closed before, which the
    /// caller must remove.
    pub(crate) fn close_all_consumers(
        &mut self,
        consumers: &mut Consumers,
        ctx: &mut Context,
    ) -> BTreeSet<ConsumerId> {
        let refusal = OpError::QueueDeleted(self.name.clone());

        self.with_credit.clear();
        self.with_full_window.clear();
        self.standby_order.clear();
        self.identities.clear();
        let mut attached = std::mem::take(&mut self.consumers);
        attached.append(&mut self.passive_consumers);

        for consumer in attached {
            let Some(removed) = consumers.remove(&consumer) else { continue };
            ctx.touch(removed.row_key());
            ctx.cancel_deliveries(consumer);
            ctx.effects.push(Effect::CloseConsumer {
                node: removed.node,
                consumer,
                refusal: refusal.clone(),
            });
        }
        std::mem::take(&mut self.closed_consumers)
    }

    /// The consumer that has the same identity, if any. Refuses an identity with an outdated epoch.
    fn consumer_with_identity(
        &self,
        identity: Option<ConsumerIdentity>,
        consumers: &Consumers,
    ) -> Result<Option<ConsumerId>, OpError> {
        let Some(ConsumerIdentity { token, epoch }) = identity else { return Ok(None) };
        let former = self.identities.get(&token).copied();

        let current = former.and_then(|id| consumers.get(&id)?.identity).map_or(0, |known| known.epoch);
        refuse_if!(epoch < current, Invalid::StaleEpoch { epoch, current });
        Ok(former)
    }

    /// Refuses a second consumer if the new consumer or the attached one is exclusive. `former` is
    /// the consumer that the new one replaces.
    fn check_exclusivity(
        &self,
        mode: ConsumerMode,
        former: Option<ConsumerId>,
        consumers: &Consumers,
    ) -> Result<(), OpError> {
        if mode.is_passive() {
            return Ok(());
        }

        // An exclusive consumer is alone, so it is enough to look at one other consumer.
        let other = self.consumers.iter().find(|id| Some(**id) != former);
        let Some(other) = other.and_then(|id| consumers.get(id)) else { return Ok(()) };

        let is_exclusive = mode == ConsumerMode::Exclusive || other.mode == ConsumerMode::Exclusive;
        refuse_if!(is_exclusive, OpError::ConsumerExclusive { queue: self.name.clone(), consumer: other.id });
        Ok(())
    }
}
