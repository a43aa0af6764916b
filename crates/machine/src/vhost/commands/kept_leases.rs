//! Moves the leases that a reconnecting consumer still holds from its former attachment to the new one.

use super::settle::validate;
use crate::context::Context;
use crate::expected::Expected;
use crate::op::settlement::{LeaseRange, Settlement, Verdict};
use crate::op_error::OpError;
use crate::vhost::{Consumer, Holding, Lease, LeasePart, Queue, QueuedRun, VhostState};
use quorate_types::ConsumerId;

/// Leases that were taken from a consumer, and belong to nobody until [`KeptLeases::give_to`] is called.
#[derive(Default)]
pub(super) struct KeptLeases {
    parts: Vec<LeasePart>,
    holding: Holding,
}

impl VhostState {
    /// Checks the ranges, and limits their work like that of a settle.
    pub(super) fn check_held_ranges(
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
    pub(super) fn take_held_leases(
        &mut self,
        former: ConsumerId,
        held: &[LeaseRange],
        ctx: &mut Context,
    ) -> KeptLeases {
        let Some(consumer) = self.consumers.get(&former).expected() else { return KeptLeases::default() };
        let id = consumer.queue;
        let mut kept = KeptLeases { parts: Vec::new(), holding: consumer.holding };

        for range in held {
            for position in self.candidate_leases(former, range.first, range.last) {
                let queue = self.queues.get_mut(&id);
                let Some(part) = queue.and_then(|state| take_if_held(state, position, range, ctx)) else {
                    continue;
                };
                self.restore_credit(id, &part, ctx);
                kept.parts.push(part);
            }
        }
        kept
    }
}

fn take_if_held(
    queue: &mut Queue,
    position: u64,
    range: &LeaseRange,
    ctx: &mut Context,
) -> Option<LeasePart> {
    if queue.leases_revoked || queue.leases.get(&position)?.attempt != range.attempt {
        return None;
    }
    queue.take_lease_part(position, (range.first, range.last), ctx)
}

impl KeptLeases {
    /// Makes these the first leases of a new consumer. They keep their attempts and their deadlines.
    pub(super) fn give_to(self, consumer: &mut Consumer, queue: &mut Queue, ctx: &mut Context) {
        for LeasePart { position, lease, .. } in self.parts {
            let lease = Lease { consumer: consumer.id, granted_before: consumer.granted, ..lease };
            queue.put(position, QueuedRun::Leased(lease), ctx);

            consumer.granted += lease.count;
            consumer.outstanding += lease.count;
            consumer.lease_starts.insert(position);
            consumer.holding = self.holding;
        }
        consumer.send_window.record_sent(consumer.granted);
    }
}
