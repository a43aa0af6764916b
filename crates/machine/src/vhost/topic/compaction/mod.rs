//! Compaction: replacing a [`Block`] (consecutive messages of a topic in one log entry) by copies of its needed
//! messages, so that its log entry can be deleted.
//!
//! All messages of a block are needed while retention or a backfill covers it. After that, a message is needed while it is
//! unsettled, a dead letter, or the newest of its key. A needed message keeps its whole entry on disk. An entry is
//! *sparse* if less than half of it is needed; the leader then reads the needed messages and proposes copies. Each
//! range of copies becomes a new block, called a *part*. Offsets, timestamps and origins stay the same.
//!
//! This module replaces the blocks of one topic. [`crate::vhost::compaction`] finds the sparse entries.

pub(crate) mod key_index;
mod moving;
pub(crate) mod superseded;

use super::{Block, Topic};
use crate::context::Context;
use crate::op::RetainedRun;
use crate::vhost::{MessageRange, are_ordered_within};
use quorate_types::{Millis, simulation};
use std::collections::BTreeMap;

impl Topic {
    /// Whether all messages of a block must be retained, for retention or for a backfill.
    pub(crate) fn must_retain_all(&self, first: u64, block: &Block, now: Millis) -> bool {
        self.retains(&self.config, first, block, now)
            || block.is_needed_by_backfill(first, self.lowest_backfill_cursor())
    }

    /// Replaces the block at offset `first` in log entry `index` by copies of the messages in `runs`. The copies follow
    /// each other from `byte_position` of this entry's payloads on. `unsettled` has one range for each queue run
    /// that contains messages of the block.
    ///
    /// Returns the number of new blocks: 0 if the block has moved since the leader read it, or if a needed message would be lost.
    pub(crate) fn replace_with_copies(
        &mut self,
        (first, index): (u64, u64),
        (runs, unsettled): (&[RetainedRun], &[MessageRange]),
        byte_position: u32,
        ctx: &mut Context,
    ) -> u32 {
        let current = self.blocks.get(first).filter(|block| block.index == index);
        let Some(block) = current.filter(|block| !self.must_retain_all(first, block, ctx.now)) else {
            return 0;
        };
        let parts = self.build_parts((first, &block), (runs, unsettled), byte_position, ctx);
        let Some(parts) = parts.filter(|parts| !parts.is_empty()) else { return 0 };
        let Some(permit) = self.end_retention(first, &parts, ctx) else { return 0 };

        let mut superseded_since = self.superseded.since(first);
        if block.unsettled > 0 {
            simulation::reached("unsettled messages compacted");
            // A message that was superseded within its own block is not recorded as superseded. If it is unsettled, it
            // may end up in another part than its tombstone, so tombstones must wait for that part.
            superseded_since =
                superseded_since.into_iter().chain((!self.key_index.is_empty()).then_some(first)).min();
        }
        self.remove(first, permit, ctx);
        ctx.changed_topics.insert(self.id);
        let part_count = u32::try_from(parts.len()).unwrap_or(u32::MAX);
        let ends: Vec<u64> = parts.iter().map(|(offset, part)| offset + u64::from(part.count)).collect();
        for (offset, part) in parts {
            let since = superseded_since.filter(|_| part.newest_count < part.count);
            self.mark_block_superseded(offset, since, ctx);

            ctx.compaction_updates.insert((self.id, offset, part.index));
            self.insert_block(offset, part, ctx);
        }
        for gap in ends.into_iter().chain([first]) {
            self.forget_cancelled(gap, ctx);
        }
        part_count
    }

    /// Builds a block for each run that has needed messages, by first offset. `None` if the runs are malformed
    /// or do not cover all needed messages.
    fn build_parts(
        &self,
        (first, block): (u64, &Block),
        (runs, unsettled): (&[RetainedRun], &[MessageRange]),
        mut byte_position: u32,
        ctx: &Context,
    ) -> Option<BTreeMap<u64, Block>> {
        let ranges = runs.iter().map(|run| MessageRange { start: run.offset, count: run.count.into() });
        if !are_ordered_within(ranges, first..first + u64::from(block.count)) {
            return None;
        }
        let mut parts = BTreeMap::new();
        for &RetainedRun { offset, count, fragment_bytes: bytes } in runs {
            let end = offset + u64::from(count);
            let skipped = u32::try_from(offset - first).ok()?;
            let part = Block {
                index: ctx.id.index,
                start: byte_position,
                newest_count: u32::try_from(self.key_index.range(offset, end).count()).ok()?,
                ..block.part(skipped, count)
            };
            if part.bytes != bytes {
                return None;
            }

            parts.insert(offset, part);
            byte_position = byte_position.saturating_add(bytes);
        }
        for range in unsettled {
            let from = *parts.range(..=range.start).next_back()?.0;
            for (&offset, part) in parts.range_mut(from..range.end()) {
                part.unsettled +=
                    range.end().min(offset + u64::from(part.count)).saturating_sub(range.start.max(offset));
            }
        }
        parts.retain(|_, part| part.unsettled > 0 || part.newest_count > 0);
        let unsettled_count: u64 = parts.values().map(|part| part.unsettled).sum();
        let newest_count: u32 = parts.values().map(|part| part.newest_count).sum();
        ((unsettled_count, newest_count) == (block.unsettled, block.newest_count)).then_some(parts)
    }
}
