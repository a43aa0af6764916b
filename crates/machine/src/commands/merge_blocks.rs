//! Merges consecutive small blocks of a topic into one.
//!
//! A topic's *block* refers to consecutive messages in one log entry. The leader has read the messages of the small
//! blocks and put them into the payload section (also called the block) of the current entry.

use crate::op::MergedBlock;
use crate::op::applied::{Answer, Reply};
use crate::op_error::Invalid;
use crate::shard::{Context, Shard};
use quorate_types::simulation;

impl Shard {
    /// `fragment` is the byte position of the first merged block in the entry's block; the others follow it.
    ///
    /// Each merge is handled independently, and is skipped if its blocks have changed since the leader read them.
    pub(crate) fn merge_blocks(
        &mut self,
        blocks: &[MergedBlock],
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let mut fragment_start = fragment.ok_or(Invalid::FragmentMismatch)?;
        for MergedBlock { topic, first, parts, fragment_bytes } in blocks {
            // The leader finds the remaining blocks again in its next search.
            if ctx.budget() == 0 {
                break;
            }
            ctx.spend_many(u32::try_from(parts.len()).unwrap_or(u32::MAX));
            let location = (fragment_start, *fragment_bytes);
            if self
                .topics
                .get_mut(topic)
                .is_some_and(|topic| topic.merge_blocks(*first, parts, location, ctx))
            {
                simulation::reached("blocks merged");
                *self.blocks_per_entry.entry(ctx.id.index).or_default() += 1;
            }
            fragment_start = fragment_start.saturating_add(*fragment_bytes);
        }
        Ok(Answer::Done)
    }
}
