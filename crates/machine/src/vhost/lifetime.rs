//! Deletes queues: on request, or because their [`Lifetime`](quorate_topology::Lifetime) has ended.
//!
//! Every log entry ends by deleting the queues that are due. A queue is therefore gone before the reply to
//! the operation that removed its last consumer. If more are due than one entry can delete, the leader proposes ticks.
//!
//! Consumers cannot attach during an outage, so it must not count towards an expiry for lack of use. While such an expiry is
//! pending, the virtual host asks for ticks at shrinking intervals. An entry that comes much later than the next tick reveals
//! an outage.

use super::sets::set_member;
use super::{ObjectId, Queue, VhostState};
use crate::context::{Context, STEPS_PER_LEASE};
use crate::op::ConsumerMode;
use crate::op::applied::Effect;
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::timer_queue::TimerQueue;
use quorate_types::{Millis, QueueId, SessionId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// Steps for deleting a queue without bindings and consumers. It changes about ten rows and indexes.
const STEPS_PER_DELETION: u64 = 10 * STEPS_PER_LEASE;

/// Steps for each binding, mark or consumer of a deleted queue. Each has a row and entries in indexes.
const STEPS_PER_DELETED_PART: u64 = 2 * STEPS_PER_LEASE;

/// The time until the next expiry is divided by this number to get the time until the next tick. An outage
/// therefore takes little of the remaining time, and an expiry after a week needs only 130 ticks.
const TICKS_PER_REMAINING_TIME: u64 = 10;

/// The shortest time between two such ticks, which limits the writes of an idle virtual host.
const TICK_INTERVAL_MS_MIN: u64 = 250;

/// A running leader proposes a tick within this time after it is due.
const TICK_DELAY_MAX: Duration = Duration::from_millis(500);

/// How long a durable auto-delete queue waits for the consumers that the broker has lost.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Why a consumer is no longer attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Departure {
    /// Its client has left.
    Left,
    /// Its node has failed, or has stopped serving it.
    Lost,
}

/// Why a queue is deleted as soon as possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Abandonment {
    /// The last consumer has left. A consumer that attaches before the deletion prevents it.
    LastConsumerLeft,
    /// The node session of the owner has ended.
    OwnerEnded,
}

/// The queues that have a limited lifetime.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LifetimeIndex {
    /// The queues that each open node session owns.
    owned: BTreeSet<(SessionId, QueueId)>,
    /// When each queue is due to be deleted.
    deletions: TimerQueue<QueueId>,
}

impl LifetimeIndex {
    /// Must be called whenever a queue is created or deleted, or its abandonment or expiry time changes.
    pub(crate) fn update(&mut self, queue: &Queue) {
        self.deletions.set(queue.id, queue.deletion_time());

        if let Some(owner) = queue.config.lifetime.owner {
            let is_owned = queue.owning_session().is_some();
            set_member(&mut self.owned, (owner.session, queue.id), is_owned);
        }
    }

    /// When the next tick is due, if the last entry has the time `now`.
    pub(super) fn next_due(&self, now: Millis) -> Option<Millis> {
        let remaining_ms = self.deletions.next_deadline()?.get().saturating_sub(now.get());
        let interval_ms = (remaining_ms / TICKS_PER_REMAINING_TIME).max(TICK_INTERVAL_MS_MIN);

        Some(now.after(Duration::from_millis(interval_ms.min(remaining_ms))))
    }

    fn owned_by(&self, session: SessionId) -> Vec<QueueId> {
        let first = (session, QueueId::new(0));
        let last = (session, QueueId::new(u64::MAX));
        self.owned.range(first..=last).map(|(_, id)| *id).collect()
    }
}

impl Queue {
    /// Starts the time of `expires_after` again, or stops it if the queue has a consumer.
    pub(crate) fn restart_expiry(&mut self, now: Millis) {
        self.expires_at = self.expires_after().map(|time| now.after(time));
    }

    /// How long the queue may stay unused from now on. `None` if there is no limit, or if it has a consumer.
    pub(crate) fn expires_after(&self) -> Option<Duration> {
        let lifetime = self.config.lifetime;
        let for_return = (self.awaits_consumer && lifetime.delete_when_unused).then_some(RETURN_TIMEOUT);

        // As in RabbitMQ, an unacked message keeps a quorum queue in use.
        let is_held =
            self.config.queue_type == quorate_topology::QueueType::Quorum && self.counters.leased > 0;

        lifetime
            .expires_after
            .into_iter()
            .chain(for_return)
            .min()
            .filter(|_| self.consumers.is_empty() && !is_held)
    }

