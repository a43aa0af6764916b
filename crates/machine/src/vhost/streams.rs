//! Keeps the readers of a stream within its retention.

use crate::context::Context;
use crate::message::cause::Cause;
use crate::vhost::{Queue, Topic, VhostState};
use quorate_types::{QueueId, TopicId};

impl VhostState {
    pub(crate) fn is_stream_reader(&self, id: QueueId) -> bool {
        self.queues.get(&id).is_some_and(Queue::is_stream_reader)
    }

    pub(crate) fn is_stream(&self, id: TopicId) -> bool {
        self.topics.get(&id).is_some_and(Topic::is_stream)
    }

    /// Moves the readers of a stream past the messages whose retention has ended, within the entry's budget.
    pub(crate) fn trim_stream(&mut self, id: TopicId, ctx: &mut Context) {
        while let Some(topic) = self.topics.get_mut(&id)
            && let Some(end) = topic.trim_oldest(ctx)
        {
            for reader in Vec::from_iter(topic.bound_queues()) {
                if let Some(queue) = self.queues.get_mut(&reader).filter(|queue| queue.is_stream_reader()) {
                    // One entry can bring more than the stream retains.
                    queue.grant(&mut self.consumers, &self.topics, ctx);
                    self.skip_to(reader, id, end, ctx);
                }
            }
        }
    }

    fn skip_to(&mut self, reader: QueueId, topic: TopicId, offset: u64, ctx: &mut Context) {
        ctx.spend();

        while let Some((queue, mut tables)) = self.queue_with_tables(reader)
            && let Some((position, run)) = queue.next_unleased(0)
            && run.offset < offset
            && let Some(skipped) = queue.take_first(position, offset - run.offset, tables.consumers, ctx)
        {
            queue.remove(skipped, Cause::Retention, &mut tables, ctx);
        }

        if self.backfill((topic, reader)).is_some_and(|backfill| backfill.cursor < offset) {
            self.move_backfill_cursor((topic, reader), offset, ctx);
            self.resume_backfill((topic, reader), ctx);
        }
    }
}
