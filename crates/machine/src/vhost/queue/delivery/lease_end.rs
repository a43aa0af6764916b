//! Ends leases that their consumer has not settled, and returns the credit of a lease to its consumer.

use super::requeue::LeaseEndReason;
use crate::context::Context;
use crate::vhost::{Consumers, LeasePart, Queue, Tables};
use quorate_types::{ConsumerId, simulation};

impl Queue {
    /// Ends a whole lease and requeues its messages. All of them count as delivery attempts, because they may have been
    /// sent.
    pub(crate) fn end_lease(
        &mut self,
        position: u64,
        reason: LeaseEndReason<'_>,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let Some(part) = self.take_lease(position, ctx) else { return };

        self.requeue(&part, part.lease.count, reason, tables, ctx);
        self.restore_credit(&part, tables.consumers, ctx);
    }

    /// Ends the leases whose deadline has passed, within the entry's budget.
    pub(crate) fn expire_leases(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        while let Some(position) = self.next_lease_end().and_then(|end| end.if_due(ctx.now))
            && ctx.spend()
        {
            simulation::reached("lease timed out");
            self.end_lease(position, LeaseEndReason::TimedOut, tables, ctx);
        }
    }

    /// Frees the identity of a consumer that was [removed](Self::remove_consumer), and requeues all its leases. `written` is the
    /// number of messages that its node has sent to it in total; messages granted after those do not use up a delivery attempt.
    pub(crate) fn finish_detach(
        &mut self,
        id: ConsumerId,
        written: u64,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let Some(consumer) = tables.consumers.get_mut(&id) else { return };
        if let Some(identity) = consumer.identity {
            self.identities.remove(&identity.token);
        }
        ctx.touch_queue(self.id);

        for position in std::mem::take(&mut consumer.lease_starts) {
            let Some(part) = self.take_lease(position, ctx) else { continue };
            if simulation::bug_enabled("leases of a detached consumer are dropped") {
                continue;
            }

            let sent_count = written.saturating_sub(part.lease.granted_before);
            self.requeue(&part, sent_count, LeaseEndReason::Detached, tables, ctx);
        }
    }

    /// Makes all leased messages ready. Each keeps its attempt count, even if that was its last attempt. Does not change the
    /// consumers, and does not grant or dead-letter anything.
    pub(crate) fn return_all_leases(&mut self, ctx: &mut Context) {
        self.last_served = None;

        while let Some(&position) = self.leases.keys().next()
            && let Some(LeasePart { lease, .. }) = self.take_lease(position, ctx)
        {
            self.counters.redelivered += lease.count;
            self.put_back(position, lease.to_ready(lease.attempt), ctx);
        }
    }

    /// Returns the credit for the removed part of a lease to its consumer.
    ///
    /// Does nothing if the consumer has left the queue: its ID may have been reused for another one.
    pub(crate) fn restore_credit(&mut self, part: &LeasePart, consumers: &mut Consumers, ctx: &mut Context) {
        let consumer = consumers.get_mut(&part.lease.consumer);
        let Some(consumer) = consumer.filter(|c| c.queue == self.id) else { return };

        consumer.lease_starts.remove(&part.position);
        consumer.lease_starts.extend(part.remainder_start);
        consumer.outstanding = consumer.outstanding.saturating_sub(part.lease.count);
        if consumer.send_window.record_sent(part.lease.granted_before + part.lease.count) {
            ctx.touch(consumer.row_key());
        }

        if self.consumers.contains(&consumer.id) {
            self.update_credit_of(consumer);
        }
    }
}
