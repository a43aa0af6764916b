//! Deletes queues: on request, or because their [`Lifetime`](quorate_topology::Lifetime) has ended.
//!
//! Every log entry ends by deleting the queues that are due. A queue is therefore gone before the reply to
//! the operation that removed its last consumer. If more are due than one entry can delete, the leader proposes ticks.
//!
//! Consumers cannot attach during an outage, so it must not count towards an expiry for lack of use. While such an expiry is
//! pending, the virtual host asks for ticks at shrinking intervals. An entry that comes much later than the next tick reveals
//! an outage. The same holds for the time after which an MQTT session is forgotten.

use super::sets::set_member;
use super::{ObjectId, Queue, VhostState};
use crate::context::{Context, STEPS_PER_LEASE};
use crate::rows::RowKey;
use crate::timer_queue::TimerQueue;
use quorate_types::{Millis, QueueId, SessionId};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time until the next expiry is divided by this number to get the time until the next tick. An outage
/// therefore takes little of the remaining time, and an expiry after a week needs only 130 ticks.
const TICKS_PER_REMAINING_TIME: u64 = 10;

/// The shortest time between two such ticks, which limits the writes of an idle virtual host.
const TICK_INTERVAL_MS_MIN: u64 = 250;

/// A running leader proposes a tick within this time after it is due.
const TICK_DELAY_MAX: Duration = Duration::from_millis(500);

/// A shorter outage counts towards the absence of MQTT clients. Postponing their deadlines rewrites the row of each absent
/// session, which can take longer than [`TICK_DELAY_MAX`] and must not look like the next outage.
const ABSENCE_OUTAGE_MIN: Duration = Duration::from_secs(10);

/// Why a consumer is no longer attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// Its client has left.
    Left,
    /// Its node has failed, or has stopped serving it.
    Lost,
}

/// The queues that have a limited lifetime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LifetimeIndex {
    /// The queues that each open node session owns.
    owned: BTreeSet<(SessionId, QueueId)>,
    /// When each queue is due to be deleted.
    deletions: TimerQueue<QueueId>,
    /// When each absent MQTT session is due to be forgotten.
    absences: TimerQueue<QueueId>,
}

impl LifetimeIndex {
    /// Must be called whenever a queue is created or deleted, or its abandonment, expiry time or absence changes.
    pub(crate) fn update(&mut self, queue: &Queue) {
        self.deletions.set(queue.id(), queue.deletion_time());
        self.absences.set(queue.id(), queue.absence_deadline());

        if let Some(owner) = queue.config().lifetime.owner {
            let is_owned = queue.owning_session().is_some();
            set_member(&mut self.owned, (owner.session, queue.id()), is_owned);
        }
    }

    /// When the next tick is due, if the last entry has the time `now`.
    pub(super) fn next_due(&self, now: Millis) -> Option<Millis> {
        next_tick(&self.deletions, now).into_iter().chain(next_tick(&self.absences, now)).min()
    }

    fn owned_by(&self, session: SessionId) -> Vec<QueueId> {
        let first = (session, QueueId::new(0));
        let last = (session, QueueId::new(u64::MAX));
        self.owned.range(first..=last).map(|(_, id)| *id).collect()
    }
}

fn next_tick(deadlines: &TimerQueue<QueueId>, now: Millis) -> Option<Millis> {
    let remaining_ms = deadlines.next_deadline()?.get().saturating_sub(now.get());
    let interval_ms = (remaining_ms / TICKS_PER_REMAINING_TIME).max(TICK_INTERVAL_MS_MIN);

    Some(now.after(Duration::from_millis(interval_ms.min(remaining_ms))))
}

impl VhostState {
    /// Restarts the time after which an unused queue expires.
    pub(crate) fn renew(&mut self, id: QueueId, ctx: &mut Context) {
        if let Some(queue) = self.queues.get_mut(&id)
            && queue.renew(ctx)
        {
            self.lifetimes.update(queue);
        }
    }

    /// Postpones all expiries and absences by the delay of a missed tick. The time until that tick still counts, because otherwise
    /// nothing would expire on a slow disk.
    pub(crate) fn discount_outage(&mut self, previous_time: Millis, ctx: &mut Context) {
        let Some(due) = self.lifetimes.next_due(previous_time) else { return };

        // No consumer can attach while the rest of a backup is restored.
        let since = if self.awaits_timeline() { previous_time } else { due };
        let outage = Duration::from_millis(ctx.now.get().saturating_sub(since.get()));
        if outage <= TICK_DELAY_MAX && !self.awaits_timeline() {
            return;
        }

        for id in Vec::from_iter(self.lifetimes.deletions.keys()) {
            if let Some(queue) = self.queues.get_mut(&id)
                && queue.postpone_expiry(outage, ctx)
            {
                self.lifetimes.update(queue);
            }
        }

        // The new timeline of a restored virtual host starts each absence again.
        if outage >= ABSENCE_OUTAGE_MIN && !self.awaits_timeline() {
            for id in Vec::from_iter(self.lifetimes.absences.keys()) {
                let Some(queue) = self.queues.get_mut(&id) else { continue };
                queue.postpone_absence(outage, ctx);
                self.lifetimes.update(queue);
            }
        }
    }

