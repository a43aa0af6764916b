//! Moves the leases that a reconnecting consumer still holds from its former attachment to the new one.

use crate::context::Context;
use crate::op::settlement::LeaseRange;
use crate::vhost::{Consumer, Lease, LeasePart, Queue, QueuedRun};

/// Leases that were taken from a consumer, and belong to nobody until [`Queue::attach`] passes them on.
#[derive(Default)]
pub(crate) struct KeptLeases {
    parts: Vec<LeasePart>,
}

impl KeptLeases {
    pub(crate) fn add(&mut self, part: LeasePart) {
        self.parts.push(part);
    }

    /// Makes these the first leases of a new consumer. They keep their attempts and their deadlines.
    pub(super) fn give_to(self, consumer: &mut Consumer, queue: &mut Queue, ctx: &mut Context) {
        for LeasePart { position, lease, .. } in self.parts {
            let lease = Lease { consumer: consumer.id, granted_before: consumer.granted, ..lease };
            queue.put(position, QueuedRun::Leased(lease), ctx);

            consumer.granted += lease.count;
            consumer.outstanding += lease.count;
            consumer.lease_starts.insert(position);
        }
        consumer.send_window.record_sent(consumer.granted);
    }
}

impl Queue {
    /// Takes the part of the lease at `position` that lies in `range`, unless it is revoked or has another attempt.
    pub(crate) fn take_if_held(
        &mut self,
        position: u64,
        range: &LeaseRange,
        ctx: &mut Context,
    ) -> Option<LeasePart> {
        if self.leases_revoked || self.leases.get(&position)?.attempt != range.attempt {
            return None;
        }
        self.take_lease_part(position, (range.first, range.last), ctx)
    }
}
