//! Attaches and detaches consumers, changes their credit and mode, and lets passive ones pull.
//!
//! A consumer that reconnects presents the same [`ConsumerIdentity`](crate::ConsumerIdentity) and *takes over* from its
//! former self: the former consumer is detached, and the new one inherits its place in the order in which consumers
//! attached. It also inherits the leases that it says it still holds.

use super::settle::validate;
use crate::context::{Context, STEPS_PER_LEASE};
use crate::expected::Expected;
use crate::op::WindowSize;
use crate::op::applied::{Answer, Effect, Reply};
use crate::op::settlement::{LeaseRange, Settlement, Verdict};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::queue::delivery::kept_leases::KeptLeases;
use crate::vhost::{Consumer, NewConsumer, VhostState};
use quorate_types::{ConsumerId, QueueName, simulation};

impl VhostState {
    /// Attaches a consumer to a queue. A refused attach changes nothing; in particular, it takes over no
    /// consumer.
    pub(crate) fn attach(&mut self, new: NewConsumer<'_>, name: &QueueName, ctx: &mut Context) -> Reply {
        let NewConsumer { id, credit, identity, mode, held, .. } = new;
        let max = ctx.limits.credit_max;
        let has_valid_credit = mode.is_passive() || credit <= max;
        refuse_if!(!has_valid_credit, Invalid::Credit { credit, max });

        let queue = self.named_queue(name)?;
        let queue_id = queue.id();
        refuse_if!(self.consumers.contains_key(&id), Invalid::ConsumerAttached(id));

        let identity =
            identity.filter(|_| !simulation::bug_enabled("ignore the identity of a reattaching consumer"));
        let new = NewConsumer { identity, ..new };
        let former = queue.check_attach(&new, &self.consumers, &ctx.limits)?;
        self.check_held_ranges(former, held, ctx)?;

        // A passive consumer holds its messages next to the active one. If it kept them in another mode, two would be active.
        let was_passive = former.and_then(|id| self.consumers.get(&id)).is_some_and(Consumer::is_passive);
        let becomes_rival =
            was_passive && !mode.is_passive() && queue.config().kind.has_single_active_consumer();
        let held = if becomes_rival { &[] } else { held };

        let former_order = former.and_then(|former| Some(self.consumers.get(&former)?.attach_order));
        let kept = former.map(|former| self.take_over(former, id, held, ctx)).unwrap_or_default();

        let Some(queue) = self.queues.get_mut(&queue_id).expected() else { return Ok(Answer::Done) };
        let consumer = queue.attach(new, former_order, kept, ctx);
        let kept = consumer.outstanding;

        self.lifetimes.update(queue);
        self.consumers.insert(id, consumer);
        Ok(if kept == 0 { Answer::Done } else { Answer::Resumed { kept } })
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

    /// Checks the ranges, and limits their work like that of a settle.
    fn check_held_ranges(
        &self,
        former: Option<ConsumerId>,
        held: &[LeaseRange],
        ctx: &mut Context,
    ) -> Result<(), OpError> {
        let former = former.and_then(|id| self.consumers.get(&id));
        let lease_count = former.map_or(0, |consumer| consumer.lease_starts.len() as u64);
        let as_settlement = |&LeaseRange { first, last, attempt }| Settlement {
            first,
            last,
            attempt,
            verdict: Verdict::Extend,
            failure: None,
        };
        let settlements: Vec<Settlement> = held.iter().map(as_settlement).collect();

        ctx.count_steps(validate(settlements.iter().map(|settlement| (settlement, lease_count)))?);
        Ok(())
    }

    /// Takes the leases in `held` from a consumer. Skips leases that it does not have in the given attempt.
    fn take_held_leases(&mut self, former: ConsumerId, held: &[LeaseRange], ctx: &mut Context) -> KeptLeases {
        let Some(consumer) = self.consumers.get(&former).expected() else { return KeptLeases::default() };
        let mut kept = KeptLeases::default();
        let Some(queue) = self.queues.get_mut(&consumer.queue) else { return kept };

        for range in held {
            let Some(consumer) = self.consumers.get(&former) else { break };

            for position in consumer.candidate_leases(range.first, range.last) {
                let Some(part) = queue.take_if_held(position, range, ctx) else { continue };
                queue.restore_credit(&part, &mut self.consumers, ctx);
                kept.add(part);
            }
        }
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

    /// Removes a consumer and requeues all its leases. `written` is the number of messages that its node has sent to it
    /// in total; messages granted after those do not use up a delivery attempt.
    pub(crate) fn detach(&mut self, id: ConsumerId, written: u64, ctx: &mut Context) {
        let Some(consumer) = self.consumers.get(&id) else { return };
        ctx.touch(consumer.row_key());
        ctx.cancel_deliveries(id);

        if let Some(queue) = self.queues.get_mut(&consumer.queue) {
            queue.remove_consumer(consumer, ctx.now);
            ctx.touch(RowKey::Queue(consumer.queue));
            self.lifetimes.update(queue);
            self.mqtt.wills.start_delay(queue, consumer.suspended_after.is_some(), ctx);
        }
        if let Some((queue, mut tables)) = self.queue_with_tables(consumer.queue) {
            queue.finish_detach(id, written, &mut tables, ctx);
        }

        // Remove the consumer last, because `requeue` checks how many messages it held.
        self.consumers.remove(&id);
    }

    /// Removes all consumers, because a backup contains none, and makes their leased messages ready. Schedules nothing.
    pub(crate) fn detach_all_consumers(&mut self, ctx: &mut Context) {
        self.queues.values_mut().for_each(|queue| queue.return_all_leases(ctx));
        self.consumers.clear();
        self.ending_sessions.clear();
    }

    /// Makes a consumer passive. It keeps its leases, and leaves the queue in all other respects.
    pub(crate) fn make_passive(&mut self, id: ConsumerId, ctx: &mut Context) -> Reply {
        let consumer = self.consumers.get_mut(&id).ok_or(OpError::ConsumerNotFound(id))?;
        let Some(queue) = self.queues.get_mut(&consumer.queue).expected() else {
            return Err(OpError::ConsumerNotFound(id));
        };

        queue.make_passive(consumer, ctx);
        self.lifetimes.update(queue);
        Ok(Answer::Done)
    }

    /// Leases the first ready message to a passive consumer, and renews the queue.
    pub(crate) fn pull(&mut self, id: ConsumerId, ctx: &mut Context) -> Reply {
        let consumer = self.consumers.get(&id).ok_or(OpError::ConsumerNotFound(id))?;
        refuse_if!(!consumer.is_passive(), Invalid::PullWithCredit(id));

        // No credit bounds the leases of this consumer, and a detach must requeue all of them in one operation.
        let max = (u64::from(ctx.limits.steps_max) / STEPS_PER_LEASE).max(1);
        refuse_if!(consumer.outstanding >= max, Limit::PulledMessages { max });

        // Earlier operations of this entry may have requeued messages, and the time has advanced.
        let queue = consumer.queue;
        if let Some((queue, mut tables)) = self.queue_with_tables(queue) {
            queue.revoke_out_of_order_leases(&mut tables, ctx);
            queue.expire_messages(ctx.now, &mut tables, ctx);
        }
        self.renew(queue, ctx);
        if let Some(queue) = self.queues.get_mut(&queue) {
            queue.record_poll(ctx);
        }

        let pair = self.queues.get_mut(&queue).zip(self.consumers.get_mut(&id));
        let Some(run) = pair.and_then(|(queue, consumer)| queue.lease_next_message(consumer, ctx)) else {
            return Ok(Answer::Pulled { run: None, remaining: 0 });
        };
        let remaining = self.queues.get(&queue).map_or(0, |state| state.counters().ready);
        Ok(Answer::Pulled { run: Some(run), remaining })
    }

    /// Replaces a consumer's credit: the most unsettled messages that it may hold.
    ///
    /// Lowering the credit below the number of messages that the consumer holds revokes no leases. The consumer
    /// receives no more messages until it has settled enough. The credit may exceed [`quorate_types::Limits::credit_max`],
    /// because a node raises it step by step for a client without a limit.
    pub(crate) fn set_credit(&mut self, id: ConsumerId, credit: u32, ctx: &mut Context) -> Reply {
        self.change_consumer(id, ctx, |consumer| consumer.credit = credit)
    }

    /// Makes room in a consumer's [`SendWindow`](crate::vhost::SendWindow).
    pub(crate) fn report_sent(&mut self, id: ConsumerId, sent: u64, ctx: &mut Context) -> Reply {
        simulation::reached("sent messages reported");

        self.change_consumer(id, ctx, |consumer| {
            consumer.send_window.record_sent(sent.min(consumer.granted));
        })
    }

    /// Applies [`crate::VhostOp::ResizeWindow`].
    pub(crate) fn resize_window(
        &mut self,
        id: ConsumerId,
        sent: u64,
        size: WindowSize,
        ctx: &mut Context,
    ) -> Reply {
        simulation::reached("send window resized");
        let limits = ctx.limits.clone();

        self.change_consumer(id, ctx, |consumer| {
            consumer.send_window.record_sent(sent.min(consumer.granted));
            consumer.send_window.resize(size, &limits);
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
            ctx.touch_queue(queue.id());
        }
        Ok(Answer::Done)
    }
}
