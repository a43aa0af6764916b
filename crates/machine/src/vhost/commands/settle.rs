//! The settle operation: a consumer acks, nacks, rejects or releases messages that are leased to it, or extends their
//! leases.
//!
//! Every message of a queue has a position. A lease covers consecutive positions that were delivered to one
//! consumer in the same attempt. A settlement names a range of positions, which can include several leases or parts of
//! leases. Messages in the range that the consumer does not hold are counted as stale and left unchanged.

use super::publish;
use crate::context::{Context, STEPS_PER_LEASE};
use crate::op::applied::{Answer, Reply, SettleResult};
use crate::op::settlement::{Settlement, Verdict};
use crate::op::{SettleAndPublish, VhostOp};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::vhost::VhostState;
use quorate_topology::Backoff;
use quorate_types::{ConsumerId, QueueId, SessionId, simulation};
use std::time::Duration;

/// The most leases that the ranges of one request may cover in total, counting overlaps, so that a request cannot stall
/// the state machine. That is enough for the highest credit in any ranges: each lease can be counted once more where a
/// range ends inside it. A consumer that holds more messages settles them in several requests.
const LEASES_COVERED_MAX: u64 = 80_000;

impl VhostState {
    /// Whether no client waits for an operation, so that it can be delayed briefly. That is true of the acks of a consumer that is passive or has
    /// unused credit, and whose protocol does not answer acks: MQTT, or one with [`crate::ConsumerIdentity::LAST_EPOCH`].
    pub fn can_wait(&self, op: &VhostOp) -> bool {
        let VhostOp::Settle { consumer, settlements } = op else { return false };
        let Some(consumer) = self.consumers.get(consumer) else { return false };

        let is_unanswered = consumer.has_unanswered_acks()
            || self.queue_config(consumer.queue).is_some_and(|config| config.queue_type.is_mqtt());

        (consumer.is_passive() || consumer.available_credit() > 0)
            && is_unanswered
            && settlements.iter().all(|settlement| settlement.verdict.completes_message())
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
        let lease_count = self.lease_count_of(consumer_id);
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

    /// Applies [`VhostOp::SettleAndPublish`]. A refused operation settles nothing.
    ///
    /// `origin` is the session that has sent it, and only its consumers can settle.
    pub(crate) fn settle_and_publish(
        &mut self,
        both: &SettleAndPublish,
        origin: Option<SessionId>,
        fragment: u32,
        ctx: &mut Context,
    ) -> Reply {
        let own = both.settles.iter().filter(|(id, _)| origin == Some(id.session));
        let settles = Vec::from_iter(own.filter(|(id, _)| self.consumers.contains_key(id)));

        publish::check_size(&both.publishes, ctx)?;
        validate(settles.iter().flat_map(|(id, settlements)| {
            let lease_count = self.lease_count_of(**id);
            settlements.iter().map(move |settlement| (settlement, lease_count))
        }))?;

        for (consumer, settlements) in settles {
            let settled = self.settle(*consumer, settlements, ctx);
            debug_assert!(settled.is_ok(), "the settlements were checked");
        }
        self.update_limited_queues(ctx);

        simulation::reached("settled and published in one operation");
        self.publish(&both.publishes, fragment, ctx)
    }

    /// Number of leases that a consumer holds. Each can have many messages.
    pub(super) fn lease_count_of(&self, id: ConsumerId) -> u64 {
        self.consumers.get(&id).map_or(0, |consumer| consumer.lease_starts.len() as u64)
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
        let settled = self
            .queue_with_tables(queue_id)
            .map_or(0, |(queue, mut tables)| queue.settle(consumer_id, settlement, &mut tables, ctx));

        SettleResult { settled, stale: requested - settled }
    }

    /// See [`Queue::revoke_out_of_order_leases`](crate::vhost::Queue::revoke_out_of_order_leases).
    pub(super) fn revoke_out_of_order_leases(&mut self, id: QueueId, ctx: &mut Context) {
        if let Some((queue, mut tables)) = self.queue_with_tables(id) {
            queue.revoke_out_of_order_leases(&mut tables, ctx);
        }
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
