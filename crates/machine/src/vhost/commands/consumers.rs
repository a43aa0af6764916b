//! Attaches and detaches consumers, and changes their credit and mode.
//!
//! A consumer that reconnects presents the same [`ConsumerIdentity`] and *takes over* from its former self: the former
//! consumer is detached, and the new one inherits its place in the order in which consumers attached. It also
//! inherits the leases that it says it still holds.

use super::kept_leases::KeptLeases;
use crate::context::{Context, STEPS_PER_LEASE};
use crate::expected::Expected;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op::settlement::LeaseRange;
use crate::op::{ConsumerIdentity, ConsumerMode};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::{Consumer, Queue, SendWindow, VhostState};
use quorate_topology::{QueueKind, QueueType};
use quorate_types::{ConsumerId, NodeId, QueueId, QueueName, simulation};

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

impl VhostState {
    /// Attaches a consumer to a queue. A refused attach changes nothing; in particular, it takes over no
    /// consumer.
    pub(crate) fn attach(&mut self, new: NewConsumer<'_>, name: &QueueName, ctx: &mut Context) -> Reply {
        let NewConsumer { id, node, credit, priority, identity, mode, held, suspended_after } = new;
        let max = ctx.limits.credit_max;
        let has_valid_credit = mode.is_passive() || (1..=max).contains(&credit);
        refuse_if!(!has_valid_credit, Invalid::Credit { credit, max });

        let queue = self.queue_id(name)?;
        refuse_if!(self.consumers.contains_key(&id), Invalid::ConsumerAttached(id));
        let identity =
            identity.filter(|_| !simulation::bug_enabled("ignore the identity of a reattaching consumer"));
        let former = self.consumer_with_identity(queue, identity)?;

        let state = self.named_queue(name)?;
        self.check_exclusivity(state, mode, former)?;
        let replaced = usize::from(former.is_some_and(|former| state.is_attached(former)));
        let others = state.attached_count() - replaced;
        let max = ctx.limits.consumers_max;
        refuse_if!(others >= max as usize, Limit::Consumers { queue: name.clone(), max });

        self.check_held_ranges(former, held, ctx)?;

        // A passive consumer holds its messages next to the active one. If it kept them in another mode, two would be active.
        let was_passive = former.and_then(|id| self.consumers.get(&id)).is_some_and(Consumer::is_passive);
        let becomes_rival =
            was_passive && !mode.is_passive() && state.config.kind.has_single_active_consumer();
        let held = if becomes_rival { &[] } else { held };

        let former_order = former.and_then(|former| Some(self.consumers.get(&former)?.attach_order));
        let kept = former.map(|former| self.take_over(former, id, held, ctx)).unwrap_or_default();

        let Some(state) = self.queues.get_mut(&queue).expected() else {
            return Ok(Answer::Done);
        };
        state.attach_count += u64::from(matches!(mode, ConsumerMode::Normal | ConsumerMode::Exclusive));
        if !mode.is_passive() {
            state.activity.last_progress = ctx.now;
        }
        let attach_order = former_order.unwrap_or(state.attach_count);
        let ignores_priority =
            state.config.queue_type == QueueType::Classic && state.config.kind.has_single_active_consumer();
        let priority = if ignores_priority { 0 } else { priority };
        let mut consumer = Consumer {
            id,
            node,
            queue,
            credit,
            send_window: SendWindow::new(&ctx.limits),
            priority,
            attach_order,
            identity,
            mode,
            suspended_after,
            ..Consumer::default()
        };

        kept.give_to(&mut consumer, state, ctx);
        let kept = consumer.outstanding;

        state.add_consumer(&consumer);
        if let Some(identity) = identity {
            state.identities.insert(identity.token, id);
        }
        self.lifetimes.update(state);
        ctx.touch(consumer.row_key());
        ctx.touch_queue(queue);
        self.consumers.insert(id, consumer);
        Ok(if kept == 0 { Answer::Done } else { Answer::Resumed { kept } })
    }

    /// Refuses a second consumer if the queue, the new consumer or the attached one is exclusive. `former` is
    /// the consumer that the new one replaces.
    fn check_exclusivity(
        &self,
        queue: &Queue,
        mode: ConsumerMode,
        former: Option<ConsumerId>,
    ) -> Result<(), OpError> {
        if mode.is_passive() {
            return Ok(());
        }

        // An exclusive consumer is alone, so it is enough to look at one other consumer.
        let other = queue.consumers.iter().find(|id| Some(**id) != former);
        let Some(other) = other.and_then(|id| self.consumers.get(id)) else { return Ok(()) };
        let name = &queue.name;

        if queue.config.kind == QueueKind::Exclusive {
            return Err(OpError::QueueExclusive { queue: name.clone(), consumer: other.id });
        }
        if mode == ConsumerMode::Exclusive || other.mode == ConsumerMode::Exclusive {
            return Err(OpError::ConsumerExclusive { queue: name.clone(), consumer: other.id });
        }
        Ok(())
    }

