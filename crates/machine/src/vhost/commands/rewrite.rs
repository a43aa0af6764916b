//! Rewrites the blocks of topics: compacts sparse blocks, and moves those in small log entries.
//!
//! A topic block keeps the payloads of its log entry on disk. It is *sparse* if few of its messages are still
//! needed. The leader has read the messages and put the copies into the payload section (also called the
//! block) of the current entry.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op::{CompactedBlock, MovedFragments, Rewrite};
use crate::vhost::VhostState;
use quorate_types::simulation;

impl VhostState {
    /// Applies each rewrite independently. `fragment` is the byte position of the first copy in the entry
    /// block; the other copies follow it.
    ///
    /// The leader limits the blocks to compact, and all are applied. Unused copies would make the new entry sparse too, and the
    /// leader would copy it forever.
    pub(crate) fn rewrite(&mut self, rewrites: &[Rewrite], mut fragment: u32, ctx: &mut Context) -> Reply {
        for rewrite in rewrites {
            match rewrite {
                Rewrite::Compact(block) => self.compact(block, fragment, ctx),
                Rewrite::Move(moved) => self.move_blocks(moved, fragment, ctx),
            }

            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment = fragment.saturating_add(u32::try_from(rewrite.fragment_bytes()).unwrap_or(u32::MAX));
        }

        Ok(Answer::Done)
    }

    /// Replaces a sparse block with copies of the messages that are still needed.
    ///
    /// A block that has changed since the leader read it, or from which other messages are now needed, is left unchanged.
    fn compact(&mut self, block: &CompactedBlock, fragment: u32, ctx: &mut Context) {
        let CompactedBlock { topic, first, index, runs, unsettled } = block;
        ctx.spend();
        ctx.count_steps(unsettled.len() as u64);

        // Retention or a backfill needs all messages, so they only move.
        if self.topics.get_mut(topic).is_some_and(|topic| topic.move_if_retained(block, fragment, ctx)) {
            return;
        }

        let id = (*topic, *first);

        let Some(unsettled) = self.unsettled_in(id, unsettled) else { return };
        let Some(topic) = self.topics.get_mut(topic) else { return };

        let new_blocks = topic.replace_with_copies((*first, *index), (runs, &unsettled), fragment, ctx);
        if new_blocks > 0 {
            simulation::reached("block compacted");
        }
        ctx.spend_many(new_blocks);
    }

    /// Points blocks to the copy of their fragments, which starts at byte `position` of this entry's payloads.
    fn move_blocks(&mut self, moved: &MovedFragments, position: u32, ctx: &mut Context) {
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
