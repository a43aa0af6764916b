//! A queue's part in a seek: it gives up all its messages, and backfills then route messages to it again.

use crate::context::Context;
use crate::vhost::{Queue, ReadyRun, Topic, Topics};
use quorate_types::{Millis, TopicId, simulation};
use std::collections::BTreeMap;

impl Queue {
    /// The topics to which the queue is bound, ordered by ID.
    pub(crate) fn bound_topics<'a>(&self, topics: &'a Topics) -> Vec<&'a Topic> {
        let topics = self.topics.iter().filter_map(|id| topics.get(id));
        topics.filter(|topic| topic.is_bound_to(self.id)).collect()
    }

    /// Marks all unsettled messages for a purge, and revokes their leases. The caller must start the purge.
    pub(crate) fn begin_seek(&mut self, ctx: &mut Context) {
        if self.backlog() > 0 {
            simulation::reached("seek with unsettled messages");
            self.purge_below = self.next_position;
            self.leases_revoked = !simulation::bug_enabled("a seek does not revoke leases");
        }
        ctx.touch_queue(self.id);
    }

    /// Counts the unsettled messages that a seek to these offsets may remove and not deliver again.
    ///
    /// The count is never too low. It can be too high, because the state machine does not know the routing keys.
    pub(crate) fn count_lost_by_seek(
        &self,
        starts: Vec<(TopicId, u64)>,
        topics: &Topics,
        ctx: &mut Context,
    ) -> u64 {
        let mut messages = self.backlog();
        if self.config.backlog.evicts_oldest() {
            // The replay turns dead letters into ready messages, and can push any of those out of the backlog.
            return messages + self.counters.dead;
        }

        let replay = |(id, start)| Some((id, Replay::new(topics.get(&id)?, self, start, ctx.now)));
        let replays: BTreeMap<TopicId, Replay> = starts.into_iter().filter_map(replay).collect();
        for (position, queued) in self.runs_from(0) {
            ctx.count_steps(1);
            if ctx.steps_left() == 0 {
                // The remaining messages count as deleted.
                break;
            }

            let run = queued.messages();
            let kept = match run.label.redriven {
                Some(_) if self.config.keeps_dead_letters() => run.count,
                Some(_) => 0,
                None => replays.get(&run.topic).map_or(0, |replay| replay.delivers(position, &run)),
            };
            messages = messages.saturating_sub(kept);
        }

        messages
    }
}

/// The unsettled messages of one topic that a seek is certain to deliver again.
struct Replay {
    offset_min: u64,
    position_min: u64,
}

impl Replay {
    fn new(topic: &Topic, queue: &Queue, start: u64, now: Millis) -> Self {
        // The time to live may be shorter than it was when the messages were routed.
        let ttl_ms = queue.config.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let first_alive =
            ttl_ms.map_or(0, |ttl_ms| topic.offset_at(Millis::new(now.get().saturating_sub(ttl_ms))));

        let position_min = if topic.selectors_for(queue.id).any(|selector| selector.matches_all()) {
            0
        } else if topic.selections(queue.id).count() > topic.selectors_for(queue.id).count() {
            // A removed binding is still routing messages.
            u64::MAX
        } else {
            queue.last_unbind_position
        };

        Self { offset_min: start.max(first_alive), position_min }
    }

    /// The number of messages of the run at `position` that are delivered again.
    fn delivers(&self, position: u64, run: &ReadyRun) -> u64 {
        let skipped =
            self.offset_min.saturating_sub(run.offset).max(self.position_min.saturating_sub(position));
        run.count.saturating_sub(skipped)
    }
}
