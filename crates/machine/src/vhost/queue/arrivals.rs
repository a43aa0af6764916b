//! The parts of a queue that routing uses: its bindings, its backfills and its publishers.

use super::Queue;
use crate::context::Context;
use crate::rows::RowKey;
use crate::vhost::Block;
use quorate_types::TopicId;

impl Queue {
    /// Records a new binding from a topic.
    pub(crate) fn record_binding(&mut self, topic: TopicId) {
        self.topics.insert(topic);
        self.binding_count += 1;
    }

    /// Records that a binding routes no more messages.
    pub(crate) fn forget_binding(&mut self, ctx: &mut Context) {
        self.binding_count = self.binding_count.saturating_sub(1);
        self.last_unbind_position = self.next_position;
        ctx.touch(RowKey::Queue(self.id));
    }

    /// Records that a topic has neither a binding nor a backfill for the queue any more.
    pub(crate) fn unlink_topic(&mut self, topic: TopicId) {
        self.topics.remove(&topic);
    }

    /// Records that the next messages may have earlier offsets than those in the queue.
    pub(crate) fn record_rewind(&mut self, ctx: &mut Context) {
        self.last_rewind_position = self.next_position;
        ctx.touch(RowKey::Queue(self.id));
    }

    /// Records that a publish was routed to the queue.
    pub(crate) fn record_publish(&mut self, ctx: &mut Context) {
        if !self.usage.was_published_to {
            self.usage.was_published_to = true;
            ctx.touch_queue(self.id);
        }
    }

    /// Records that the auto-delete topic whose delayed messages the queue holds has lost its last binding.
    pub(crate) fn outlive_bindings(&mut self, ctx: &mut Context) {
        self.outlives_bindings = true;
        ctx.touch_queue(self.id);
    }

    /// Whether the last delayed message of a topic without bindings has left, so that the topic can be deleted.
    pub(crate) fn has_outlived_bindings(&self) -> bool {
        self.outlives_bindings && self.is_empty() && !self.deleting
    }

    /// Whether a backfill must know the options of a block's messages. The reader of a stream ignores their times.
    pub(crate) fn needs_options_of(&self, block: &Block) -> bool {
        self.config.routes_by_options() || (block.has_timed_messages && !self.is_stream_reader())
    }

    /// Whether consumers are attached, and no message is ready for them.
    pub(crate) fn is_starved(&self) -> bool {
        self.counters.ready == 0 && !self.consumers.is_empty()
    }

    pub(crate) fn ready_run_count(&self) -> usize {
        self.ready.len()
    }
}
