//! Timer tasks: work that the virtual host does without a request, such as expiring leases, delays and retention, and jobs that
//! are too large for one log entry. Due tasks run in a *tick*, an operation that the leader proposes. An operation that
//! starts a job, such as a purge, runs the first part of that job itself.
//!
//! Each entry has a budget of transitions. A transition is a visit to one run, lease or block, so purging ten
//! million messages in ten thousand blocks costs about ten thousand transitions, not ten million.

use super::Target;
use super::sets::set_member;
use super::{PurgeProgress, Queue, Topic, VhostState};
use crate::context::Context;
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
                if let Some((queue, mut tables)) = self.queue_with_tables(id) {
                    queue.handle_timeouts(&mut tables, ctx);
                }
            }
            TimerTask::Retention(id) => {
                self.trim_stream(id, ctx);
                self.prune(id, ctx);
            }
            TimerTask::Backfill(topic, queue) => self.advance_backfill((topic, queue), ctx),
            TimerTask::ExpireMessageIds(id) => self.expire_message_ids(id, ctx),
            TimerTask::ExpireKeys(id) => {
                if let Some(topic) = self.topics.get_mut(&id) {
                    topic.expire_keys(ctx);
                }
            }
            TimerTask::ExpireRetained => self.expire_retained(ctx),
            TimerTask::Evict(id) => {
                ctx.spend();
                if let Some((queue, mut tables)) = self.queue_with_tables(id) {
                    queue.enforce_backlog_limit(&mut tables, ctx);
                }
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
            TimerTask::Timeouts(id) => queue(id).and_then(|queue| queue.next_timeout(&self.topics)),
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
        let has_delays = queue.is_some_and(|s| s.counters().delayed > 0);
        set_member(&mut self.queues_with_delays, id, has_delays);

        let is_full = queue.is_some_and(|s| !s.is_deleting() && s.dead_letters_are_full());
        set_member(&mut self.at_dead_letter_limit, id, is_full);

        set_member(&mut self.overfull, id, queue.is_some_and(Queue::is_overfull));
        self.moves.update(id, queue);
        let has_unmeasured = queue.is_some_and(Queue::has_unmeasured);
        set_member(&mut self.with_unmeasured, id, has_unmeasured);
    }

    pub(super) fn schedule_topic(&mut self, id: TopicId) {
        self.schedule(TimerTask::Retention(id));
        self.schedule(TimerTask::ExpireMessageIds(Target::Topic(id)));
        self.schedule(TimerTask::ExpireKeys(id));
        set_member(&mut self.compacted_topics, id, self.topics.get(&id).is_some_and(Topic::is_compacted));
    }

    /// Continues the purge of a queue, and removes a deleted queue once it is empty.
    fn continue_purge(&mut self, id: QueueId, ctx: &mut Context) {
        let Some((queue, mut tables)) = self.queue_with_tables(id) else { return };

        if queue.continue_purge(&mut tables, ctx) == PurgeProgress::Finished && queue.is_deleting() {
            self.queues.remove(&id);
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
