//! Blocks of which little is needed are written anew, as the leader has read them.

use super::publish::misfit;
use crate::applied::{Answer, Reply};
use crate::op::{CompactedBlock, KeptRun};
use crate::shard::{Context, Shard, Stretch, share};
use quorate_types::{SubscriptionId, probe};
use std::collections::BTreeMap;

impl Shard {
    /// `fragment`: byte position of the first part in the entry's block, which the others follow. Each block is on its own: one
    /// that is not what the leader saw, or holds something else now, stays where it is.
    pub(crate) fn compact(
        &mut self,
        blocks: &[CompactedBlock],
        fragment: Option<u32>,
        ctx: &mut Context<'_>,
    ) -> Reply {
        let mut at = fragment.ok_or_else(misfit)?;
        for CompactedBlock { topic, first, index, runs, unsettled } in blocks {
            // The rest is found again by the leader.
            if ctx.budget() == 0 {
                break;
            }
            ctx.spend();
            ctx.count_steps(unsettled.len() as u64);
            let id = (*topic, *first);
            if let Some(backlogs) = self.backlogs_after_copy(id, unsettled, |messages| weigh(runs, messages))
                && let Some(unsettled) = self.unsettled_in(id, unsettled)
                && let Some(state) = self.topics.get_mut(topic)
            {
                let placed = state.replace((*first, *index), (runs, &unsettled), at, ctx);
                if placed > 0 {
                    probe::sometimes("block compacted");
                    *self.entries.entry(ctx.id.index).or_default() += placed;
                    self.set_backlog_bytes(backlogs, ctx);
                }
                ctx.spend_some(placed);
            }
            // All of them lie within the block: that they make it up was checked for the entry.
            at = runs.iter().fold(at, |at, run| at.saturating_add(run.fragment_bytes));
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

/// Bytes of some messages in the copies, which are in order of offsets.
fn weigh(copies: &[KeptRun], (begin, count): Stretch) -> u64 {
    let first = copies.partition_point(|copy| copy.offset <= begin).saturating_sub(1);
    let end = begin + count;
    let part = |copy: &KeptRun| {
        let from = begin.max(copy.offset);
        share((copy.fragment_bytes, copy.count), from - copy.offset, end - from)
    };
    copies.iter().skip(first).take_while(|copy| copy.offset < end).map(part).sum()
}
