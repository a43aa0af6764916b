//! Timer tasks: work that the virtual host does without a request, such as lease timeouts, delays and retention, and jobs that
//! are too large for one log entry. Due tasks run in a *tick*, an operation that the leader proposes. An operation that
//! starts a job, such as a purge, runs the first part of that job itself.
//!
//! Each entry has a budget of transitions. A transition is a visit to one run, lease or block, so purging ten
//! million messages in ten thousand blocks costs about ten thousand transitions, not ten million.

use super::Target;
use super::queue::delivery::requeue::LeaseEndReason;
use super::sets::set_member;
use super::{Queue, Topic, VhostState};
use crate::context::Context;
use crate::message::cause::Cause;
use crate::vhost::{MoveState, Removed};
use quorate_types::simulation;
use quorate_types::{Millis, QueueId, SessionId, TopicId};

/// A task in the virtual host's timer queue. A task that runs out of budget stays due, so the next tick continues it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TimerTask {
    /// Requeues the leases of a session's closed consumers.
    RequeueSessionLeases(SessionId),
    /// Drops the messages of a purged or deleted queue.
    Purge(QueueId),
    /// Handles a queue's expired leases, delays, TTLs and dead letters, and its deferred grants.
    Timeouts(QueueId),
    /// Removes blocks that retention no longer covers.
    Retention(TopicId),
    /// Advances a queue's backfill from a topic.
    Backfill(TopicId, QueueId),
    /// Removes expired message IDs.
    ExpireMessageIds(Target),
    /// Removes a compacted topic's expired tombstones, or all keys of a topic that is no longer compacted.
    ExpireKeys(TopicId),
    /// Evicts the rest of a backlog that one entry could not bring within its limit.
    Evict(QueueId),
    /// Removes the retained messages of MQTT that have expired.
    ExpireRetained,
}

const IMMEDIATELY: Option<Millis> = Some(Millis::new(0));

impl VhostState {
    /// When the next timer task, the next deletion of a queue or the next will is due; 0 means immediately.
    pub(crate) fn next_due(&self, now: Millis) -> Option<Millis> {
        let will = self.mqtt.wills.next_due_after(now);

        self.timers.next_deadline().into_iter().chain(self.lifetimes.next_due(now)).chain(will).min()
    }

    /// Runs the timer tasks that are due, within the entry's budget.
    pub(crate) fn tick(&mut self, ctx: &mut Context) {
        while ctx.budget() > 0 {
            let Some(task) = self.timers.first_due(ctx.now) else { return };
            self.run_task(task, ctx);
            self.schedule(task);
        }
    }

    /// Runs a task. It either finishes or uses some of the budget, which guarantees that [`Self::tick`] terminates.
    pub(super) fn run_task(&mut self, task: TimerTask, ctx: &mut Context) {
        match task {
            TimerTask::RequeueSessionLeases(session) => self.requeue_session_leases(session, ctx),
            TimerTask::Purge(id) => self.continue_purge(id, ctx),
            TimerTask::Timeouts(id) => {
                self.continue_grants(id, ctx);
                self.expire_leases(id, ctx);
                self.end_delays(id, ctx);
                self.expire_messages(id, ctx);
                self.expire_dead_letters(id, ctx);
            }
            TimerTask::Retention(id) => {
                self.trim_stream(id, ctx);
                self.prune(id, ctx);
            }
            TimerTask::Backfill(topic, queue) => self.advance_backfill((topic, queue), ctx),
            TimerTask::ExpireMessageIds(id) => self.expire_message_ids(id, ctx),
            TimerTask::ExpireKeys(id) => self.expire_keys(id, ctx),
            TimerTask::ExpireRetained => self.expire_retained(ctx),
            TimerTask::Evict(id) => {
                ctx.spend();
                self.enforce_backlog_limit(id, ctx);
            }
        }
    }

