//! Streams: topics that keep their retention limits whatever their [readers](QueueType::StreamReader) do.

use crate::message::cause::Cause;
use quorate_types::{Millis, QueueId, TopicId};

use super::Topic;
use crate::VhostState;
use crate::context::Context;
use quorate_topology::{QueueType, stream_name};

/// The oldest block of a stream that is within the retention.
pub(crate) struct OldestRetained {
    /// The offset after its last message.
    end: u64,
    pub(crate) until: Millis,
}

impl Topic {
    pub(crate) fn is_stream(&self) -> bool {
        stream_name(self.name.as_str()).is_some()
    }

    /// `None` if the topic is no stream, or if only further publishes end the retention of the block.
    pub(crate) fn oldest_retained(&self) -> Option<OldestRetained> {
        if !self.is_stream() {
            return None;
        }
        let (first, block) = self.blocks.ending_after(self.retained_from).next()?;

        Some(OldestRetained {
            end: first + u64::from(block.count),
            until: self.retention_end(&self.config, first, &block)?,
        })
    }
}

impl VhostState {
    pub(crate) fn is_stream_reader(&self, id: QueueId) -> bool {
        self.queues.get(&id).is_some_and(|reader| reader.config.queue_type == QueueType::StreamReader)
    }

    pub(crate) fn is_stream(&self, id: TopicId) -> bool {
        self.topics.get(&id).is_some_and(Topic::is_stream)
    }

    /// Moves the readers of a stream past the messages whose retention has ended, within the entry's budget.
    pub(crate) fn trim_stream(&mut self, id: TopicId, ctx: &mut Context) {
        while let Some(topic) = self.topics.get_mut(&id)
            && let Some(OldestRetained { end, .. }) =
                topic.oldest_retained().filter(|oldest| oldest.until <= ctx.now)
            && ctx.spend()
        {
            topic.retained_from = end;
            ctx.touch_topic(id);

            for reader in Vec::from_iter(topic.bindings.keys().copied()) {
                if self.is_stream_reader(reader) {
                    // One entry can bring more than the stream retains.
                    self.grant(reader, ctx);
                    self.skip_to(reader, id, end, ctx);
                }
            }
        }
    }

    fn skip_to(&mut self, reader: QueueId, topic: TopicId, offset: u64, ctx: &mut Context) {
        ctx.spend();

        while let Some((position, run)) = self.queues.get(&reader).and_then(|reader| reader.next_unleased(0))
            && run.offset < offset
            && let Some(skipped) = self.take_first((reader, position), offset - run.offset, ctx)
        {
            self.remove(reader, skipped, Cause::Retention, ctx);
        }

        if self.backfill((topic, reader)).is_some_and(|backfill| backfill.cursor < offset) {
            self.move_backfill_cursor((topic, reader), offset, ctx);
            self.resume_backfill((topic, reader), ctx);
        }
    }
}
