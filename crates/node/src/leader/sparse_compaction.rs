//! Copies unsettled messages and dead letters out of log entries whose other messages are no longer needed.
//!
//! Such an entry is called *sparse*. Without the copying, one dead letter would keep an entry of up to 4 MiB on disk
//! for a week.
//!
//! A *search* visits all blocks (the payloads of one topic in one entry), a bounded number at a time.

use super::block_work::{LeaderTerm, StepResult};
use super::rewrite::RewriteBatch;
use quorate_consensus::Group;
use quorate_machine::{CompactableBlock, CompactedBlock, Machine, Op, ShardOp, SparseSearch};
use quorate_types::{Millis, simulation};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::yield_now;
use tokio::time::sleep;

/// Maximum number of blocks or runs visited while holding the state machine's lock. This takes less than a millisecond.
const VISITS_MAX: usize = 2_500;
/// An entry is not worth copying if that frees less than one page of the disk.
const WASTE_BYTES_MIN: u64 = 4 << 10;

/// Compacts a group's sparse entries until the term ends. `interval` is [`crate::Config::compaction_interval`], and
/// `bytes_min` is [`crate::Config::compaction_bytes_min`].
pub(super) async fn run(term: &LeaderTerm, interval: Duration, bytes_min: u64) {
    let mut compaction =
        SparseCompaction { waste_bytes_min: bytes_min.min(WASTE_BYTES_MIN), ..Default::default() };
    while !term.has_ended() {
        let has_succeeded = term.run_step(compaction.step(term)).await.is_some();
        if has_succeeded && compaction.search.is_none() && !interval.is_zero() {
            sleep(interval).await;
        }
    }
}

/// The progress of the searches during one term.
#[derive(Default)]
struct SparseCompaction {
    waste_bytes_min: u64,
    search: Option<SparseSearch>,
    /// Blocks that the search has found and that are not copied yet.
    pending_blocks: Vec<CompactableBlock>,
    /// Log time at which the previous search ended. Newer messages are skipped, because most of them are settled soon.
    searched_at: Millis,
}

impl SparseCompaction {
    /// Returns the next block to copy, or `None` at the end of a search. The following call starts a new search.
    async fn next_block(&mut self, group: &Group) -> Option<CompactableBlock> {
        while self.pending_blocks.is_empty() {
            let search =
                self.search.get_or_insert_with(|| SparseSearch::new(self.searched_at, self.waste_bytes_min));
            let Some(blocks) = group.read(|m| search.step(m.shard()?, VISITS_MAX, m.now())) else {
                (self.search, self.searched_at) = (None, group.read(Machine::now));
                return None;
            };
            self.pending_blocks = blocks;
            yield_now().await;
        }
        self.pending_blocks.pop()
    }

    async fn step(&mut self, term: &LeaderTerm) -> StepResult {
        let mut copies = RewriteBatch::<CompactedBlock>::new(Arc::clone(&term.messages));
        while let Some(mut block) = self.next_block(&term.group).await {
            if copies.is_full(&block) {
                self.pending_blocks.push(block);
                break;
            }
            if simulation::bug_enabled("a dead letter is replaced by its neighbour") {
                block.slices.iter_mut().for_each(|slice| slice.slot = 0);
            }
            copies.add(block).await?;
        }
        Ok(copies.finish(|blocks| Op::Shard(ShardOp::Compact { blocks })))
    }
}
