//! The lifetime of one queue: when it expires or is abandoned, and how its deletion begins.

use super::Queue;
use crate::context::{Context, STEPS_PER_LEASE};
use crate::op::ConsumerMode;
use crate::rows::RowKey;
use quorate_topology::{Lifetime, QueueType};
use quorate_types::{Millis, SessionId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Steps for deleting a queue without bindings and consumers. It changes about ten rows and indexes.
const STEPS_PER_DELETION: u64 = 10 * STEPS_PER_LEASE;

/// Steps for each binding or consumer of a deleted queue. Each has a row and entries in indexes.
const STEPS_PER_DELETED_PART: u64 = 2 * STEPS_PER_LEASE;

/// How long a durable auto-delete queue waits for the consumers that the broker has lost.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Why a queue is deleted as soon as possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Abandonment {
    /// The last consumer has left. A consumer that attaches before the deletion prevents it.
    LastConsumerLeft,
    /// The node session of the owner has ended.
    OwnerEnded,
}

impl Queue {
    /// Starts the time of `expires_after` again, or stops it if the queue has a consumer.
    pub(crate) fn restart_expiry(&mut self, now: Millis) {
        self.expires_at = self.expires_after().map(|time| now.after(time));
    }

    /// Restarts the expiry of a queue that was used. Returns whether its time has changed.
    pub(crate) fn renew(&mut self, ctx: &mut Context) -> bool {
        let previous = self.expires_at;
        self.restart_expiry(ctx.now);

        let has_changed = self.expires_at != previous;
        if has_changed {
            ctx.touch(RowKey::Queue(self.id));
        }
        has_changed
    }

    /// Moves the expiry back by the length of an outage. Returns `false` if no expiry is pending.
    pub(crate) fn postpone_expiry(&mut self, outage: Duration, ctx: &mut Context) -> bool {
        let Some(expires_at) = &mut self.expires_at else { return false };

        *expires_at = expires_at.after(outage);
        ctx.touch(RowKey::Queue(self.id));
        true
    }

    /// Keeps the queue from expiring in a backup, until a restore renews it.
    pub(crate) fn stop_expiry(&mut self) {
        self.expires_at = None;
    }

    /// How long the queue may stay unused from now on. `None` if there is no limit, or if it has a consumer.
    pub(crate) fn expires_after(&self) -> Option<Duration> {
        let lifetime = self.config.lifetime;
        let for_return = (self.awaits_consumer && lifetime.delete_when_unused).then_some(RETURN_TIMEOUT);

        // As in RabbitMQ, an unacked message keeps a quorum queue in use.
        let is_held = self.config.queue_type == QueueType::Quorum && self.counters.leased > 0;

        lifetime
            .expires_after
            .into_iter()
            .chain(for_return)
            .min()
            .filter(|_| self.consumers.is_empty() && !is_held)
    }

    /// Records that the broker has lost a consumer. That does not end a durable queue of an application.
    pub(crate) fn await_consumer(&mut self, is_durable: bool, now: Millis) {
        let may_wait =
            is_durable && self.config.lifetime.owner.is_none() && !self.config.queue_type.is_internal();

        if may_wait && self.abandonment.take().is_some() {
            self.awaits_consumer = true;
            self.restart_expiry(now);
        }
    }

    /// Records that a consumer which is not passive has attached.
    pub(super) fn mark_used(&mut self) {
        self.awaits_consumer = false;
        self.expires_at = None;
        self.abandonment.take_if(|reason| *reason == Abandonment::LastConsumerLeft);
    }

    /// Records that the last consumer has left. If it only forwarded messages, the queue stays unless it is empty and an
    /// application has used it.
    pub(super) fn mark_unused(&mut self, mode: ConsumerMode, now: Millis) {
        self.restart_expiry(now);
        self.restart_absence(now);
        if let Some(session) = &mut self.mqtt {
            session.since = now;
        }

        let must_stay = mode.only_forwards() && (self.backlog() > 0 || self.attach_count == 0);
        if self.config.lifetime.delete_when_unused && !must_stay {
            self.abandonment.get_or_insert(Abandonment::LastConsumerLeft);
        }
    }

    /// Records that the node session of the owner has ended.
    pub(crate) fn lose_owner(&mut self, ctx: &mut Context) {
        self.abandonment = Some(Abandonment::OwnerEnded);
        ctx.touch(RowKey::Queue(self.id));
    }

    /// Whether the lifetime has ended, and the queue waits to be deleted.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandonment.is_some()
    }

    /// Whether a message was ever acked, in a queue that does not end with its clients.
    pub(crate) fn has_done_lasting_work(&self) -> bool {
        let Lifetime { owner, delete_when_unused, .. } = self.config.lifetime;

        self.counters.acked > 0 && owner.is_none() && !delete_when_unused
    }

    /// The node session that must be open for as long as the queue is in its current state.
    pub(crate) fn owning_session(&self) -> Option<SessionId> {
        let has_ended = self.deleting || self.abandonment == Some(Abandonment::OwnerEnded);
        self.config.lifetime.owner.filter(|_| !has_ended).map(|owner| owner.session)
    }

    /// The steps of deleting the queue. Its messages are removed within the entry's budget instead.
    pub(crate) fn deletion_steps(&self) -> u64 {
        let consumers = self.attached_count() + self.closed_consumers.len();
        let filters = self.mqtt.as_ref().map_or(0, |session| session.filters.count());
        let parts = u64::from(self.binding_count) + (consumers + filters) as u64;
        STEPS_PER_DELETION + parts * STEPS_PER_DELETED_PART
    }

    /// Dead letters that must still arrive keep the queue from expiring.
    pub(crate) fn deletion_time(&self) -> Option<Millis> {
        if self.deleting {
            return None;
        }
        if self.abandonment.is_some() {
            Some(Millis::new(0))
        } else {
            self.expires_at.filter(|_| self.dead_letters.owed == 0)
        }
    }

    /// Marks the queue as deleted, removes its message IDs, and gives its pending dead letters another attempt.
    pub(crate) fn begin_deletion(&mut self, ctx: &mut Context) {
        self.deleting = true;

        for page in std::mem::take(&mut self.message_ids).pages() {
            ctx.touch(RowKey::QueueMessageIds(self.id, page));
        }
        self.dead_letters.start_retry();
    }
}