    /// Records that the broker has lost a consumer. That does not end a durable queue of an application.
    pub(super) fn await_consumer(&mut self, is_durable: bool, now: Millis) {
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
        if let Some(session) = &mut self.mqtt {
            session.since = now;
        }

        let must_stay = mode.only_forwards() && (self.backlog() > 0 || self.attach_count == 0);
        if self.config.lifetime.delete_when_unused && !must_stay {
            self.abandonment.get_or_insert(Abandonment::LastConsumerLeft);
        }
    }

    /// The node session that must be open for as long as the queue is in its current state.
    pub(super) fn owning_session(&self) -> Option<SessionId> {
        let has_ended = self.deleting || self.abandonment == Some(Abandonment::OwnerEnded);
        self.config.lifetime.owner.filter(|_| !has_ended).map(|owner| owner.session)
    }

    /// The steps of deleting the queue. Its messages are removed within the entry's budget instead.
    pub(crate) fn deletion_steps(&self) -> u64 {
        let consumers = self.attached_count() + self.closed_consumers.len();
        let filters = self.mqtt.as_ref().map_or(0, |session| session.filters.count());
        let parts = u64::from(self.binding_count) + (consumers + filters + self.marks.len()) as u64;
        STEPS_PER_DELETION + parts * STEPS_PER_DELETED_PART
    }

    /// Dead letters that must still arrive keep the queue from expiring.
    pub(super) fn deletion_time(&self) -> Option<Millis> {
        if self.deleting {
            return None;
        }
        if self.abandonment.is_some() {
            Some(Millis::new(0))
        } else {
            self.expires_at.filter(|_| self.dead_letters.owed == 0)
        }
    }
}

impl VhostState {
    /// Restarts the time after which an unused queue expires.
    pub(crate) fn renew(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let previous = queue.expires_at;

        queue.restart_expiry(ctx.now);
        if queue.expires_at != previous {
            self.lifetimes.update(queue);
            ctx.touch(RowKey::Queue(id));
        }
    }

    /// Postpones all expiries by the delay of a missed tick. The time until that tick still counts, because otherwise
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
                && let Some(expires_at) = &mut queue.expires_at
            {
                *expires_at = expires_at.after(outage);
                self.lifetimes.update(queue);
                ctx.touch(RowKey::Queue(id));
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
            queue.abandonment = Some(Abandonment::OwnerEnded);
            self.lifetimes.update(queue);
            ctx.touch(RowKey::Queue(id));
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
            queue.expires_at = None;
            if queue.config.lifetime.owner.is_some() || queue.abandonment.is_some() {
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
            if queue.abandonment.is_none() && queue.has_expired_messages(ctx.now) {
                return;
            }

            steps += queue.deletion_steps();
            self.start_queue_deletion(id, ctx);
        }
    }

    /// Frees the name of a queue, removes its bindings, marks and annotations, and closes its consumers. Its
    /// messages are removed within the budget of this log entry and of later ticks.
    pub(crate) fn start_queue_deletion(&mut self, id: QueueId, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        if !queue.may_be_deleted(ctx) {
            return;
        }

        queue.deleting = true;
        self.queue_names.remove(&queue.name);
        self.declarations.remove(ObjectId::Queue(id), ctx);
        self.first_position = self.first_position.max(queue.next_position);
        self.config_counts.remove(id, &queue.config);
        self.lifetimes.update(queue);

        for page in std::mem::take(&mut queue.message_ids).pages() {
            ctx.touch(RowKey::QueueMessageIds(id, page));
        }
        queue.dead_letters.start_retry();
        for mark in std::mem::take(&mut queue.marks).into_values() {
            ctx.touch(RowKey::Mark(id, mark.number));
        }
        for topic in queue.topics.clone() {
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
        let refusal = OpError::QueueDeleted(queue.name.clone());

        queue.with_credit.clear();
        queue.standby_order.clear();
        queue.identities.clear();
        let mut attached = std::mem::take(&mut queue.consumers);
        attached.append(&mut queue.passive_consumers);
        let closed = std::mem::take(&mut queue.closed_consumers);

        for consumer in attached {
            let Some(removed) = self.consumers.remove(&consumer) else { continue };
            ctx.touch(removed.row_key());
            ctx.cancel_deliveries(consumer);
            ctx.effects.push(Effect::CloseConsumer {
                node: removed.node,
                consumer,
                refusal: refusal.clone(),
            });
        }

        for consumer in closed {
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
