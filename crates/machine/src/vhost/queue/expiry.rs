//! Message TTLs: ready and delayed messages expire. A message does not expire while it is leased.
//!
//! Each log entry may do only a limited amount of work (its *budget*). The leader proposes ticks to do the
//! rest.

use crate::context::Context;
use crate::message::provenance::DeathReason;
use crate::vhost::Removed;

use crate::vhost::VhostState;
use quorate_types::Millis;
use quorate_types::{QueueId, simulation};

impl VhostState {
    /// Removes expired messages within the entry's budget. Ticks remove the rest.
    pub(crate) fn expire_messages(&mut self, id: QueueId, ctx: &mut Context) {
        self.expire_messages_until(id, ctx.now, ctx);
    }

    /// Like [`Self::expire_messages`], for the messages that expire up to `time`.
    pub(crate) fn expire_messages_until(&mut self, id: QueueId, time: Millis, ctx: &mut Context) {
        while let Some(queue) = self.queues.get_mut(&id) {
            let Some(position) = queue.next_removable_expiry().and_then(|expiry| expiry.if_due(time)) else {
                return;
            };
            if !ctx.spend() {
                return;
            }
            // Messages that a purge covers count as purged, not as expired, so stop at the end of the purge.
            let purged_count = queue.purge_end(false).saturating_sub(position);
            let count = if purged_count > 0 { purged_count } else { u64::MAX };
            let Some(run) = queue.take_from_run(position, (0, count), ctx) else { return };
            ctx.touch_queue(id);
            simulation::reached("message expired");
            if purged_count > 0 {
                self.purge_run(id, Removed::Unleased(position, run), ctx);
            } else {
                queue.usage.expired += run.count;
                self.dead_letter_or_drop(
                    id,
                    Removed::Unleased(position, run),
                    DeathReason::Expired.into(),
                    ctx,
                );
            }
        }
    }
}