    /// Renews all queues after a restore, so that their consumers have the full time to return.
    pub(crate) fn renew_all(&mut self, ctx: &mut Context) {
        let ids: Vec<QueueId> = self.queue_names.values().copied().collect();
        for id in ids {
            self.renew(id, ctx);
        }
    }

    /// Schedules the deletion of the queues that an ended node session owns.
    pub(crate) fn abandon_queues_of(&mut self, session: SessionId, ctx: &mut Context) {
        for id in self.lifetimes.owned_by(session) {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            queue.lose_owner(ctx);
            self.lifetimes.update(queue);
        }
    }

    /// Whether any queue ends with the connection of its owner.
    pub fn has_owned_queues(&self) -> bool {
        !self.lifetimes.owned.is_empty()
    }

    /// Prepares the virtual host for a backup, which contains no node sessions. Deletes the owned and the abandoned
    /// queues, and stops the expiry of the others until [`Self::renew_all`].
    pub(crate) fn reset_lifetimes(&mut self, ctx: &mut Context) {
        let ids: Vec<QueueId> = self.queue_names.values().copied().collect();

        for id in ids {
            let Some(queue) = self.queues.get_mut(&id) else { continue };
            queue.stop_expiry();
            if queue.config().lifetime.owner.is_some() || queue.is_abandoned() {
                self.start_queue_deletion(id, ctx);
            }
        }

        for topic in std::mem::take(&mut ctx.changed_topics) {
            self.prune(topic, ctx);
        }
    }

    /// Deletes the queues whose lifetime has ended. This takes about as many steps as one operation may.
    pub(super) fn delete_due_queues(&mut self, ctx: &mut Context) {
        let mut steps = 0;

        while let Some(id) = self.lifetimes.deletions.first_due(ctx.now)
            && let Some(queue) = self.queues.get_mut(&id)
            && steps <= u64::from(ctx.limits.steps_max)
        {
            // Applications use expiring queues as timers, and wait for the dead letters of expired messages. A
            // tick is due for those messages.
            if !queue.is_abandoned() && queue.has_expired_messages(ctx.now) {
                return;
            }

            steps += queue.deletion_steps();
            self.start_queue_deletion(id, ctx);
        }
    }

    /// Marks the MQTT sessions whose clients have been absent for too long. This takes about as many steps as one operation may.
    pub(super) fn mark_forgotten_sessions(&mut self, ctx: &mut Context) {
        let mut steps = 0;

        while let Some(id) = self.lifetimes.absences.first_due(ctx.now)
            && let Some(queue) = self.queues.get_mut(&id)
            && steps <= u64::from(ctx.limits.steps_max)
        {
            queue.mark_forgotten(ctx);
            self.lifetimes.update(queue);
            steps += STEPS_PER_LEASE;
        }
    }

    /// Frees the name of a queue, removes its bindings and annotations, and closes its consumers. Its
    /// messages are removed within the budget of this log entry and of later ticks.
    pub(crate) fn start_queue_deletion(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if !queue.may_be_deleted(ctx) {
            return;
        }

        queue.begin_deletion(ctx);
        self.queue_names.remove(queue.name());
        self.declarations.remove(ObjectId::Queue(id), ctx);
        self.first_position = self.first_position.max(queue.next_position());
        self.config_counts.remove(id, queue.config());
        self.lifetimes.update(queue);

        for topic in Vec::from_iter(queue.topic_ids()) {
            // Without the backfill, no binding is kept for it.
            self.end_backfill((topic, id), ctx);
            if self.unbind_all(topic, id, ctx) {
                self.delete_topic_if_unused(topic, ctx);
            }
        }

        self.end_mqtt_session(id, ctx);
        self.remove_all_consumers(id, ctx);
        self.start_purge(id, ctx);
    }

    /// Removes the consumers of a deleted queue, and closes the attached ones. Their leases stay until the
    /// purge reaches them.
    fn remove_all_consumers(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id) else { return };

        for consumer in queue.close_all_consumers(&mut self.consumers, ctx) {
            self.consumers.remove(&consumer);
            ctx.touch(RowKey::Consumer(consumer));
            self.forget_session_if_empty(consumer.session);
        }
    }

    pub(super) fn rebuild_lifetime_index(&self) -> LifetimeIndex {
        let mut index = LifetimeIndex::default();
        self.queues.values().for_each(|queue| index.update(queue));
        index
    }
}
