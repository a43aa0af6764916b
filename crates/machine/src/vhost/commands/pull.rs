//! The pull operation, which leases one message to a passive consumer.

use crate::context::Context;
use crate::context::STEPS_PER_LEASE;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::VhostState;
use quorate_types::{ConsumerId, QueueId};

impl VhostState {
    pub(super) fn record_poll(&mut self, id: QueueId, ctx: &mut Context) {
        if let Some(queue) = self.queues.get_mut(&id) {
            queue.polled_at = ctx.now;
            ctx.touch(RowKey::Queue(id));
        }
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
        self.revoke_out_of_order_leases(queue, ctx);
        self.expire_messages(queue, ctx);
        self.renew(queue, ctx);
        self.record_poll(queue, ctx);

        let Some(run) = self.lease_next_message(id, ctx) else {
            return Ok(Answer::Pulled { run: None, remaining: 0 });
        };
        let remaining = self.queues.get(&queue).map_or(0, |state| state.counters.ready);
        Ok(Answer::Pulled { run: Some(run), remaining })
    }
}
