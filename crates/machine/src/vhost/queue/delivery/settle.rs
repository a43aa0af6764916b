//! Applies the verdict of a consumer to its leases.

use super::requeue::LeaseEndReason;
use crate::context::Context;
use crate::message::cause::Cause;
use crate::message::provenance::{DeathCause, DeathReason};
use crate::op::request::Request;
use crate::op::settlement::{Settlement, Verdict};
use crate::vhost::{Consumer, Consumers, Lease, LeasePart, Queue, QueuedRun, Removed, Tables};
use quorate_topology::QueueType;
use quorate_types::{ConsumerId, Millis, simulation};
use std::time::Duration;

impl Queue {
    /// Applies one settlement to all of the consumer's leases that overlap its range. Returns the number of messages settled.
    pub(crate) fn settle(
        &mut self,
        id: ConsumerId,
        settlement: &Settlement,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> u64 {
        let Some(consumer) = tables.consumers.get(&id) else { return 0 };
        let is_passive = consumer.is_passive();
        let mut settled = 0;

        ctx.request = Request::Settle(settlement.verdict);
        for position in consumer.candidate_leases(settlement.first, settlement.last) {
            settled += self.settle_lease(position, settlement, tables, ctx);
        }
        ctx.request = Request::None;

        if is_passive && (settlement.verdict.is_ack() || settlement.verdict == Verdict::Reject) {
            self.usage.pulled += settled;
            ctx.touch_queue(self.id);
        }
        settled
    }

    /// Checks that the consumer holds every message of the range in the given attempt.
    ///
    /// # Errors
    /// The first position that the consumer does not hold.
    pub(crate) fn check_leased(&self, consumer: &Consumer, settlement: &Settlement) -> Result<(), u64> {
        let mut next = settlement.first;

        for position in consumer.candidate_leases(settlement.first, settlement.last) {
            let Some(lease) = self.valid_lease(position) else { break };
            let end = position + lease.count;
            if end <= next {
                continue;
            }
            if position > next || lease.attempt != settlement.attempt {
                break;
            }
            if end > settlement.last {
                return Ok(());
            }
            next = end;
        }
        Err(next)
    }

    /// The lease that starts at `position`, unless a seek has revoked it.
    fn valid_lease(&self, position: u64) -> Option<&Lease> {
        self.leases.get(&position).filter(|_| !self.leases_revoked)
    }

    /// Settles the part of one lease that lies in the settlement's range, and returns the number of messages settled.
    ///
    /// Returns 0 if the settlement is stale: the lease belongs to another delivery attempt, or a seek
    /// moved the queue.
    fn settle_lease(
        &mut self,
        position: u64,
        settlement: &Settlement,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> u64 {
        let ignore_attempt = simulation::bug_enabled("ignore the attempt number of a settlement");
        let is_stale = |lease: &Lease| lease.attempt != settlement.attempt && !ignore_attempt;
        if self.valid_lease(position).is_none_or(is_stale) {
            simulation::reached("stale lease refused");
            return 0;
        }

        if settlement.verdict == Verdict::Extend
            && let Some(count) = self.already_extended_count(position, settlement, ctx.now)
        {
            return count;
        }

        let Some(part) = self.take_lease_part(position, (settlement.first, settlement.last), ctx) else {
            return 0;
        };
        let count = part.lease.count;
        let removed = Removed::Leased(part.position, part.lease);
        let failure = settlement.failure.as_ref();

        match settlement.verdict {
            Verdict::Ack | Verdict::AutoAck => self.remove(removed, Cause::Acked, tables, ctx),
            Verdict::Skip if self.config.queue_type.is_mqtt() => {
                self.remove(removed, Cause::Skipped, tables, ctx)
            }
            Verdict::Deny if self.mqtt.is_some() => self.remove(removed, Cause::Unauthorized, tables, ctx),
            // The messages stay in their stream, and the consumer reads on.
            Verdict::Nack | Verdict::Return if self.config.queue_type == QueueType::StreamReader => {
                self.remove(removed, Cause::Skipped, tables, ctx)
            }
            Verdict::Nack if simulation::bug_enabled("treat a nack as an ack") => {
                self.counters.acked += count
            }
            Verdict::Nack => {
                self.requeue(&part, count, LeaseEndReason::Nacked { delay: None, failure }, tables, ctx)
            }
            Verdict::Return => self.requeue(&part, count, LeaseEndReason::Returned { failure }, tables, ctx),
            Verdict::NackAfter { delay_ms } => {
                let delay = Some(Duration::from_millis(u64::from(delay_ms)));
                self.requeue(&part, count, LeaseEndReason::Nacked { delay, failure }, tables, ctx);
            }
            Verdict::Park(permissions) if self.mqtt.is_some() => self.park(&part, permissions, ctx),
            Verdict::Release | Verdict::Park(_) => {
                simulation::reached("message released");
                self.requeue(&part, 0, LeaseEndReason::Detached, tables, ctx);
            }
            Verdict::Reject | Verdict::Skip | Verdict::Deny => {
                let cause = DeathCause { reason: DeathReason::Rejected, failure: failure.cloned() };
                self.dead_letter_or_drop(removed, cause, tables, ctx);
            }
            // The consumer keeps the messages, so it gets no credit back.
            Verdict::Extend => return self.extend_lease(&part, tables.consumers, ctx),
        }

        self.restore_credit(&part, tables.consumers, ctx);
        count
    }

    /// Leases the messages to the same consumer again, for a full consumer timeout from now.
    fn extend_lease(&mut self, part: &LeasePart, consumers: &mut Consumers, ctx: &mut Context) -> u64 {
        let lease = Lease { renewed_at: part.lease.renewed_at.map(|_| ctx.now), ..part.lease };
        self.put(part.position, QueuedRun::Leased(lease), ctx);

        if let Some(consumer) = consumers.get_mut(&lease.consumer) {
            consumer.lease_starts.insert(part.position);
            consumer.lease_starts.extend(part.remainder_start);
        }
        simulation::reached("lease extended");
        lease.count
    }

    /// The number of messages of the lease that the settlement covers, if an extension would not change the lease.
    /// A repeated extension at the same log time then does not split or rewrite the lease.
    fn already_extended_count(&self, position: u64, settlement: &Settlement, now: Millis) -> Option<u64> {
        let lease = self.leases.get(&position)?;
        if lease.renewed_at.is_some_and(|at| at != now) {
            return None;
        }

        let first = settlement.first.max(position);
        let end = settlement.last.saturating_add(1).min(position + lease.count);
        Some(end.saturating_sub(first))
    }
}