    /// The consumer of the queue that has the same identity, if any. Refuses an identity with an outdated epoch.
    fn consumer_with_identity(
        &self,
        queue: QueueId,
        identity: Option<ConsumerIdentity>,
    ) -> Result<Option<ConsumerId>, OpError> {
        let Some(ConsumerIdentity { token, epoch }) = identity else { return Ok(None) };
        let former = self.queues.get(&queue).and_then(|s| s.identities.get(&token)).copied();
        let current = former.and_then(|id| self.consumers.get(&id)?.identity).map_or(0, |known| known.epoch);
        refuse_if!(epoch < current, Invalid::StaleEpoch { epoch, current });
        Ok(former)
    }

    /// Detaches a consumer that is attaching again as `id`, and returns the leases in `held`.
    ///
    /// Its other leases are requeued in this log entry, before the new consumer is granted any; otherwise it would
    /// receive later messages first. As with a detach, its credit bounds the work. It is unknown which messages were
    /// written to the old connection, so all of them count as an attempt.
    pub(super) fn take_over(
        &mut self,
        former: ConsumerId,
        id: ConsumerId,
        held: &[LeaseRange],
        ctx: &mut Context,
    ) -> KeptLeases {
        let Some(consumer) = self.consumers.get(&former).expected() else { return KeptLeases::default() };
        let queue = self.queues.get(&consumer.queue);
        if queue.is_some_and(|s| s.is_attached(former)) {
            simulation::reached("attached consumer taken over");
            let refusal = OpError::ConsumerReplaced(id);
            ctx.effects.push(Effect::CloseConsumer { node: consumer.node, consumer: former, refusal });
        }

        let kept = self.take_held_leases(former, held, ctx);
        self.detach(former, u64::MAX, ctx);
        self.forget_session_if_empty(former.session);
        kept
    }

    /// Detaches a consumer and requeues its leased messages at their old positions.
    ///
    /// Succeeds without effect if the consumer is not attached. Its leases are requeued in this log entry, unless
    /// they are too many for one operation. `written` is the number of messages that its node
    /// has written to the connection. Messages granted after those do not count as an attempt.
    pub(crate) fn detach_consumer(
        &mut self,
        id: ConsumerId,
        written: u64,
        is_lost: bool,
        ctx: &mut Context,
    ) -> Reply {
        let lost = self.consumers.get(&id).filter(|consumer| is_lost || consumer.suspended_after.is_some());
        let lost_from = lost.filter(|consumer| !consumer.is_closed).map(|consumer| consumer.queue);
        let leases_max =
            (u64::from(ctx.limits.steps_max) / STEPS_PER_LEASE).max(ctx.limits.credit_max.into());
        let is_large = self
            .consumers
            .get(&id)
            .is_some_and(|consumer| consumer.is_closed || consumer.lease_starts.len() as u64 > leases_max);

        if is_large {
            self.detach_in_steps(id, written, ctx);
        } else {
            self.detach(id, written, ctx);
        }
        if let Some(queue) = lost_from {
            self.await_consumer(queue, ctx);
        }
        Ok(Answer::Done)
    }

    /// Makes a consumer passive. It keeps its leases, and leaves the queue in all other respects.
    pub(crate) fn make_passive(&mut self, id: ConsumerId, ctx: &mut Context) -> Reply {
        let consumer = self.consumers.get_mut(&id).ok_or(OpError::ConsumerNotFound(id))?;
        let Some(queue) = self.queues.get_mut(&consumer.queue).expected() else {
            return Err(OpError::ConsumerNotFound(id));
        };

        queue.remove_consumer(consumer, ctx.now);
        consumer.mode =
            if consumer.mode.only_forwards() { ConsumerMode::PassiveLink } else { ConsumerMode::Passive };
        queue.add_consumer(consumer);

        self.lifetimes.update(queue);
        ctx.touch(consumer.row_key());
        ctx.touch_queue(queue.id);
        Ok(Answer::Done)
    }

    /// Replaces a consumer's credit: the most unsettled messages that it may hold.
    ///
    /// Lowering the credit below the number of messages that the consumer holds revokes no leases. The consumer
    /// receives no more messages until it has settled enough. The credit may exceed [`quorate_types::Limits::credit_max`],
    /// because a node raises it step by step for a client without a limit.
    pub(crate) fn set_credit(&mut self, id: ConsumerId, credit: u32, ctx: &mut Context) -> Reply {
        self.change_consumer(id, ctx, |consumer| consumer.credit = credit)
    }

    /// Makes room in a consumer's [`SendWindow`].
    pub(crate) fn report_sent(&mut self, id: ConsumerId, sent: u64, ctx: &mut Context) -> Reply {
        simulation::reached("sent messages reported");

        self.change_consumer(id, ctx, |consumer| {
            consumer.send_window.record_sent(sent.min(consumer.granted));
        })
    }

    /// Applies a change to the number of messages that a consumer can be granted.
    fn change_consumer(
        &mut self,
        id: ConsumerId,
        ctx: &mut Context,
        change: impl FnOnce(&mut Consumer),
    ) -> Reply {
        let consumer = self.consumers.get_mut(&id).ok_or(OpError::ConsumerNotFound(id))?;
        change(consumer);
        ctx.touch(consumer.row_key());

        if let Some(queue) = self.queues.get_mut(&consumer.queue) {
            queue.update_credit_of(consumer);
            ctx.touch_queue(queue.id);
        }
        Ok(Answer::Done)
    }
}
