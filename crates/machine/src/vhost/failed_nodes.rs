//! Suspends and closes the consumers of a node that has failed.

use super::timers::TimerTask;
use super::{Consumer, LeaseEndReason, VhostState};
use super::{Departure, ObjectId};
use crate::context::Context;
use crate::expected::Expected;
use crate::op::applied::Effect;
use crate::op_error::OpError;
use crate::rows::RowKey;
use quorate_types::{ConsumerId, QueueId, SessionId};
use std::ops::RangeInclusive;

impl VhostState {
    /// Sets [`Consumer::suspended_after`] for all consumers of a session.
    pub(crate) fn suspend_consumers(&mut self, session: SessionId, after: Option<u64>, ctx: &mut Context) {
        for (_, consumer) in self.consumers.range_mut(consumer_ids(session, 0)) {
            let Some(queue) = self.queues.get_mut(&consumer.queue).expected() else {
                continue;
            };

            consumer.suspended_after = after;
            queue.update_credit_of(consumer);
            ctx.touch(consumer.row_key());
            ctx.touch_queue(queue.id());
        }
    }

    /// Closes the consumers of a session for which `has_left` is true, and starts requeuing their leases. Ticks finish the
    /// work that exceeds the entry's budget.
    pub(crate) fn close_consumers(
        &mut self,
        session: SessionId,
        has_left: impl Fn(&Consumer) -> bool,
        refusal: &OpError,
        departure: Departure,
        ctx: &mut Context,
    ) {
        for (&id, consumer) in self.consumers.range_mut(consumer_ids(session, 0)) {
            if consumer.is_closed || !has_left(consumer) {
                continue;
            }

            if let Some(queue) = self.queues.get_mut(&consumer.queue) {
                queue.close_consumer(consumer, ctx.now);
                ctx.touch(RowKey::Queue(consumer.queue));
                if departure == Departure::Lost {
                    queue.await_consumer(
                        self.declarations.get(ObjectId::Queue(queue.id())).is_durable(),
                        ctx.now,
                    );
                }
                self.lifetimes.update(queue);
                self.mqtt.wills.start_delay(queue, true, ctx);
                // Another consumer may now be granted the ready messages.
                ctx.touch_queue(queue.id());
            }

            consumer.is_closed = true;
            self.ending_sessions.insert(session);
            ctx.touch(consumer.row_key());
            ctx.cancel_deliveries(id);
            ctx.effects.push(Effect::CloseConsumer {
                node: consumer.node,
                consumer: id,
                refusal: refusal.clone(),
            });
        }

        self.requeue_session_leases(session, ctx);
        self.schedule(TimerTask::RequeueSessionLeases(session));
    }

    /// See [`super::Queue::await_consumer`].
    pub(crate) fn await_consumer(&mut self, id: QueueId, ctx: &Context) {
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.await_consumer(self.declarations.get(ObjectId::Queue(id)).is_durable(), ctx.now);
            self.lifetimes.update(queue);
        }
    }

    /// Like [`Self::detach`], but ticks requeue the messages that the client has received.
    pub(crate) fn detach_in_steps(&mut self, id: ConsumerId, written: u64, ctx: &mut Context) {
        let Some(consumer) = self.consumers.get(&id).filter(|consumer| !consumer.is_closed) else { return };
        let queue = consumer.queue;

        for run in self.leases_of(id).into_iter().filter(|run| run.granted_before + run.count > written) {
            let Some((queue, mut tables)) = self.queue_with_tables(queue).expected() else { break };
            let Some(part) = queue.take_lease(run.position, ctx).expected() else { continue };

            let sent_count = written.saturating_sub(run.granted_before);
            queue.requeue(&part, sent_count, LeaseEndReason::Detached, &mut tables, ctx);
            queue.restore_credit(&part, tables.consumers, ctx);
        }

        self.close_consumers(
            id.session,
            |consumer| consumer.id == id,
            &OpError::ConsumerNotFound(id),
            Departure::Left,
            ctx,
        );
    }

    /// Removes a session from `ending_sessions` once it has no closed consumers. A replica that loads a snapshot derives
    /// that set from the consumers, and all replicas must agree.
    pub(crate) fn forget_session_if_empty(&mut self, session: SessionId) {
        if self.ending_sessions.contains(&session) && self.next_closed_consumer(session, 0).is_none() {
            self.ending_sessions.remove(&session);
            self.schedule(TimerTask::RequeueSessionLeases(session));
        }
    }

    pub(super) fn requeue_session_leases(&mut self, session: SessionId, ctx: &mut Context) {
        let mut number = 0;

        while let Some(consumer) = self.next_closed_consumer(session, number) {
            if !ctx.spend() {
                return;
            }

            number = consumer.id.number;
            match consumer.lease_starts.first() {
                Some(&position) => {
                    if let Some((queue, mut tables)) = self.queue_with_tables(consumer.queue) {
                        queue.end_lease(position, LeaseEndReason::Detached, &mut tables, ctx);
                    }
                }
                None => self.detach(consumer.id, u64::MAX, ctx),
            }
        }
        self.ending_sessions.remove(&session);
    }

    fn next_closed_consumer(&self, session: SessionId, first_number: u64) -> Option<&Consumer> {
        self.consumers
            .range(consumer_ids(session, first_number))
            .map(|(_, consumer)| consumer)
            .find(|consumer| consumer.is_closed)
    }
}

fn consumer_ids(session: SessionId, first_number: u64) -> RangeInclusive<ConsumerId> {
    ConsumerId { session, number: first_number }..=ConsumerId { session, number: u64::MAX }
}
