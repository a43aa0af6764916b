//! The settle operation: a consumer acks, nacks, rejects or releases messages that are leased to it, or extends their
//! leases.
//!
//! Every message of a queue has a position. A lease covers consecutive positions that were delivered to one
//! consumer in the same attempt. A settlement names a range of positions, which can include several leases or parts of
//! leases. Messages in the range that the consumer does not hold are counted as stale and left unchanged.

use crate::context::Context;
use crate::context::STEPS_PER_LEASE;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::message::provenance::{DeathCause, DeathReason};
use crate::op::applied::{Answer, Reply, SettleResult};
use crate::op::request::Request;
use crate::op::settlement::{Settlement, Verdict};
use crate::op::{ConsumerIdentity, VhostOp};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::Removed;
use crate::vhost::{Consumer, Lease, LeaseEndReason, LeasePart, Queue, QueuedRun, VhostState};
use quorate_topology::{Backoff, QueueType};
use quorate_types::{ConsumerId, Millis, QueueId, simulation};
use std::ops::Bound::{Excluded, Included};
use std::time::Duration;

/// The most leases that the ranges of one request may cover in total, counting overlaps, so that a request cannot stall
/// the state machine. That is enough for the highest credit in any ranges: each lease can be counted once more where a
/// range ends inside it. A consumer that holds more messages settles them in several requests.
const LEASES_COVERED_MAX: u64 = 80_000;

impl VhostState {
    /// Whether no client waits for an operation, so that it can be delayed briefly. That is true of the acks of a consumer that has
    /// unused credit, and whose protocol does not answer acks: MQTT, or one with [`ConsumerIdentity::LAST_EPOCH`].
    pub fn can_wait(&self, op: &VhostOp) -> bool {
        let VhostOp::Settle { consumer, settlements } = op else { return false };
        let Some(consumer) = self.consumers.get(consumer) else { return false };

        let is_unanswered =
            consumer.identity.is_some_and(|identity| identity.epoch == ConsumerIdentity::LAST_EPOCH)
                || self.queue_config(consumer.queue).is_some_and(|config| config.queue_type.is_mqtt());

        consumer.available_credit() > 0
            && is_unanswered
            && settlements.iter().all(|settlement| matches!(settlement.verdict, Verdict::Ack | Verdict::Skip))
    }

    pub(crate) fn settle(
        &mut self,
        consumer_id: ConsumerId,
        settlements: &[Settlement],
        ctx: &mut Context,
    ) -> Reply {
        let queue_id = self.consumers.get(&consumer_id).ok_or(OpError::ConsumerNotFound(consumer_id))?.queue;
        // An earlier operation in the same log entry may have requeued a message. Later messages with the same key are
        // redelivered after it, so the consumer can no longer settle them.
        self.revoke_out_of_order_leases(queue_id, ctx);
        let lease_count =
            self.consumers.get(&consumer_id).map_or(0, |consumer| consumer.lease_starts.len() as u64);
        ctx.count_steps(validate(settlements.iter().map(|s| (s, lease_count)))?);
        let mut results = Vec::with_capacity(settlements.len());
        for settlement in settlements {
            // An earlier settlement may have requeued a message. Later messages with its key must not be finished
            // before it.
            if !settlement.verdict.requeues_message() {
                self.revoke_out_of_order_leases(queue_id, ctx);
            }
            results.push(self.settle_range(consumer_id, queue_id, settlement, ctx));
        }
        ctx.touch_queue(queue_id);
        Ok(Answer::Settled { results })
    }

    /// Applies one settlement to all of the consumer's leases that overlap its range.
    pub(super) fn settle_range(
        &mut self,
        consumer_id: ConsumerId,
        queue_id: QueueId,
        settlement: &Settlement,
        ctx: &mut Context,
    ) -> SettleResult {
        let requested = (settlement.last - settlement.first).saturating_add(1);
        let mut settled = 0;

        ctx.request = Request::Settle(settlement.verdict);
        for position in self.candidate_leases(consumer_id, settlement.first, settlement.last) {
            settled += self.settle_lease(queue_id, position, settlement, ctx);
        }
        ctx.request = Request::None;

        if matches!(settlement.verdict, Verdict::Ack | Verdict::Reject)
            && self.consumers.get(&consumer_id).is_some_and(Consumer::is_passive)
            && let Some(queue) = self.queues.get_mut(&queue_id)
        {
            queue.usage.pulled += settled;
            ctx.touch_queue(queue_id);
        }
        SettleResult { settled, stale: requested - settled }
    }

