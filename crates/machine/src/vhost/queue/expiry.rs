//! Message TTLs: ready and delayed messages expire. A message does not expire while it is leased.
//!
//! Each log entry may do only a limited amount of work (its *budget*). The leader proposes ticks to do the
//! rest.

use crate::context::Context;
use crate::message::provenance::DeathReason;
use crate::vhost::{Queue, Removed, Tables};
use quorate_types::{Millis, simulation};

impl Queue {
    /// Removes the messages that expire up to `time`, within the entry's budget. Ticks remove the rest.
    pub(crate) fn expire_messages(&mut self, time: Millis, tables: &mut Tables<'_>, ctx: &mut Context) {
        while let Some(position) = self.next_removable_expiry().and_then(|expiry| expiry.if_due(time))
            && ctx.spend()
        {
            // Messages that a purge covers count as purged, not as expired, so stop at the end of the purge.
            let purged_count = self.purge_end(false).saturating_sub(position);
            let count = if purged_count > 0 { purged_count } else { u64::MAX };
            let Some(run) = self.take_from_run(position, (0, count), ctx) else { return };
            ctx.touch_queue(self.id);
            simulation::reached("message expired");

            let removed = Removed::Unleased(position, run);
            if purged_count > 0 {
                self.purge_run(removed, tables, ctx);
            } else {
                self.usage.expired += run.count;
                self.dead_letter_or_drop(removed, DeathReason::Expired.into(), tables, ctx);
            }
        }
    }
}
