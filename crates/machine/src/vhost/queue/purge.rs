//! Purges: removes the messages that a purge, a seek or the deletion of their queue covers, within the budget of each entry.

use super::Queue;
use super::tables::Tables;
use crate::context::Context;
use crate::message::cause::Cause;
use crate::op_error::{Limit, OpError, refuse_if};
use crate::vhost::{MoveState, Removed};

/// How far the purge of a queue has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum PurgeProgress {
    /// A later entry must continue it.
    Unfinished,
    Finished,
}

impl Queue {
    /// Marks the ready and delayed messages for a purge, or only those below `before`, and returns their number. Unless that is
    /// 0, the caller must start the purge.
    pub(crate) fn begin_purge(&mut self, before: Option<u64>, ctx: &mut Context) -> Result<u64, OpError> {
        // A large purge lasts several entries, and must not cover messages that are routed during that time.
        let end = before.unwrap_or(u64::MAX).min(self.next_position);
        let mut messages = 0;
        if before.is_none() {
            messages = self.counters.ready + self.counters.delayed;
        } else {
            for count in self.unleased_counts(self.purge_below..end) {
                ctx.count_steps(1);
                refuse_if!(ctx.steps_left() == 0, Limit::PurgeWork(self.name.clone()));
                messages += count;
            }
        }

        let start = if before.is_none() { 0 } else { self.purge_below };
        messages -= self.ready_count_in(start..end.min(self.sent_below()));

        if messages > 0 {
            self.purge_below = end;
            self.turn = 0;
        }
        Ok(messages)
    }

    /// Whether a purge or the deletion has work to do. A deleted queue waits for its pending dead letters.
    pub(crate) fn needs_purge(&self) -> bool {
        if self.deleting {
            self.backlog() > 0 || !self.dead_letters.has_pending()
        } else {
            self.purge_below > 0
        }
    }

    /// Whether a purge or a seek in progress covers all positions below `end`.
    pub(crate) fn is_purging_below(&self, end: u64) -> bool {
        end <= self.purge_below
    }

    /// The position below which a purge or deletion in progress removes messages; 0 if it removes none. Only a seek or
    /// a deletion removes leased messages.
    pub(super) fn purge_end(&self, is_leased: bool) -> u64 {
        if self.deleting {
            u64::MAX
        } else if is_leased && !self.leases_revoked {
            0
        } else {
            self.purge_below
        }
    }

    /// Drops ready and delayed messages below the purge position, and after a seek the leased ones too. A deleted queue drops
    /// all its messages and dead letters.
    pub(crate) fn continue_purge(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) -> PurgeProgress {
        loop {
            let purge_end = self.purge_end(false);
            let ready = self.first_purgeable().filter(|p| *p < purge_end);
            let delayed = self.delayed.first_key().filter(|p| *p < purge_end);
            let takes_leases = self.deleting || self.leases_revoked;
            let leased = self.leases.keys().next().copied().filter(|_| takes_leases);

            let may_continue = if let Some(position) = ready {
                self.purge_ready(position, purge_end - position, tables, ctx)
            } else if let Some(position) = delayed {
                self.purge_lease_or_delayed(position, purge_end - position, tables, ctx)
            } else if let Some(position) = leased {
                self.purge_lease_or_delayed(position, u64::MAX, tables, ctx)
            } else if self.deleting && self.dead_letters.has_pending() {
                false
            } else if self.deleting
                && let Some((number, dead_run)) = self.dead_letters.next_in(0, u64::MAX)
            {
                let count = dead_run.run.count;
                self.drop_dead_letters((number, count), Cause::QueueDeleted, tables, ctx) == count
            } else {
                break;
            };

            if !may_continue {
                return PurgeProgress::Unfinished;
            }
        }

        self.purge_below = 0;
        self.leases_revoked = false;
        ctx.touch_queue(self.id);
        PurgeProgress::Finished
    }

    /// Purges up to `count` messages of the ready run at `position`, within the entry's budget. Returns `false` if
    /// some remain, or if no ready run starts at `position`.
    fn purge_ready(&mut self, position: u64, count: u64, tables: &mut Tables<'_>, ctx: &mut Context) -> bool {
        let run = self.ready.get(position).map(|run| *run);
        let Some(run) = run.filter(|_| ctx.spend()) else { return false };

        let count = count.min(run.count);
        let topic = tables.topics.get(&run.topic);
        let purged = topic.map_or(count, |topic| topic.count_within_budget(run.offset, count, ctx));

        if let Some(removed) = self.take_first(position, purged, tables.consumers, ctx) {
            self.purge_run(removed, tables, ctx);
        }
        purged == count
    }

    /// Purges up to `count` messages of the lease or delayed run at `position`. Returns `false` if the budget is
    /// exhausted or no run starts there. Costs one transition, because a consumer's credit or one block bounds the size
    /// of such a run.
    fn purge_lease_or_delayed(
        &mut self,
        position: u64,
        count: u64,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) -> bool {
        if !ctx.spend() {
            return false;
        }

        let Some(removed) = self.take_first(position, count, tables.consumers, ctx) else { return false };
        self.purge_run(removed, tables, ctx);
        true
    }

    /// Removes messages that a purge, a seek or the deletion of their queue covers. A seek turns redriven messages into dead
    /// letters again, because its replay may not reach them.
    pub(super) fn purge_run(&mut self, removed: Removed<'_>, tables: &mut Tables<'_>, ctx: &mut Context) {
        match removed.messages().label.redriven.filter(|_| self.config.keeps_dead_letters()) {
            _ if self.deleting => self.remove(removed, Cause::QueueDeleted, tables, ctx),
            _ if !self.leases_revoked => self.remove(removed, Cause::Purged, tables, ctx),
            Some(reason) => self.retain_dead_letters(removed, reason.into(), MoveState::Kept, tables, ctx),
            None => self.remove(removed, Cause::Sought, tables, ctx),
        }
    }
}
