//! Cancels a scheduled message: one that is waiting for its first delivery time.
//!
//! A queue stores scheduled messages as *delayed runs*: consecutive messages with the same delivery
//! time.

use crate::context::Context;
use crate::expected::Expected;
use crate::message::cause::Cause;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError, refuse_if};
use crate::vhost::VhostState;
use quorate_types::{QueueId, TopicId, TopicName, simulation};
use std::collections::BTreeSet;
use std::ops::Range;

impl VhostState {
    /// Removes the message from every queue in which it is scheduled and has never been delivered. It keeps its
    /// offset, but no read returns it, and no seek or new binding routes it again.
    pub(crate) fn cancel(&mut self, name: &TopicName, offset: u64, ctx: &mut Context) -> Reply {
        let topic = self.named_topic(name.as_str())?;
        refuse_if!(topic.is_compacted(), Invalid::CancelInCompactedTopic(name.clone()));
        let topic = topic.id();

        // An earlier operation of this entry may have delayed the first message of a queue.
        let candidates: Vec<QueueId> = self.queues_with_delays.union(&ctx.changed_queues).copied().collect();
        ctx.count_steps(candidates.len() as u64);

        let candidates = candidates.iter().filter_map(|id| self.queues.get(id));
        let matches: Vec<(QueueId, Vec<u64>)> = candidates
            .map(|queue| (queue.id(), queue.scheduled_at(topic, offset, ctx)))
            .filter(|(_, positions)| !positions.is_empty())
            .collect();

        let queues = u32::try_from(matches.len()).unwrap_or(u32::MAX);
        for (id, positions) in matches {
            positions.into_iter().for_each(|position| self.cancel_in_run((id, position), offset, ctx));
        }
        refuse_if!(queues == 0, OpError::NotScheduled { topic: name.clone(), offset });

        if let Some(state) = self.topics.get_mut(&topic) {
            state.cancel(offset, ctx);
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
        let is_pending = self.find_topic(name.as_str()).is_some_and(|topic| topic.awaits_backfill(offset));
        refuse_if!(is_pending, OpError::BackfillPending { topic: name.clone(), offset });
        Ok(())
    }

    /// The offsets of the cancelled messages of a topic in a range.
    pub fn cancelled_offsets(&self, topic: TopicId, offsets: Range<u64>) -> BTreeSet<u64> {
        let state = self.topics.get(&topic).filter(|_| !offsets.is_empty());
        state.map(|state| state.cancelled_in(offsets).collect()).unwrap_or_default()
    }

    /// Removes the message at `offset` from the delayed run at `position`, and keeps the messages before and after it.
    fn cancel_in_run(&mut self, (id, position): (QueueId, u64), offset: u64, ctx: &mut Context) {
        let Some((queue, mut tables)) = self.queue_with_tables(id).expected() else { return };

        if let Some(removed) = queue.take_scheduled(position, offset, ctx) {
            queue.remove(removed, Cause::Cancelled, &mut tables, ctx);
        }
    }
}
