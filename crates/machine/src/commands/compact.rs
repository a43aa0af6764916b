//! Rewrites the blocks of topics: compacts sparse blocks, and merges small ones.
//!
//! A topic's *block* refers to consecutive messages in one log entry, and keeps that entry's payloads on disk. It is
//! *sparse* if few of its messages are still needed. The leader has read the messages and put the copies into the
//! payload section (also called the block) of the current entry.

use crate::op::applied::{Answer, Reply};
use crate::op::{CompactedBlock, MergedBlock, RetainedRun};
use crate::shard::{Context, MessageRange, Shard, byte_share};
use quorate_types::{SubscriptionId, simulation};
use std::collections::BTreeMap;

impl Shard {
    /// Compaction: replaces sparse blocks with copies of the messages that are still needed.
    ///
    /// `fragment` is the byte position of the first copy in the entry's block; the other copies follow it.
    ///
    /// Each block is handled independently. A block that has changed since the leader read it, or from which other
    /// messages are now needed, is left unchanged. So is a block whose copies would take a subscription beyond its byte
    /// limit.
    pub(crate) fn compact(
        &mut self,
        blocks: &[CompactedBlock],
        mut fragment: u32,
        ctx: &mut Context,
    ) -> Reply {
        for CompactedBlock { topic, first, index, runs, unsettled } in blocks {
            // The leader finds the remaining blocks again in its next search.
            if ctx.budget() == 0 {
                break;
            }
            ctx.spend();
            ctx.count_steps(unsettled.len() as u64);
            let id = (*topic, *first);
            if let Some(backlogs) =
                self.backlogs_after_copy(id, unsettled, |messages| bytes_in_copies(runs, messages))
                && let Some(unsettled) = self.unsettled_in(id, unsettled)
                && let Some(state) = self.topics.get_mut(topic)
            {
                let new_blocks =
                    state.replace_with_copies((*first, *index), (runs, &unsettled), fragment, ctx);
                if new_blocks > 0 {
                    simulation::reached("block compacted");
                    *self.blocks_per_entry.entry(ctx.id.index).or_default() += new_blocks;
                    self.set_backlog_bytes(backlogs, ctx);
                }
                ctx.spend_many(new_blocks);
            }
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment = runs.iter().map(|run| run.fragment_bytes).fold(fragment, u32::saturating_add);
        }
        Ok(Answer::Done)
    }

    fn set_backlog_bytes(&mut self, backlogs: BTreeMap<SubscriptionId, u64>, ctx: &mut Context) {
        for (id, bytes) in backlogs {
            if let Some(subscription) = self.subscriptions.get_mut(&id) {
                subscription.backlog_bytes = bytes;
                ctx.touch_subscription(id);
            }
        }
    }

    /// Merges consecutive small blocks of a topic into one.
    ///
    /// `fragment` is the byte position of the first merged block in the entry's block; the others follow it.
    ///
    /// Each merge is handled independently, and is skipped if its blocks have changed since the leader read them.
    pub(crate) fn merge_blocks(
        &mut self,
        blocks: &[MergedBlock],
        mut fragment: u32,
        ctx: &mut Context,
    ) -> Reply {
        for merge in blocks {
            // The leader finds the remaining blocks again in its next search.
            if ctx.budget() == 0 {
                break;
            }
            ctx.spend_many(u32::try_from(merge.parts.len()).unwrap_or(u32::MAX));
            if let Some(topic) = self.topics.get_mut(&merge.topic)
                && topic.merge_blocks(merge, fragment, ctx)
            {
                simulation::reached("blocks merged");
                *self.blocks_per_entry.entry(ctx.id.index).or_default() += 1;
            }
            fragment = fragment.saturating_add(merge.fragment_bytes);
        }
        Ok(Answer::Done)
    }
}

/// The size in bytes that a range of messages has in the copies. `copies` must be ordered by offset.
fn bytes_in_copies(copies: &[RetainedRun], messages: MessageRange) -> u64 {
    let first = copies.partition_point(|copy| copy.offset <= messages.start).saturating_sub(1);
    let end = messages.end();
    let part = |copy: &RetainedRun| {
        let from = messages.start.max(copy.offset);
        byte_share((copy.fragment_bytes, copy.count), from - copy.offset, end - from)
    };
    copies.iter().skip(first).take_while(|copy| copy.offset < end).map(part).sum()
}
