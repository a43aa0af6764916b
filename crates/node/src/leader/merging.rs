//! Merges small blocks to save memory. A *block* holds a topic's message payloads in one log entry.
//!
//! A message that was published alone forms its own block, and every node keeps about 300 bytes in memory per block.
//! When a group retains very many entries, its leader reads small consecutive blocks and rewrites hundreds of messages
//! as one block. It starts with each topic's oldest blocks, because messages that will be consumed soon are not worth
//! rewriting.
//!
//! The small blocks that make up a merged block are its *parts*. A *step* merges a bounded amount and makes one
//! proposal.

use super::block_work::{LeaderTerm, StepResult};
use super::rewrite::RewriteBatch;
use quorate_machine::{MergedBlock, Op, Shard, ShardOp};
use quorate_types::TopicId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The minimum number of consecutive small blocks worth merging. Fewer cost little memory.
const PARTS_MIN: u64 = 64;
/// Maximum number of blocks that one step examines. No entry can be applied during that time.
const VISITS_MAX: usize = 2_500;
/// The delay after a complete pass over all blocks.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// Merges a group's blocks until the term ends. `entries_min` is
/// [`quorate_consensus::ConsensusOptions::merge_entries_min`]. A value below `PARTS_MIN` lowers that minimum.
pub(super) async fn run(term: &LeaderTerm, entries_min: u64) {
    let parts_min = usize::try_from(entries_min.clamp(2, PARTS_MIN)).unwrap_or(usize::MAX);
    let (mut needs_merge, mut resume_at) = (term.group.needs_merge(), None);
    while needs_merge.wait_for(|is_needed| *is_needed).await.is_ok() && !term.has_ended() {
        let has_succeeded = term.run_step(step(term, parts_min, &mut resume_at)).await.is_some();
        if has_succeeded && resume_at.is_none() {
            sleep(REPEAT_AFTER).await;
        }
    }
}

/// Merges series of at least `parts_min` consecutive small blocks, or of fewer if they fill half of a merged block.
/// Starts at the topic and offset `resume_at`, or at the first topic if that is `None`.
async fn step(term: &LeaderTerm, parts_min: usize, resume_at: &mut Option<(TopicId, u64)>) -> StepResult {
    let find_blocks = |shard: &Shard| shard.find_small_blocks(*resume_at, parts_min, VISITS_MAX);
    let (candidates, next) = term.group.read(|m| m.shard().map(find_blocks)).unwrap_or_default();
    *resume_at = next;
    let mut batch = RewriteBatch::<MergedBlock>::new(Arc::clone(&term.messages));
    for small in candidates {
        if batch.is_full(&small) {
            // The next step begins with this block.
            *resume_at = Some((small.topic, small.first));
            break;
        }
        batch.add(small).await?;
    }
    Ok(batch.finish(|blocks| Op::Shard(ShardOp::MergeBlocks { blocks })))
}
