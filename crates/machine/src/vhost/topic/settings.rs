//! Changes the settings of a topic, and marks it as deleted.

use super::{Block, Topic};
use crate::config::deletion::Deletion;
use crate::context::Context;
use quorate_topology::TopicConfig;
use quorate_types::Millis;

impl Topic {
    /// Counts the messages that new settings would delete.
    pub(crate) fn preview_config(&self, config: &TopicConfig, ctx: &mut Context) -> Deletion {
        // Only a change of the retention needs a visit to every block.
        let retention =
            |config: &TopicConfig| (config.retention_age, config.retention_bytes, config.compacted);
        if retention(config) == retention(&self.config) {
            return Deletion::default();
        }

        ctx.count_steps(self.blocks.len() as u64);
        self.deleted_by(config, ctx.now)
    }

    /// Replaces the settings, and starts to remove the keys and message IDs that the new ones do not retain.
    pub(crate) fn reconfigure(&mut self, config: TopicConfig, ctx: &mut Context) {
        self.message_ids.reconfigure(self.config.message_id_window, config.message_id_window, ctx.now);
        if config.compacted && !self.config.compacted {
            // The keys of the existing messages are unknown, so any later tombstone may delete one of them.
            for first in self.blocks.iter().map(|(first, _)| first).collect::<Vec<_>>() {
                self.mark_block_superseded(first, Some(self.next_offset), ctx);
            }
        }

        self.config = config;
        ctx.touch_topic(self.id);

        self.expire_message_ids(ctx);
        self.expire_keys(ctx);
    }

    /// Marks the topic as deleted. The caller must free its name, reset its settings and remove its bindings.
    pub(crate) fn begin_deletion(&mut self, ctx: &mut Context) {
        self.is_deleted = true;
        ctx.touch_topic(self.id);
    }

    /// Messages that the current settings retain and `new_config` does not. Unsettled messages count too: they are
    /// deleted once settled.
    fn deleted_by(&self, new_config: &TopicConfig, now: Millis) -> Deletion {
        let retained = |config: &TopicConfig, first: u64, block: &Block| {
            if self.retains(config, first, block, now) {
                (block.count, u64::from(block.bytes))
            } else if config.compacted {
                (block.newest_count, block.newest_bytes())
            } else {
                (0, 0)
            }
        };
        let mut deletion = Deletion::default();
        for (first, block) in self.blocks.iter() {
            let ((messages, bytes), (messages_left, bytes_left)) =
                (retained(&self.config, first, &block), retained(new_config, first, &block));
            deletion.add(messages.saturating_sub(messages_left).into(), bytes.saturating_sub(bytes_left));
        }
        deletion
    }
}
