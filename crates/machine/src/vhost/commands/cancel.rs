//! Cancels a scheduled message: one that is waiting for its first delivery time.
//!
//! A queue stores scheduled messages as *delayed runs*: consecutive messages with the same delivery
//! time.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::rows::RowKey;
use crate::vhost::Removed;
use crate::vhost::{Topic, VhostState};
use quorate_types::{QueueId, TopicId, TopicName, simulation};
use std::collections::BTreeSet;
use std::ops::Range;

impl VhostState {
    /// Removes the message from every queue in which it is scheduled and has never been delivered. It keeps its
    /// offset, but no read returns it, and no seek or new binding routes it again.
    pub(crate) fn cancel(&mut self, name: &TopicName, offset: u64, ctx: &mut Context) -> Reply {
        let Topic { id: topic, ref config, .. } = *self.named_topic(name.as_str())?;
        refuse_if!(config.compacted, Invalid::CancelInCompactedTopic(name.clone()));

        // An earlier operation of this entry may have delayed the first message of a queue.
        let candidates: Vec<QueueId> = self.queues_with_delays.union(&ctx.changed_queues).copied().collect();
        ctx.count_steps(candidates.len() as u64);

        let candidates = candidates.iter().filter_map(|id| self.queues.get(id));
        let matches: Vec<(QueueId, Vec<u64>)> = candidates
            .map(|queue| (queue.id, queue.scheduled_at(topic, offset, ctx)))
            .filter(|(_, positions)| !positions.is_empty())
            .collect();

        let queues = u32::try_from(matches.len()).unwrap_or(u32::MAX);
        for (id, positions) in matches {
            positions.into_iter().for_each(|position| self.cancel_in_run((id, position), offset, ctx));
        }
        refuse_if!(queues == 0, OpError::NotScheduled { topic: name.clone(), offset });

        if let Some(state) = self.topics.get_mut(&topic).filter(|state| state.block_at(offset).is_some()) {
            state.cancelled.insert(offset);
            ctx.touch(RowKey::Cancelled(topic, offset));
        }
        simulation::reached("scheduled message cancelled");
        Ok(Answer::Cancelled { queues })
    }

    /// Checks that every queue that is backfilling the topic has passed the message, so that a cancel is final.
    ///
    /// Call this before proposing the operation. A refusal by the operation itself would be cached and returned to
    /// every retry.
    ///
    /// # Errors
    /// `NOT_READY` if a backfill has not passed the message yet, and so would route it after the cancel.
    pub fn check_backfills_passed(&self, name: &TopicName, offset: u64) -> Result<(), OpError> {
        let topic = self.find_topic(name.as_str());
        let cursor = topic.filter(|topic| offset < topic.next_offset).and_then(Topic::lowest_backfill_cursor);
        let is_pending = cursor.is_some_and(|cursor| cursor <= offset);
        refuse_if!(is_pending, OpError::BackfillPending { topic: name.clone(), offset });
        Ok(())
    }

    /// The offsets of the cancelled messages of a topic in a range.
    pub fn cancelled_offsets(&self, topic: TopicId, offsets: Range<u64>) -> BTreeSet<u64> {
        let state = self.topics.get(&topic).filter(|_| !offsets.is_empty());
        state.map(|state| state.cancelled.range(offsets).copied().collect()).unwrap_or_default()
    }

    /// Removes the message at `offset` from the delayed run at `position`, and keeps the messages before and after it.
    fn cancel_in_run(&mut self, (id, position): (QueueId, u64), offset: u64, ctx: &mut Context) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let Some(delayed) = queue.delayed.get(position) else { return };
        let skipped = offset - delayed.run.offset;
        let Some(run) = queue.take_from_run(position, (skipped, 1), ctx) else { return };
        ctx.touch_queue(id);
        self.remove(id, Removed::Unleased(position + skipped, run), Cause::Cancelled, ctx);
    }
}
