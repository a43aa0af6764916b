//! Compaction by key: copies the messages that are still needed out of log entries that are mostly superseded.
//!
//! The newest message of a key keeps its whole log entry on disk. If little else in an entry is needed, the leader
//! copies the needed messages into a new entry, a few entries at a time, so that the old entries can be deleted. It
//! starts when that frees enough bytes. If retention or a backfill still needs the old entries, it tries again later.
//! Once an hour it also rewrites the blocks that keep expired tombstones on disk, however little that frees.
//!
//! A *tombstone* is a message that deletes its key. A *block* holds a topic's payloads in one entry, and a *run* is
//! consecutive messages of a block. A *step* copies a bounded amount and makes one proposal.

use super::block_work::{LeaderTerm, Proposal, STEP_BYTES_MAX, StepResult, append_fragment};
use crate::data::delivery::{BlockReader, MessageSource};
use bytes::BytesMut;
use quorate_machine::{CompactableBlock, CompactedBlock, Machine, Op, RetainedRun};
use quorate_types::{Refusal, simulation};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum number of entries that one step examines.
const STEP_ENTRIES_MAX: usize = 64;
/// Maximum number of runs in one step. Each run becomes a separate block, and one entry may change at most this many
/// blocks.
const STEP_RUNS_MAX: usize = 10_000;
/// Time between two searches for blocks that keep expired tombstones on disk. It can be long, because tombstones are
/// retained for a long time anyway.
const TOMBSTONE_SEARCH_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// The delay when the old entries are still needed, and between two steps that rewrite tombstones.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Compacts a group's topics until the term ends, whenever that frees at least `bytes_min`.
pub(super) async fn run(term: &LeaderTerm, bytes_min: u64) {
    let mut compactable_bytes = term.group.compactable_bytes();
    let (mut tombstone_search_at, mut last_examined) = (Instant::now() + RETRY_AFTER, None);
    loop {
        let enough_bytes = compactable_bytes.wait_for(|bytes| *bytes >= bytes_min.max(1));
        // The bytes that can be freed before this step. `None` if the step searches for tombstones.
        let freeable = match timeout_at(tombstone_search_at, enough_bytes).await {
            Ok(Ok(bytes)) if Instant::now() < tombstone_search_at => Some(*bytes),
            // Search for tombstones on schedule, even if there are always bytes to free.
            Ok(Ok(_)) | Err(_) => None,
            Ok(Err(_)) => return,
        };
        if term.has_ended() {
            return;
        }
        let step = step(term, freeable.is_none(), &mut last_examined);
        let Some(has_proposed) = term.run_step(step).await else { continue };
        if freeable.is_none() {
            let wait = if has_proposed { RETRY_AFTER } else { TOMBSTONE_SEARCH_INTERVAL };
            tombstone_search_at = Instant::now() + wait;
        } else if freeable.is_some_and(|before| *compactable_bytes.borrow() >= before) {
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Copies from the entries after `last_examined`, or from the blocks that keep expired tombstones on disk.
async fn step(term: &LeaderTerm, is_tombstone_search: bool, last_examined: &mut Option<u64>) -> StepResult {
    // The log's time does not advance while nothing is proposed, so use the wall clock as well.
    let wall = term.gateway.leader_clock().wall();
    let find_blocks = |m: &Machine| {
        m.shard().map(|shard| match is_tombstone_search {
            true => (shard.blocks_delaying_tombstones(STEP_ENTRIES_MAX, m.now().max(wall)), *last_examined),
            false => shard.compactable_blocks(*last_examined, STEP_ENTRIES_MAX, m.now()),
        })
    };
    let (blocks, last) = term.group.read(find_blocks).unwrap_or_default();
    *last_examined = last;
    let mut batch = CompactionBatch::new(Arc::clone(&term.messages));
    for block in blocks {
        if batch.is_full(&block) {
            // The next step begins with this entry.
            *last_examined = block.index.checked_sub(1);
            break;
        }
        batch.add(block).await?;
    }
    Ok(batch.into_proposal().into_iter().collect())
}

/// Collects the message copies for one `Compact` proposal.
pub(super) struct CompactionBatch {
    blocks: Vec<CompactedBlock>,
    /// The encoded messages of all blocks.
    fragments: BytesMut,
    run_count: usize,
    reader: BlockReader,
}

impl CompactionBatch {
    pub(super) fn new(messages: Arc<dyn MessageSource>) -> Self {
        let reader = BlockReader::new(messages);
        Self { blocks: Vec::new(), fragments: BytesMut::new(), run_count: 0, reader }
    }

    pub(super) fn is_full(&self, next: &CompactableBlock) -> bool {
        let bytes = self.fragments.len() as u64 + next.bytes;
        let exceeds_limit = bytes > STEP_BYTES_MAX || self.run_count + next.slices.len() > STEP_RUNS_MAX;
        exceeds_limit && !self.blocks.is_empty()
    }

    /// Reads the needed messages of a block. Skips a block that was deleted in the meantime.
    pub(super) async fn add(&mut self, block: CompactableBlock) -> Result<(), Refusal> {
        let CompactableBlock { topic, first, index, unsettled, slices, .. } = block;
        let (mut runs, start_len) = (Vec::with_capacity(slices.len()), self.fragments.len());
        for mut slice in slices {
            if simulation::bug_enabled("compaction copies the wrong message") {
                slice.slot = 0;
            }
            let Some(bodies) = self.reader.bodies(&slice).await? else {
                self.fragments.truncate(start_len);
                return Ok(());
            };
            let fragment_bytes = append_fragment(&mut self.fragments, &bodies);
            runs.push(RetainedRun { offset: slice.offset, count: slice.count, fragment_bytes });
        }
        self.run_count += runs.len() + unsettled.len();
        self.blocks.push(CompactedBlock { topic, first, index, runs, unsettled });
        Ok(())
    }

    /// Returns the proposal, or `None` if there is nothing to copy.
    pub(super) fn into_proposal(self) -> Option<Proposal> {
        let op = (!self.blocks.is_empty()).then_some(Op::Compact { blocks: self.blocks })?;
        Some(Proposal { op, fragment: self.fragments.freeze().into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::MessageLocations;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use quorate_machine::{BlockSlice, block};
    use quorate_types::{Millis, TopicId};

    /// A replica with one block, or `None` if the block was deleted.
    struct Fake(Option<Bytes>);

    impl MessageSource for Fake {
        fn locate(&self, _: TopicId, _: u64, _: u64) -> MessageLocations {
            MessageLocations::default()
        }

        fn block(&self, _: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
            Box::pin(async move { Ok(self.0.clone()) })
        }
    }

    fn slice(offset: u64, slot: u32, count: u32) -> BlockSlice {
        BlockSlice { index: 4, fragment: 0, slot, offset, count, timestamp: Millis::new(1), provenance: None }
    }

    fn compactable(slices: Vec<BlockSlice>, bytes: u64) -> CompactableBlock {
        CompactableBlock { topic: TopicId::new(1), first: 10, index: 4, unsettled: Vec::new(), slices, bytes }
    }

    #[tokio::test]
    async fn needed_messages_are_copied_with_one_fragment_per_run() {
        let entry = Fake(Some(block::fragment(&["a", "b", "c", "d", "e"])));
        let mut step = CompactionBatch::new(Arc::new(entry));
        step.add(compactable(vec![slice(11, 1, 2), slice(14, 4, 1)], 3)).await.unwrap();
        let runs: Vec<(u64, u32)> = step.blocks[0].runs.iter().map(|run| (run.offset, run.count)).collect();
        assert_eq!(runs, [(11, 2), (14, 1)]);
        let fragments = step.fragments.clone().freeze();
        assert_eq!(block::bodies(&fragments, 0, 0, 2).unwrap(), ["b", "c"]);
        let second = step.blocks[0].runs[0].fragment_bytes;
        assert_eq!(block::bodies(&fragments, second, 0, 1).unwrap(), ["e"]);
    }

    #[tokio::test]
    async fn a_step_is_bounded_and_one_large_block_is_a_step_of_its_own() {
        let entry = Fake(Some(block::fragment(&["a", "b", "c", "d", "e"])));
        let mut step = CompactionBatch::new(Arc::new(entry));
        let large = || compactable(vec![slice(10, 0, 1)], STEP_BYTES_MAX);
        assert!(!step.is_full(&large()));
        step.add(large()).await.unwrap();
        assert!(step.is_full(&large()) && !step.is_full(&compactable(vec![slice(11, 1, 1)], 1)));
        assert!(step.is_full(&compactable(vec![slice(11, 1, 1); STEP_RUNS_MAX], 1)));
    }

    #[tokio::test]
    async fn deleted_block_is_skipped() {
        let mut step = CompactionBatch::new(Arc::new(Fake(None)));
        step.add(compactable(vec![slice(10, 0, 1)], 1)).await.unwrap();
        assert!(step.blocks.is_empty());
    }
}
