//! Counts and reports the messages that have left a queue through the [gate](crate::vhost::gate).

use crate::context::Context;
use crate::message::cause::Cause;
use crate::message::event::{Attempt, EventKind};
use crate::op::request::Request;
use crate::op::settlement::Verdict;
use crate::vhost::gate::Permit;
use crate::vhost::{Loss, Queue, Removed};
use quorate_types::simulation;

impl Queue {
    pub(in crate::vhost) fn record_removal(
        &mut self,
        removed: &Removed<'_>,
        cause: Cause,
        _: Permit,
        ctx: &mut Context,
    ) {
        let run = removed.messages();
        self.count_missed(cause, removed, ctx);

        if !matches!(cause, Cause::Acked | Cause::Moved) {
            self.record_loss(Loss { cause, is_dead_letter: false, count: run.count, last_at: ctx.now }, ctx);
        }

        if matches!(removed, Removed::Arriving(..)) {
            return self.report(&run, EventKind::Declined(cause), ctx);
        }
        *self.counter_of(cause, removed) += run.count;

        if cause == Cause::Acked || !simulation::bug_enabled("a removal is not reported") {
            let is_auto_acked = cause == Cause::Acked && ctx.request == Request::Settle(Verdict::AutoAck);
            self.report(&run, EventKind::Removed(cause, Attempt { is_auto_acked, ..removed.attempt() }), ctx);
        }
    }

    fn counter_of(&mut self, cause: Cause, removed: &Removed<'_>) -> &mut u64 {
        let counters = &mut self.counters;

        match cause {
            Cause::Acked => &mut counters.acked,
            Cause::Moved if matches!(removed, Removed::Dead(_)) => &mut counters.dead_lettered,
            Cause::Expired | Cause::Retention => &mut counters.expired,
            _ if cause.is_drop() => &mut counters.dropped,
            _ => &mut counters.purged,
        }
    }
}