    /// Checks that the consumer holds every message of the range in the given attempt. A commit checks all of its
    /// settlements before it changes anything.
    ///
    /// # Errors
    /// The first position that the consumer does not hold.
    pub(super) fn check_leased(
        &self,
        consumer_id: ConsumerId,
        queue_id: QueueId,
        settlement: &Settlement,
    ) -> Result<(), u64> {
        let mut next = settlement.first;
        for position in self.candidate_leases(consumer_id, settlement.first, settlement.last) {
            let queue = self.queues.get(&queue_id).filter(|s| !s.leases_revoked);
            let Some(lease) = queue.and_then(|s| s.leases.get(&position)) else { break };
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

    /// Start positions of the consumer's leases that can overlap `first..=last`. The first lease may end before
    /// `first`.
    pub(crate) fn candidate_leases(&self, consumer_id: ConsumerId, first: u64, last: u64) -> Vec<u64> {
        let Some(consumer) = self.consumers.get(&consumer_id) else { return Vec::new() };
        let preceding = consumer.lease_starts.range(..=first).next_back();
        let following = consumer.lease_starts.range((Excluded(first), Included(last)));
        preceding.into_iter().chain(following).copied().collect()
    }

    /// Settles the part of one lease that lies in the settlement's range, and returns the number of messages settled.
    ///
    /// Returns 0 if the settlement is stale: the lease belongs to another delivery attempt, or a seek
    /// moved the queue.
    fn settle_lease(
        &mut self,
        queue_id: QueueId,
        position: u64,
        settlement: &Settlement,
        ctx: &mut Context,
    ) -> u64 {
        let queue = self.queues.get(&queue_id).filter(|s| !s.leases_revoked);
        let lease = queue.and_then(|s| s.leases.get(&position));
        let ignore_attempt = simulation::bug_enabled("ignore the attempt number of a settlement");
        let is_stale = |lease: &Lease| lease.attempt != settlement.attempt && !ignore_attempt;
        if lease.is_none_or(is_stale) {
            simulation::reached("stale lease refused");
            return 0;
        }
        let Some(queue) = self.queues.get_mut(&queue_id).expected() else { return 0 };
        if settlement.verdict == Verdict::Extend
            && let Some(count) = queue.already_extended_count(position, settlement, ctx.now)
        {
            return count;
        }
        let Some(part) = queue.take_lease_part(position, (settlement.first, settlement.last), ctx) else {
            return 0;
        };
        let lease = part.lease;
        let removed = Removed::Leased(part.position, lease);
        let location = (queue_id, part.position);

        let failure = settlement.failure.as_ref();
        match settlement.verdict {
            Verdict::Ack => self.remove(queue_id, removed, Cause::Acked, ctx),
            Verdict::Skip if queue.config.queue_type.is_mqtt() => {
                self.remove(queue_id, removed, Cause::Skipped, ctx)
            }
            // The messages stay in their stream, and the consumer reads on.
            Verdict::Nack | Verdict::Return if queue.config.queue_type == QueueType::StreamReader => {
                self.remove(queue_id, removed, Cause::Skipped, ctx)
            }
            Verdict::Nack if simulation::bug_enabled("treat a nack as an ack") => {
                if let Some(queue) = self.queues.get_mut(&queue_id) {
                    queue.counters.acked += lease.count;
                }
            }
            Verdict::Nack => {
                let reason = LeaseEndReason::Nacked { delay: None, failure };
                self.requeue(location, &lease, lease.count, reason, ctx);
            }
            Verdict::Return => {
                self.requeue(location, &lease, lease.count, LeaseEndReason::Returned { failure }, ctx)
            }
            Verdict::NackAfter { delay_ms } => {
                let delay = Some(Duration::from_millis(u64::from(delay_ms)));
                let reason = LeaseEndReason::Nacked { delay, failure };
                self.requeue(location, &lease, lease.count, reason, ctx);
            }
            Verdict::Release => {
                simulation::reached("message released");
                queue.withhold_below(part.position + lease.count);
                self.requeue(location, &lease, 0, LeaseEndReason::Detached, ctx);
            }
            Verdict::Reject | Verdict::Skip => {
                let cause = DeathCause { reason: DeathReason::Rejected, failure: failure.cloned() };
                self.dead_letter_or_drop(queue_id, removed, cause, ctx);
            }
            // The consumer keeps the messages, so it gets no credit back.
            Verdict::Extend => return self.extend_lease(queue_id, &part, ctx),
        }
        self.restore_credit(queue_id, &part, ctx);
        lease.count
    }

    /// Leases the messages to the same consumer again, for a full lease timeout from now.
    fn extend_lease(&mut self, id: QueueId, part: &LeasePart, ctx: &mut Context) -> u64 {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return 0 };
        let lease = Lease { deadline: queue.config.lease_deadline(ctx.now), ..part.lease };
        queue.put(part.position, QueuedRun::Leased(lease), ctx);
        if let Some(consumer) = self.consumers.get_mut(&lease.consumer) {
            consumer.lease_starts.insert(part.position);
            consumer.lease_starts.extend(part.remainder_start);
        }
        simulation::reached("lease extended");
        lease.count
    }
}

impl Queue {
    /// The number of messages of the lease that the settlement covers, if the lease already has the extended deadline.
    /// A repeated extension at the same log time then does not split or rewrite the lease.
    fn already_extended_count(&self, position: u64, settlement: &Settlement, now: Millis) -> Option<u64> {
        let lease = self.leases.get(&position)?;
        if lease.deadline != self.config.lease_deadline(now) {
            return None;
        }
        let (first, end) =
            (settlement.first.max(position), settlement.last.saturating_add(1).min(position + lease.count));
        Some(end.saturating_sub(first))
    }
}

/// Checks the settlements of one request, each given with the number of leases that its consumer has. Returns
/// an upper bound for their work, in the steps that [`Context`] counts.
pub(super) fn validate<'a>(settlements: impl Iterator<Item = (&'a Settlement, u64)>) -> Result<u64, OpError> {
    let (mut count, mut leases_covered) = (0, 0u64);
    for (&Settlement { first, last, verdict, .. }, lease_count) in settlements {
        refuse_if!(last < first, Invalid::ReversedRange { first, last });
        if let Verdict::NackAfter { delay_ms } = verdict
            && Duration::from_millis(u64::from(delay_ms)) > Backoff::DELAY_MAX
        {
            let max_ms = Backoff::DELAY_MAX.as_secs() * 1000;
            return Err(Invalid::NackDelay { delay_ms, max_ms }.into());
        }
        count += 1;
        // A range covers at most one lease per position, and at most all of the consumer's leases. One more is allowed
        // for the lookup.
        leases_covered = leases_covered.saturating_add((last - first).saturating_add(1).min(lease_count + 1));
    }
    let count_max = Settlement::PER_OP_MAX;
    if count > count_max || leases_covered > LEASES_COVERED_MAX {
        return Err(Limit::Settlements { ranges_max: count_max, leases_max: LEASES_COVERED_MAX }.into());
    }
    Ok(leases_covered * STEPS_PER_LEASE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Reason;

    fn refusal_reason(settlements: &[Settlement], leases: u64) -> Option<Reason> {
        validate(settlements.iter().map(|s| (s, leases))).err().map(|refusal| refusal.reason())
    }

    #[test]
    fn small_settlement_takes_one_byte_per_field() {
        let bytes = |verdict| {
            let mut bytes = Vec::new();
            crate::codec::append(
                &mut bytes,
                &Settlement { first: 7, last: 9, attempt: 1, verdict, failure: None },
            );
            bytes.len()
        };
        assert_eq!([Verdict::Ack, Verdict::Nack, Verdict::Reject, Verdict::Extend].map(bytes), [4; 4]);
        assert_eq!(bytes(Verdict::NackAfter { delay_ms: 100 }), 5);
    }

    #[test]
    fn oversized_or_invalid_settle_is_refused() {
        let range =
            |first, last| Settlement { first, last, attempt: 1, verdict: Verdict::Ack, failure: None };
        assert_eq!(refusal_reason(&[range(0, u64::MAX)], 65_535), None);
        assert_eq!(refusal_reason(&vec![range(5, 5); 10_000], 10_000), None);
        assert_eq!(refusal_reason(&vec![range(5, 5); 10_001], 1), Some(Reason::LimitReached));
        assert_eq!(refusal_reason(&vec![range(0, u64::MAX); 100], 10_000), Some(Reason::LimitReached));
        assert_eq!(refusal_reason(&[range(6, 5)], 1), Some(Reason::InvalidArgument));
        let after = |delay_ms| Settlement { verdict: Verdict::NackAfter { delay_ms }, ..range(1, 2) };
        assert_eq!(refusal_reason(&[after(604_800_000)], 1), None);
        assert_eq!(refusal_reason(&[after(604_800_001)], 1), Some(Reason::InvalidArgument));
    }
}
