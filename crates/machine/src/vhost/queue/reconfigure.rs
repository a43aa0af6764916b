//! Changes the settings of a queue, and counts in advance the messages that new settings would delete.

use super::Queue;
use super::backlog::messages_for_bytes;
use super::tables::Topics;
use crate::config::deletion::Deletion;
use crate::context::Context;
use quorate_topology::{BacklogLimit, QueueConfig};
use std::time::Duration;

/// Steps for each part of a backlog that is measured against a new limit. Its block must be found in a packed page.
const STEPS_PER_BLOCK: u64 = 40;

/// Consecutive messages of one size.
struct CountedPart {
    count: u64,
    /// The size with which each counts towards a limit.
    counted_size: u64,
    stored_size: u64,
}

/// The size of a whole queue is estimated from this many blocks.
const ESTIMATED_BLOCKS_MAX: usize = 16;

impl Queue {
    /// Replaces the settings. Existing delays keep their deadlines.
    pub(crate) fn reconfigure(&mut self, config: QueueConfig, ctx: &mut Context) {
        if config.backlog.tracks_bytes() != self.tracks_bytes() {
            self.unmeasured_from = config.backlog.tracks_bytes().then_some(0);
        }
        self.message_ids.reconfigure(self.config.message_id_window, config.message_id_window, ctx.now);

        let old_destination = self.destination();
        self.config = config;
        if self.destination() != old_destination {
            self.dead_letters.start_retry();
        }

        ctx.touch_queue(self.id);
    }

    /// Whether these settings would change how long the queue may stay unused.
    pub(crate) fn has_other_expiry_than(&self, config: &QueueConfig) -> bool {
        config.lifetime.expires_after != self.config.lifetime.expires_after
            || (self.awaits_consumer && config.lifetime != self.config.lifetime)
    }

    /// Counts the messages that new settings would delete.
    pub(crate) fn preview_config(
        &self,
        config: &QueueConfig,
        topics: &Topics,
        ctx: &mut Context,
    ) -> Deletion {
        ctx.count_steps(u64::from(self.binding_count));

        let mut deletion = self.beyond_backlog_limit(&config.backlog, topics, ctx);
        if config.dead_letters != self.config.dead_letters {
            self.preview_dead_letter_limits(&config.dead_letters, &mut deletion, topics, ctx);
        }

        // A shorter expiry removes no message at once, but later deletes a queue that has no consumer.
        let expiry = |config: &QueueConfig| config.lifetime.expires_after.unwrap_or(Duration::MAX);
        if self.consumers.is_empty() && expiry(config) < expiry(&self.config) {
            let bytes = self.bytes(ESTIMATED_BLOCKS_MAX, topics).total;
            deletion = Deletion { messages: self.backlog() + self.counters.dead, bytes };
        }

        deletion
    }

    /// Counts the oldest messages that a new backlog limit would remove from the queue. The stored size stands for the payload of
    /// a message that was not measured.
    ///
    /// If that is too much work for one entry, the number of messages is an upper bound.
    fn beyond_backlog_limit(&self, limit: &BacklogLimit, topics: &Topics, ctx: &mut Context) -> Deletion {
        let mut deletion = Deletion::default();
        if !limit.evicts_oldest() || *limit == self.config.backlog {
            return deletion;
        }

        let mut messages = self.counters.ready + self.counters.delayed;
        let staying = limit.messages_max.filter(|_| !limit.tracks_bytes()).unwrap_or(0);
        let upper_bound = messages.saturating_sub(staying);

        let mut bytes = 0;
        for part in self.counted_parts(topics).take_while(|_| limit.tracks_bytes()) {
            bytes += part.count * part.counted_size;

            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() == 0 {
                return Deletion { messages: upper_bound, bytes };
            }
        }

        for CountedPart { count, counted_size: size, stored_size } in self.counted_parts(topics) {
            let Some((excess_messages, excess_bytes)) = limit.exceeded_by(messages, bytes) else { break };

            ctx.count_steps(STEPS_PER_BLOCK);
            if ctx.steps_left() == 0 {
                return Deletion { messages: upper_bound, ..deletion };
            }

            let count = count.min(excess_messages.max(messages_for_bytes(size, excess_bytes)));
            deletion.add(count, count * stored_size);
            messages -= count;
            bytes = bytes.saturating_sub(count * size);
        }
        deletion
    }

    /// Splits the messages that count towards a limit by block and by size.
    fn counted_parts(&self, topics: &Topics) -> impl Iterator<Item = CountedPart> {
        let counted = self.runs_from(0).filter(|(_, queued)| !queued.is_leased());
        let runs = counted
            .map(|(_, queued)| queued.messages())
            .filter_map(|run| Some((topics.get(&run.topic)?, run)));

        runs.flat_map(|(topic, run)| {
            let parts = topic
                .split_by_block(run.offset, run.count)
                .flat_map(|part| part.block.equal_sizes(part.skipped, part.count));

            parts.map(move |(count, stored_size)| CountedPart {
                count,
                counted_size: run.label.payload_bytes.map_or(stored_size, u64::from),
                stored_size,
            })
        })
    }
}
