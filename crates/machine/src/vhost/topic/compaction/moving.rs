//! Moves the payloads of small log entries into one large entry.
//!
//! Every node keeps about 200 bytes of memory for each retained log entry, so a backlog of messages that were published
//! one at a time would be expensive. The leader copies their fragments unchanged, and each block then points to the
//! copy. Offsets, times, sizes and origins stay the same, so every block can move.

use crate::context::Context;
use crate::op::{CompactedBlock, MovedBlock, MovedFragments, RetainedRun};
use crate::vhost::{Block, Topic};
use quorate_types::simulation;

impl Topic {
    /// Points a block to the copy of its fragments, which starts at byte `position` of this entry's payloads. Does nothing
    /// if the block has changed since the leader read it.
    pub(crate) fn move_block(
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

    /// Points a block to its copy at the byte position `start`, if retention or a backfill needs all of its messages and
    /// the copy has them all. Returns whether it did.
    pub(crate) fn move_if_retained(&mut self, copy: &CompactedBlock, start: u32, ctx: &mut Context) -> bool {
        let first = copy.first;
        let is_complete = self.blocks.get(first).is_some_and(|stored| {
            stored.index == copy.index
                && self.must_retain_all(first, &stored, ctx.now)
                && copy.runs
                    == [RetainedRun { offset: first, count: stored.count, fragment_bytes: stored.bytes }]
        });

        if is_complete {
            self.point_to_copy(first, start, ctx);
        }
        is_complete
    }

    /// Makes a block refer to a copy of all its messages, at the byte position `start` of this entry's payloads.
    fn point_to_copy(&mut self, first: u64, start: u32, ctx: &mut Context) {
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
