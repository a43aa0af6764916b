//! Finds the log entries that stay on disk for a few messages.
//!
//! Without copying those, one dead letter would keep an entry of up to 4 MiB on disk for a week.

use super::batch::RewriteBatch;
use quorate_consensus::Group;
use quorate_machine::{CompactableBlock, Machine, SparseSearch};
use quorate_types::{Millis, Refusal, simulation};
use tokio::task::yield_now;

/// Maximum number of blocks or runs visited while holding the state machine's lock. This takes less than a millisecond.
const VISITS_MAX: usize = 2_500;
/// An entry is not worth copying if that frees less than one page of the disk.
const WASTE_BYTES_MIN: u64 = 4 << 10;

/// The progress of the searches during one term.
pub(super) struct SparseEntries {
    search: SparseSearch,
    has_finished_search: bool,
    /// Blocks that the search has found and that are not copied yet.
    pending_blocks: Vec<CompactableBlock>,
}

impl SparseEntries {
    /// `bytes_min` is [`crate::Config::compaction_bytes_min`].
    pub(super) fn new(bytes_min: u64) -> Self {
        let search = SparseSearch::new(Millis::default(), bytes_min.min(WASTE_BYTES_MIN));

        Self { search, has_finished_search: true, pending_blocks: Vec::new() }
    }

    pub(super) fn has_finished_search(&self) -> bool {
        self.has_finished_search
    }

    /// Copies blocks until the batch is full or the search ends. The call after that starts a new search.
    pub(super) async fn fill(&mut self, batch: &mut RewriteBatch, group: &Group) -> Result<(), Refusal> {
        while let Some(mut block) = self.next_block(group).await {
            if !batch.has_room_for(&block) {
                self.pending_blocks.push(block);
                break;
            }
            if simulation::bug_enabled("a dead letter is replaced by its neighbour") {
                block.slices.iter_mut().for_each(|slice| slice.start = 0);
            }
            batch.compact(block).await?;
        }

        Ok(())
    }

    async fn next_block(&mut self, group: &Group) -> Option<CompactableBlock> {
        while self.pending_blocks.is_empty() {
            let blocks = group.read(|m| self.search.step(m.vhost()?, VISITS_MAX, m.now()));
            self.has_finished_search = blocks.is_none();

            let Some(blocks) = blocks else {
                // The next search skips newer messages, because most of them are settled soon.
                self.search.restart(group.read(Machine::now));
                return None;
            };

            self.pending_blocks = blocks;
            yield_now().await;
        }

        self.pending_blocks.pop()
    }
}
