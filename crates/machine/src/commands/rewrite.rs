//! Rewrites the blocks of topics: compacts sparse blocks, and moves those in small log entries.
//!
//! A topic block keeps the payloads of its log entry on disk. It is *sparse* if few of its messages are still
//! needed. The leader has read the messages and put the copies into the payload section (also called the
//! block) of the current entry.

use crate::context::Context;
use crate::op::applied::{Answer, Reply};
use crate::op::{CompactedBlock, RetainedRun, Rewrite};
use crate::shard::{MessageRange, Shard, byte_share};
use quorate_types::{SubscriptionId, simulation};
use std::collections::BTreeMap;

impl Shard {
    /// Applies each rewrite independently. `fragment` is the byte position of the first copy in the entry
    /// block; the other copies follow it.
    pub(crate) fn rewrite(&mut self, rewrites: &[Rewrite], mut fragment: u32, ctx: &mut Context) -> Reply {
        for rewrite in rewrites {
            // The leader finds the remaining blocks again in its next search.
            if ctx.budget() == 0 {
                break;
            }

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
    /// So is a block whose copies would take a subscription beyond its byte limit.
    fn compact(&mut self, block: &CompactedBlock, fragment: u32, ctx: &mut Context) {
        let CompactedBlock { topic, first, index, runs, unsettled } = block;
        ctx.spend();
        ctx.count_steps(unsettled.len() as u64);

        let id = (*topic, *first);
        let Some(backlogs) =
            self.backlogs_after_copy(id, unsettled, |messages| bytes_in_copies(runs, messages))
        else {
            return;
        };
        let Some(unsettled) = self.unsettled_in(id, unsettled) else { return };
        let Some(topic) = self.topics.get_mut(topic) else { return };

        let new_blocks = topic.replace_with_copies((*first, *index), (runs, &unsettled), fragment, ctx);
        if new_blocks > 0 {
            simulation::reached("block compacted");
            self.set_backlog_bytes(backlogs, ctx);
        }
        ctx.spend_many(new_blocks);
    }

    fn set_backlog_bytes(&mut self, backlogs: BTreeMap<SubscriptionId, u64>, ctx: &mut Context) {
        for (id, bytes) in backlogs {
            if let Some(subscription) = self.subscriptions.get_mut(&id) {
                subscription.backlog_bytes = bytes;
                ctx.touch_subscription(id);
            }
        }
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
