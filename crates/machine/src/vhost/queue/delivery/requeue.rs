//! Requeuing: messages whose lease ended without an ack or a reject become ready again, wait for a backoff, or are
//! dead-lettered after their last attempt.

use crate::context::Context;
use crate::message::event::EventKind;
use crate::message::provenance::{DeathCause, DeathReason};
use crate::vhost::{Consumer, DelayedRun, Lease, LeasePart, Queue, QueuedRun, Removed, Tables};
use quorate_topology::QueueConfig;
use quorate_types::{FailureText, simulation};
use std::time::Duration;

/// Why a lease ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEndReason<'a> {
    /// The consumer nacked the message, which waits for `delay`, or else for the queue's backoff.
    Nacked { delay: Option<Duration>, failure: Option<&'a FailureText> },
    /// See [`crate::Verdict::Return`].
    Returned { failure: Option<&'a FailureText> },
    /// The lease expired. The message waits for the queue's backoff.
    TimedOut,
    /// The consumer detached or released the message, or its session ended. There is no backoff. A message that was
    /// sent and not released still uses up an attempt, because it may have crashed the consumer.
    Detached,
    /// An earlier message with the same key was requeued, the consumer only forwards messages, or its node had failed before the lease began. This
    /// message did not fail: it is ready immediately, and the delivery does not count as an attempt.
    Revoked,
}

impl LeaseEndReason<'_> {
    fn is_requested(self) -> bool {
        matches!(self, Self::Nacked { .. } | Self::Returned { .. })
    }

    /// Whether a lease that the consumer has not answered began after its node had failed. The node may still have sent the
    /// messages, so their next delivery must have a new number.
    fn is_lost_with_node(self, lease: &Lease, consumer: &Consumer) -> bool {
        matches!(self, Self::Detached | Self::TimedOut)
            && consumer.suspended_after.is_some_and(|index| lease.granted_in > index)
    }

    /// Whether the delivery counts towards the queue's limit on attempts.
    fn is_counted(self, config: &QueueConfig, has_node_failed: bool) -> bool {
        match self {
            Self::Nacked { .. } => true,
            Self::Returned { .. } | Self::TimedOut => config.retry_type.is_none(),
            Self::Detached => config.retry_type.is_none() || !has_node_failed,
            Self::Revoked => false,
        }
    }

    /// The wait before the next delivery. `attempts` includes this delivery only if it is counted.
    fn delay(self, config: &QueueConfig, is_counted: bool, attempts: u32) -> Duration {
        let waits = match (self, config.retry_type) {
            (Self::Nacked { delay: Some(delay), .. }, _) => return delay,
            (Self::Revoked, _) | (Self::Detached, None) => false,
            (_, None) => true,
            (_, Some(retry_type)) => retry_type.delays(is_counted),
        };

        if waits { config.backoff.delay_after(attempts) } else { Duration::ZERO }
    }

    fn failure(self) -> Option<FailureText> {
        match self {
            Self::Nacked { failure, .. } | Self::Returned { failure } => failure.cloned(),
            Self::TimedOut | Self::Detached | Self::Revoked => None,
        }
    }
}

impl Queue {
    /// Returns the messages of an ended lease to their positions. Only the first `sent_count` of them use up a delivery
    /// attempt.
    ///
    /// After its last attempt a message is dead-lettered. A crash counts against every message that was sent, as in RabbitMQ.
    pub(crate) fn requeue(
        &mut self,
        part: &LeasePart,
        sent_count: u64,
        reason: LeaseEndReason<'_>,
        tables: &mut Tables<'_>,
        ctx: &mut Context,
    ) {
        let &LeasePart { position, ref lease, .. } = part;
        let consumer = tables.consumers.get(&lease.consumer);
        let is_free = consumer.is_some_and(|c| c.mode.only_forwards() || reason.is_lost_with_node(lease, c));
        let reason = if is_free { LeaseEndReason::Revoked } else { reason };

        let is_move = consumer.is_some_and(|c| c.is_move(ctx.version));
        let sent_count = if is_move { 0 } else { sent_count.min(lease.count) };
        let failed = lease.part(0, sent_count);
        let unsent = lease.part(sent_count, lease.count - sent_count);

        // Leases from before a seek are about to be purged and must not be dead-lettered.
        let will_be_purged = self.leases_revoked;
        let has_node_failed = consumer.is_some_and(|c| c.suspended_after.is_some())
            || tables.ending_sessions.contains(&lease.consumer.session);
        let is_counted = reason.is_counted(&self.config, has_node_failed);

        let attempts = lease.label.attempts_used(lease.attempt);
        let is_last = self.config.is_last_attempt(attempts) && is_counted && !will_be_purged;
        if self.config.kind.has_sticky_keys() && (sent_count == 0 || !is_last) {
            self.keys.record_requeue(lease.label.key, position);
        }

        if sent_count > 0 && !is_last {
            self.counters.redelivered += sent_count;
            let uncounted = u32::from(simulation::bug_enabled("an attempt is not counted"));
            let mut run = failed.to_ready(lease.attempt.saturating_sub(uncounted));
            self.report(&run, EventKind::Requeued(Removed::Leased(position, failed).attempt()), ctx);
            if !is_counted {
                run.label.revocations = run.label.revocations.saturating_add(1);
            }

            let delay = reason.delay(&self.config, is_counted, run.label.attempts_used(lease.attempt));
            if delay.is_zero() {
                let goes_to_end =
                    reason.is_requested() && self.config.requeues_at_end() && position >= self.purge_below;
                let position = if goes_to_end { self.positions_at_end(run.count) } else { position };
                self.put_back(position, run, ctx);
            } else {
                simulation::reached("message delayed");
                let due = ctx.now.after(delay);
                self.put(position, QueuedRun::Delayed(DelayedRun { run, due }), ctx);
            }
        }

        if sent_count < lease.count {
            simulation::reached("unsent grant requeued");
            let run = unsent.to_ready(lease.attempt.saturating_sub(1));
            self.put_back(position + sent_count, run, ctx);
        }
        ctx.touch_queue(self.id);

        if sent_count > 0 && is_last {
            simulation::reached("last attempt failed");
            let cause = DeathCause { reason: DeathReason::MaxAttempts, failure: reason.failure() };
            self.dead_letter_or_drop(Removed::Leased(position, failed), cause, tables, ctx);
        }
    }

    /// For each message that was requeued since the last call, revokes and requeues the leases of later messages with
    /// the same key, to preserve per-key order. Only key-ordered queues do this. Their holder finds out when its
    /// settlement is reported as stale.
    pub(crate) fn revoke_out_of_order_leases(&mut self, tables: &mut Tables<'_>, ctx: &mut Context) {
        if !self.config.kind.has_sticky_keys() {
            return;
        }

        for position in self.keys.take_out_of_order() {
            simulation::reached("out-of-order lease revoked");
            self.end_lease(position, LeaseEndReason::Revoked, tables, ctx);
        }

        // Requeuing the revoked leases recorded them too, but all later leases of their keys are already revoked.
        self.keys.take_out_of_order();
    }

    /// Makes messages ready whose delay has ended, within the entry's budget.
    pub(crate) fn end_delays(&mut self, ctx: &mut Context) {
        while let Some(position) = self.next_delay_end().and_then(|end| end.if_due(ctx.now))
            && ctx.spend()
        {
            if let Some(run) = self.take_from_run(position, (0, u64::MAX), ctx) {
                let position = self.position_after_delay(position, run.count);
                self.put_ready(position, run, ctx);
            }
            ctx.touch_queue(self.id);
        }
    }
}