    /// Computes when a task is next due and updates the timer queue. For a backfill, also updates `pending_scans` and
    /// `replays`.
    pub(super) fn schedule(&mut self, task: TimerTask) {
        let queue = |id| self.queues.get(&id);
        let topic = |id| self.topics.get(&id);
        let due = match task {
            TimerTask::RequeueSessionLeases(session) => {
                IMMEDIATELY.filter(|_| self.ending_sessions.contains(&session))
            }
            TimerTask::Purge(id) => queue(id).filter(|s| s.needs_purge()).and(IMMEDIATELY),
            TimerTask::Timeouts(id) => queue(id).filter(|s| !s.deleting).and_then(|queue| {
                self.excess_dead_letters(queue).and(IMMEDIATELY).or_else(|| queue.next_timeout())
            }),
            TimerTask::Evict(id) => queue(id).and_then(Queue::excess).and(IMMEDIATELY),
            TimerTask::Retention(id) => {
                let pruning =
                    topic(id).and_then(|t| t.next_prunable(t.lowest_backfill_cursor())).map(|(_, at)| at);
                pruning
                    .into_iter()
                    .chain(topic(id).and_then(Topic::oldest_retained).map(|oldest| oldest.until))
                    .min()
            }
            TimerTask::ExpireKeys(id) => topic(id).and_then(Topic::next_expiring_key).map(|(_, at)| at),
            TimerTask::ExpireRetained => self.mqtt.retained.next_expiry().map(|(at, _)| at),
            TimerTask::ExpireMessageIds(id) => self.next_message_id_expiry(id),
            TimerTask::Backfill(topic, queue) => {
                let (needs_tick, needs_scan) = self.pending_backfill_work((topic, queue));
                let is_replay = self.backfill((topic, queue)).is_some();

                set_member(&mut self.pending_scans, (topic, queue), needs_scan);
                set_member(&mut self.replays, (queue, topic), is_replay);
                IMMEDIATELY.filter(|_| needs_tick)
            }
        };
        self.timers.set(task, due);
    }

    pub(super) fn schedule_queue(&mut self, id: QueueId) {
        self.schedule(TimerTask::Purge(id));
        self.schedule(TimerTask::Timeouts(id));
        self.schedule(TimerTask::Evict(id));
        self.schedule(TimerTask::ExpireMessageIds(Target::Queue(id)));

        // A replay pauses and resumes with the number of ready runs.
        let replays = self.replays.range((id, TopicId::new(0))..=(id, TopicId::new(u64::MAX)));
        for (_, topic) in replays.copied().collect::<Vec<_>>() {
            self.schedule(TimerTask::Backfill(topic, id));
        }

        let queue = self.queues.get(&id);
        let has_delays = queue.is_some_and(|s| !s.delayed.is_empty());
        set_member(&mut self.queues_with_delays, id, has_delays);

        let is_full = queue.is_some_and(|s| !s.deleting && s.dead_letters_are_full());
        set_member(&mut self.at_dead_letter_limit, id, is_full);

        set_member(&mut self.overfull, id, queue.is_some_and(Queue::is_overfull));
        self.moves.update(id, queue);
        let has_unmeasured = queue.is_some_and(|s| s.unmeasured_from.is_some());
        set_member(&mut self.with_unmeasured, id, has_unmeasured);
    }

    pub(super) fn schedule_topic(&mut self, id: TopicId) {
        self.schedule(TimerTask::Retention(id));
        self.schedule(TimerTask::ExpireMessageIds(Target::Topic(id)));
        self.schedule(TimerTask::ExpireKeys(id));
        set_member(&mut self.compacted_topics, id, self.topics.get(&id).is_some_and(Topic::is_compacted));
    }

    fn expire_leases(&mut self, id: QueueId, ctx: &mut Context) {
        while let Some(queue) = self.queues.get(&id)
            && let Some(position) = queue.next_lease_end().and_then(|end| end.if_due(ctx.now))
            && ctx.spend()
        {
            simulation::reached("lease timed out");
            self.end_lease(id, position, LeaseEndReason::TimedOut, ctx);
        }
    }

