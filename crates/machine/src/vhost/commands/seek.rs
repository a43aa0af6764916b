//! Seeks.
//!
//! A seek purges the queue and starts a backfill, which routes the stored messages of each
//! topic from the new start on.

use super::bindings::start_offset;
use crate::context::Context;
use crate::op::Start;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::vhost::{Queue, VhostState};
use quorate_types::{QueueName, TopicId};

impl VhostState {
    /// Moves a queue to another point in its topics: an offset, a time or the end.
    ///
    /// Starts the backfill of each topic before the queue is purged. The backfill retains the messages from the new
    /// start on, so currently unsettled messages after that start are delivered again.
    pub(crate) fn seek(&mut self, name: &QueueName, to: Start, ctx: &mut Context) -> Reply {
        let starts = self.seek_offsets(self.named_queue(name)?, to)?;
        let queue = self.named_queue_mut(name)?;
        let id = queue.id();

        let messages = queue.backlog();
        queue.begin_seek(ctx);

        // This also ends the backfills that only removed bindings still needed.
        for topic in Vec::from_iter(queue.topic_ids()) {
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
    pub(crate) fn preview_seek(&self, name: &QueueName, to: Start, ctx: &mut Context) -> Reply {
        let queue = self.named_queue(name)?;
        let starts = self.seek_offsets(queue, to)?;

        Ok(Answer::Purged { messages: queue.count_lost_by_seek(starts, &self.topics, ctx) })
    }

    /// The new start offset in each topic that is bound to the queue.
    fn seek_offsets(&self, queue: &Queue, to: Start) -> Result<Vec<(TopicId, u64)>, OpError> {
        let topics = queue.bound_topics(&self.topics);
        if let Some(topic) = topics.iter().find(|topic| topic.routes_by_hash()) {
            return Err(Invalid::ReplayWithHashRouting(topic.name().clone()).into());
        }

        if let Some(topic) = topics.iter().find(|topic| topic.config().has_delays) {
            return Err(Invalid::ReplayWithDelays(topic.name().clone()).into());
        }

        if matches!(to, Start::Offset(_)) && topics.len() != 1 {
            return Err(Invalid::SeekOffset { queue: queue.name().clone(), topics: topics.len() }.into());
        }

        topics.into_iter().map(|topic| Ok((topic.id(), start_offset(topic, to)?))).collect()
    }
}
