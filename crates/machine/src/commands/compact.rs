//! Compaction: replaces sparse blocks with copies of the messages that are still needed.
//!
//! A topic's *block* refers to consecutive messages in one log entry, and keeps that entry's payloads on disk. It is
//! *sparse* if few of its messages are still needed. The leader has read those messages and put the copies into the
//! payload section (also called the block) of the current entry.

use crate::op::applied::{Answer, Reply};
use crate::op::{CompactedBlock, RetainedRun};
use crate::op_error::Invalid;
use crate::shard::{Context, MessageRange, Shard, byte_share};
use quorate_types::{SubscriptionId, simulation};
use std::collections::BTreeMap;

impl Shard {
    /// `fragment` is the byte position of the first copy in the entry's block; the other copies follow it.
    ///
    /// Each block is handled independently. A block that has changed since the leader read it, or from which other
    /// messages are now needed, is left unchanged.
    pub(crate) fn compact(
        &mut self,
        blocks: &[CompactedBlock],
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let mut fragment_start = fragment.ok_or(Invalid::FragmentMismatch)?;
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
                    state.replace_with_copies((*first, *index), (runs, &unsettled), fragment_start, ctx);
                if new_blocks > 0 {
                    simulation::reached("block compacted");
                    *self.blocks_per_entry.entry(ctx.id.index).or_default() += new_blocks;
                    self.set_backlog_bytes(backlogs, ctx);
                }
                ctx.spend_many(new_blocks);
            }
            // `apply` has checked that the fragment lengths add up to the block, so this position is within it.
            fragment_start = runs.iter().fold(fragment_start, |fragment_start, run| {
                fragment_start.saturating_add(run.fragment_bytes)
            });
        }
        Ok(Answer::Done)
    }

    fn set_backlog_bytes(&mut self, backlogs: BTreeMap<SubscriptionId, u64>, ctx: &mut Context<'_>) {
        for (id, bytes) in backlogs {
            if let Some(subscription) = self.subscriptions.get_mut(&id) {
                subscription.backlog_bytes = bytes;
                ctx.touch_subscription(id);
            }
        }
    }
}

/// The size in bytes that a range of messages has in the copies. `copies` must be ordered by offset.
fn bytes_in_copies(copies: &[RetainedRun], (begin, count): MessageRange) -> u64 {
    let first = copies.partition_point(|copy| copy.offset <= begin).saturating_sub(1);
    let end = begin + count;
    let part = |copy: &RetainedRun| {
        let from = begin.max(copy.offset);
        byte_share((copy.fragment_bytes, copy.count), from - copy.offset, end - from)
    };
    copies.iter().skip(first).take_while(|copy| copy.offset < end).map(part).sum()
}