    /// Drops ready and delayed messages below the purge position, and after a seek the leased ones too. Drops all
    /// messages of a deleted queue, and then removes it.
    fn continue_purge(&mut self, id: QueueId, ctx: &mut Context) {
        let mut may_continue = true;
        while may_continue && let Some(queue) = self.queues.get_mut(&id) {
            let purge_end = queue.purge_end(false);
            let ready = queue.first_purgeable().filter(|p| *p < purge_end);
            let delayed = queue.delayed.first_key().filter(|p| *p < purge_end);
            let takes_leases = queue.deleting || queue.leases_revoked;
            let leased = queue.leases.keys().next().copied().filter(|_| takes_leases);
            may_continue = if let Some(position) = ready {
                self.purge_ready(id, position, purge_end - position, ctx)
            } else if let Some(position) = delayed {
                self.purge_lease_or_delayed(id, position, purge_end - position, ctx)
            } else if let Some(position) = leased {
                self.purge_lease_or_delayed(id, position, u64::MAX, ctx)
            } else if queue.deleting && queue.dead_letters.has_pending() {
                false
            } else if queue.deleting
                && let Some((number, dead_run)) = queue.dead_letters.next_in(0, u64::MAX)
            {
                let count = dead_run.run.count;
                self.drop_dead_letters(id, (number, count), Cause::QueueDeleted, ctx) == count
            } else {
                (queue.purge_below, queue.leases_revoked) = (0, false);
                ctx.touch_queue(id);
                if queue.deleting {
                    self.queues.remove(&id);
                }
                return;
            };
        }
    }

    /// Purges up to `count` messages of the ready run at `position`, within the entry's budget. Returns `false` if
    /// some remain, or if no ready run starts at `position`.
    fn purge_ready(&mut self, id: QueueId, position: u64, count: u64, ctx: &mut Context) -> bool {
        let run = self.queues.get(&id).and_then(|s| s.ready.get(position)).map(|run| *run);
        let Some(run) = run.filter(|_| ctx.spend()) else { return false };
        let count = count.min(run.count);
        let purged = self
            .topics
            .get(&run.topic)
            .map_or(count, |topic| topic.count_within_budget(run.offset, count, ctx));

        if let Some(removed) = self.take_first((id, position), purged, ctx) {
            self.purge_run(id, removed, ctx);
        }
        purged == count
    }

    /// Purges up to `count` messages of the lease or delayed run at `position`. Returns `false` if the budget is
    /// exhausted or no run starts there. Costs one transition, because a consumer's credit or one block bounds the size
    /// of such a run.
    fn purge_lease_or_delayed(&mut self, id: QueueId, position: u64, count: u64, ctx: &mut Context) -> bool {
        if !ctx.spend() {
            return false;
        }
        let Some(removed) = self.take_first((id, position), count, ctx) else { return false };
        self.purge_run(id, removed, ctx);
        true
    }

    /// Removes messages that a purge, a seek or the deletion of their queue covers. A seek turns redriven messages into dead
    /// letters again, because its replay may not reach them.
    pub(crate) fn purge_run(&mut self, id: QueueId, removed: Removed<'_>, ctx: &mut Context) {
        let Some(queue) = self.queues.get(&id) else { return };

        match removed.messages().label.redriven.filter(|_| queue.retains_dead_letters()) {
            _ if queue.deleting => self.remove(id, removed, Cause::QueueDeleted, ctx),
            _ if !queue.leases_revoked => self.remove(id, removed, Cause::Purged, ctx),
            Some(reason) => self.retain_dead_letters(id, removed, reason.into(), MoveState::Kept, ctx),
            None => self.remove(id, removed, Cause::Sought, ctx),
        }
    }

    /// Applies a topic's retention, and removes a deleted topic once it is empty.
    pub(crate) fn prune(&mut self, id: TopicId, ctx: &mut Context) {
        let Some(topic) = self.topics.get_mut(&id) else { return };
        topic.prune(ctx);
        if topic.can_be_removed() {
            self.topics.remove(&id);
            ctx.touch_topic(id);
        }
    }
}
