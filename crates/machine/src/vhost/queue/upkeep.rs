//! The work that a queue does without a request: after it has changed, and when one of its deadlines has passed.

use super::Queue;
use super::tables::{Tables, Topics};
use crate::context::Context;
use quorate_types::Millis;

impl Queue {
    /// Expires messages, enforces the backlog limit and grants leases.
    pub(crate) fn update(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        self.revoke_out_of_order_leases(tables, ctx);
        self.expire_messages(ctx.now, tables, ctx);

        // Only waiting messages count towards the limit, so the consumers get theirs first.
        if self.excess().is_some() {
            self.grant(tables.consumers, tables.topics, ctx);
        }
        self.grant_excess(tables, ctx);
        self.enforce_backlog_limit(tables, ctx);
        self.grant(tables.consumers, tables.topics, ctx);
        self.grant_short_lived(tables, ctx);
    }

    /// Runs at the end of each log entry that has changed the queue.
    pub(crate) fn finish_entry(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        self.update(tables, ctx);
        debug_assert!(self.counters.is_conserved());

        self.dead_letters.resume_retries();
        self.track_overshoot();
        self.record_activity(ctx.now);
        self.shrink_if_idle();
    }

    /// Whether the time after which the unused queue expires must be started or stopped.
    pub(crate) fn needs_renewal(&self) -> bool {
        !self.deleting && self.expires_after().is_some() != self.expires_at.is_some()
    }

    /// Handles the expired leases, delays, TTLs and dead letters, and the deferred grants, within the entry's budget.
    pub(crate) fn handle_timeouts(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        self.continue_grants(ctx);
        self.expire_leases(tables, ctx);
        self.end_delays(ctx);
        self.expire_messages(ctx.now, tables, ctx);
        self.expire_dead_letters(tables, ctx);
    }

    /// The earliest time at which a lease, a delay, a TTL or a dead letter expires. 0 if work is left from an earlier entry.
    pub(crate) fn next_timeout(&self, topics: &Topics) -> Option<Millis> {
        if self.deleting {
            return None;
        }
        if self.has_deferred_grants || self.has_excess_dead_letters(topics) {
            return Some(Millis::new(0));
        }

        let queue = [self.next_lease_end(), self.next_delay_end(), self.next_removable_expiry()]
            .map(|next| Some(next?.at));
        queue.into_iter().chain([self.dead_letters.next_expiry(&self.config.dead_letters)]).flatten().min()
    }

    /// Frees the nodes that empty maps keep, unless a consumer is likely to fill them again. They take over 1 KB.
    fn shrink_if_idle(&mut self) {
        if self.consumers.is_empty() && self.leases.is_empty() {
            self.consumers.clear();
            self.leases.clear();
            self.lease_renewals.clear();
        }
    }
}
