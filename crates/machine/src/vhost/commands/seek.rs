//! Seeks, and the marks to which a queue can seek.
//!
//! A seek purges the queue and starts a backfill, which routes the stored messages of each
//! topic from the new start on.

use super::bindings::start_offset;
use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op::{SeekTo, Start};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::{Mark, Queue, ReadyRun, Topic, VhostState};
use quorate_types::{MarkName, Millis, QueueName, TopicId, simulation};
use std::collections::BTreeMap;

impl VhostState {
    /// Moves a queue to another point in its topics: an offset, a time or a mark.
    ///
    /// Starts the backfill of each topic before the queue is purged. The backfill retains the messages from the new
    /// start on, so currently unsettled messages after that start are delivered again.
    pub(crate) fn seek(&mut self, name: &QueueName, to: &SeekTo, ctx: &mut Context) -> Reply {
        let starts = self.seek_offsets(self.named_queue(name)?, to)?;
        let queue = self.named_queue_mut(name)?;
        let id = queue.id;

        let messages = queue.backlog();
        if messages > 0 {
            simulation::reached("seek with unsettled messages");
            queue.purge_below = queue.next_position;
            queue.leases_revoked = !simulation::bug_enabled("a seek does not revoke leases");
        }
        ctx.touch_queue(id);

        // This also ends the backfills that only removed bindings still needed.
        for topic in queue.topics.clone() {
            self.end_backfill((topic, id), ctx);
        }
        for (topic, start) in &starts {
            self.restart_backfill((*topic, id), *start, ctx);
        }
        self.start_purge(id, ctx);
        for (topic, _) in starts {
            self.resume_backfill((topic, id), ctx);
        }

        Ok(Answer::Purged { messages })
    }

    /// Counts the unsettled messages that a seek may remove and not deliver again. Changes nothing.
    ///
    /// The count is never too low. It can be too high, because the state machine does not know the routing keys.
    pub(crate) fn preview_seek(&self, name: &QueueName, to: &SeekTo, ctx: &mut Context) -> Reply {
        let queue = self.named_queue(name)?;
        let starts = self.seek_offsets(queue, to)?;

        let mut messages = queue.backlog();
        if queue.config.backlog.evicts_oldest() {
            // The replay turns dead letters into ready messages, and can push any of those out of the backlog.
            return Ok(Answer::Purged { messages: messages + queue.counters.dead });
        }

        let replay = |(id, start)| Some((id, Replay::new(self.topics.get(&id)?, queue, start, ctx.now)));
        let replays: BTreeMap<TopicId, Replay> = starts.into_iter().filter_map(replay).collect();
        for (position, queued) in queue.runs_from(0) {
            ctx.count_steps(1);
            if ctx.steps_left() == 0 {
                // The remaining messages count as deleted.
                break;
            }

            let run = queued.messages();
            let kept = match run.label.redriven {
                Some(_) if queue.retains_dead_letters() => run.count,
                Some(_) => 0,
                None => replays.get(&run.topic).map_or(0, |replay| replay.delivers(position, &run)),
            };
            messages = messages.saturating_sub(kept);
        }

        Ok(Answer::Purged { messages })
    }

    /// The new start offset in each topic that is bound to the queue.
    fn seek_offsets(&self, queue: &Queue, to: &SeekTo) -> Result<Vec<(TopicId, u64)>, OpError> {
        let topics = self.bound_topics(queue);
        if let Some(topic) = topics.iter().find(|topic| topic.routes_by_hash()) {
            return Err(Invalid::ReplayWithHashRouting(topic.name.clone()).into());
        }

        if let Some(topic) = topics.iter().find(|topic| topic.config.has_delays) {
            return Err(Invalid::ReplayWithDelays(topic.name.clone()).into());
        }

        match to {
            SeekTo::Start(Start::Offset(_)) if topics.len() != 1 => {
                Err(Invalid::SeekOffset { queue: queue.name.clone(), topics: topics.len() }.into())
            }
            SeekTo::Start(start) => {
                topics.into_iter().map(|topic| Ok((topic.id, start_offset(topic, *start)?))).collect()
            }
            SeekTo::Mark(name) => {
                let mark = queue.marks.get(name).ok_or_else(|| mark_not_found(&queue.name, name))?;
                Ok(topics.into_iter().map(|topic| (topic.id, offset_from_mark(topic, mark))).collect())
            }
        }
    }

    /// Saves a mark: the offsets of a queue's oldest unsettled messages, under a name that a later seek can use.
    pub(crate) fn mark(&mut self, queue: &QueueName, name: &MarkName, ctx: &mut Context) -> Reply {
        let state = self.named_queue(queue)?;
        let (existing, max) = (state.marks.get(name), ctx.limits.marks_max);
        let is_full = existing.is_none() && state.marks.len() >= max as usize;
        refuse_if!(is_full, Limit::Marks { queue: queue.clone(), max });
        let number = existing.map_or_else(|| state.free_mark_number(), |mark| mark.number);
        let (at, offsets) = (ctx.now, self.oldest_offsets(state, ctx));

        let state = self.named_queue_mut(queue)?;
        state.marks.insert(name.clone(), Mark { number, at, offsets });
        ctx.touch(RowKey::Mark(state.id, number));
        Ok(Answer::Done)
    }

    /// Deletes a mark: a named set of offsets to which a queue can seek.
    pub(crate) fn delete_mark(&mut self, queue: &QueueName, name: &MarkName, ctx: &mut Context) -> Reply {
        let state = self.named_queue_mut(queue)?;
        let mark = state.marks.remove(name).ok_or_else(|| mark_not_found(queue, name))?;
        ctx.touch(RowKey::Mark(state.id, mark.number));
        Ok(Answer::Done)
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
        let ttl = queue.config.ttl_with(topic.config.ttl);
        let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        let first_alive =
            ttl_ms.map_or(0, |ttl_ms| topic.offset_at(Millis::new(now.get().saturating_sub(ttl_ms))));

        let selectors = topic.bindings.get(&queue.id).into_iter().flat_map(BTreeMap::keys);
        let position_min = if selectors.clone().any(|selector| selector.matches_all()) {
            0
        } else if topic.selections(queue.id).count() > selectors.count() {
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

/// The start offset of a topic for a seek to a mark. A topic that is not in the mark starts with its next message.
fn offset_from_mark(topic: &Topic, mark: &Mark) -> u64 {
    let offset = mark.offset(topic.id).unwrap_or(topic.next_offset);
    offset.max(topic.first_offset())
}

fn mark_not_found(queue: &QueueName, mark: &MarkName) -> OpError {
    OpError::MarkNotFound { queue: queue.clone(), mark: mark.clone() }
}
