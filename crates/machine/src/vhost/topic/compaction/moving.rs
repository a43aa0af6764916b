//! Moves the payloads of small log entries into one large entry.
//!
//! Every node keeps about 200 bytes of memory for each retained log entry, so a backlog of messages that were published
//! one at a time would be expensive. The leader copies their fragments unchanged, and each block then points to the
//! copy. Offsets, times, sizes and origins stay the same, so every block can move.

use crate::context::Context;
use crate::op::{MovedBlock, MovedFragments};
use crate::source_entry::SourceEntry;
use crate::vhost::Block;
use crate::vhost::entries::BY_MOVABLE;
use crate::vhost::{Topic, VhostState};
use quorate_types::simulation;

impl VhostState {
    /// The oldest log entries from index `from` on that are worth moving, with their blocks. Stops once they reach
    /// `bytes_max` or `blocks_max`, but returns at least two entries, or none. The copy of a single entry would be just as
    /// small, so the leader would copy it forever.
    pub fn entries_to_move(&self, from: u64, bytes_max: u64, blocks_max: u64) -> Vec<SourceEntry> {
        let mut indexes = Vec::new();
        let mut bytes = 0;
        let mut blocks = 0;

        for (index, entry) in self.entries.ranked_in(BY_MOVABLE, from) {
            if indexes.len() >= 2 && (bytes >= bytes_max || blocks >= blocks_max) {
                break;
            }
            indexes.push(index);
            bytes += u64::from(entry.bytes);
            blocks += entry.blocks;
        }

        let entries = self.source_entries(&indexes);
        if entries.len() >= 2 { entries } else { Vec::new() }
    }

    /// Finds the blocks in these log entries, whose indexes must be ascending. Leaves out entries without blocks.
    pub(crate) fn source_entries(&self, indexes: &[u64]) -> Vec<SourceEntry> {
        let Some((first, last)) = indexes.first().zip(indexes.last()) else { return Vec::new() };
        let mut entries: Vec<SourceEntry> = indexes.iter().map(|index| SourceEntry::new(*index)).collect();

        for topic in self.topics.values() {
            for (offset, block) in topic.blocks.candidates(*first..last.saturating_add(1)) {
                if (*first..=*last).contains(&block.index)
                    && let Ok(found) = indexes.binary_search(&block.index)
                {
                    entries[found].add(topic.id, offset, block.into_owned());
                }
            }
        }

        entries.retain(|entry| !entry.is_empty());
        entries
    }

    /// Points blocks to the copy of their fragments, which starts at byte `position` of this entry's payloads.
    pub(crate) fn move_blocks(&mut self, moved: &MovedFragments, position: u32, ctx: &mut Context) {
        for block in &moved.blocks {
            if !ctx.spend() {
                return;
            }
            if let Some(topic) = self.topics.get_mut(&block.topic) {
                topic.move_block(block, moved, position, ctx);
            }
        }
    }
}

impl Topic {
    /// Does nothing if the block has changed since the leader read it.
    fn move_block(
        &mut self,
        expected: &MovedBlock,
        moved: &MovedFragments,
        position: u32,
        ctx: &mut Context,
    ) {
        let first = expected.first;
        let Some(block) = self.blocks.get(first) else { return };
        let is_unchanged = block.index == moved.index && block.count == expected.count;
        let Some(skipped) = block
            .start
            .checked_sub(moved.from)
            .filter(|at| is_unchanged && at.saturating_add(block.bytes) <= moved.bytes)
        else {
            return;
        };

        self.point_to_copy(first, position.saturating_add(skipped), ctx);
    }

    /// Makes a block refer to a copy of all its messages, at the byte position `start` of this entry's payloads.
    pub(crate) fn point_to_copy(&mut self, first: u64, start: u32, ctx: &mut Context) {
        let Some(&Block { index: old_index, count, newest_count, .. }) = self.blocks.get(first).as_deref()
        else {
            return;
        };
        let index = ctx.id.index;

        if newest_count > 0 {
            ctx.compaction_updates.extend([(self.id, first, old_index), (self.id, first, index)]);
        }
        ctx.count_blocks(old_index, -1, -i64::from(count));
        ctx.count_blocks(index, 1, count.into());

        let payloads = ctx.block.clone();
        self.blocks.update(first, ctx, |block| {
            block.index = index;
            block.start = start;

            // A recovery that lacked the original has only guessed the sizes.
            if block.ends.is_empty() {
                block.read_sizes(&payloads);
            }
        });
        simulation::reached("block moved");
    }
}
