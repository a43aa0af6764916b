//! Reads stored messages and collects their copies for one proposal. Compaction and the merging of small blocks both
//! replace old blocks with these copies.
//!
//! A *block* is consecutive messages of a topic in one log entry. A *fragment* is a list of encoded messages in the
//! payloads of the new entry. A *step* of a background task fills one [`RewriteBatch`] and proposes it.

use super::block_work::Proposal;
use crate::data::delivery::{BlockReader, MessageSource};
use bytes::BytesMut;
use quorate_machine::{
    BlockSlice, CompactableBlock, CompactedBlock, MergedBlock, Op, RetainedRun, SmallBlocks, block,
};
use quorate_types::{Refusal, simulation};
use std::sync::Arc;

/// Maximum bytes that one step writes, unless its first block is larger: a quarter of the largest entry.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of runs (consecutive needed messages) that one step compacts. Each run becomes a separate block, and
/// one entry may change at most this many blocks.
const STEP_RUNS_MAX: usize = 10_000;
/// Maximum number of small blocks that one step merges. Publishes wait while these are read, and while each node
/// applies the result.
const STEP_PARTS_MAX: usize = 1_024;

/// The content of one proposal. `B` tells the state machine which old blocks the copies replace.
pub(super) struct RewriteBatch<B> {
    blocks: Vec<B>,
    /// The copies, in the order of `blocks`.
    fragments: BytesMut,
    /// Number of runs or small blocks that the state machine visits to apply `blocks`.
    visits: usize,
    reader: BlockReader,
}

impl<B> RewriteBatch<B> {
    pub(super) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self { blocks: Vec::new(), fragments: BytesMut::new(), visits: 0, reader: BlockReader::new(messages) }
    }

    /// Returns the proposal of the operation that `to_op` builds, or nothing if the batch is empty.
    pub(super) fn finish(self, to_op: impl FnOnce(Vec<B>) -> Op) -> Vec<Proposal> {
        if self.blocks.is_empty() {
            return Vec::new();
        }
        vec![Proposal { op: to_op(self.blocks), fragment: self.fragments.freeze().into() }]
    }

    /// Whether another block with this many bytes and visits fits. The first block always fits.
    fn has_room(&self, bytes: u64, visits: usize, visits_max: usize) -> bool {
        let bytes = bytes.saturating_add(self.fragments.len() as u64);
        self.blocks.is_empty() || (bytes <= STEP_BYTES_MAX && self.visits + visits <= visits_max)
    }

    /// Copies messages into one new fragment and returns its size in bytes. Returns `None` and copies nothing if one of
    /// the messages was deleted in the meantime.
    async fn copy(&mut self, slices: &[BlockSlice]) -> Result<Option<u32>, Refusal> {
        let (mut bodies, start_len) = (Vec::new(), self.fragments.len());
        for slice in slices {
            let Some(slice_bodies) = self.reader.bodies(slice).await? else { return Ok(None) };
            bodies.extend(slice_bodies);
        }
        block::append_fragment(&mut self.fragments, &bodies);
        Ok(Some(u32::try_from(self.fragments.len() - start_len).unwrap_or(u32::MAX)))
    }
}

impl RewriteBatch<CompactedBlock> {
    pub(super) fn is_full(&self, next: &CompactableBlock) -> bool {
        !self.has_room(next.bytes, next.slices.len(), STEP_RUNS_MAX)
    }

    /// Copies the needed messages of a block, with one fragment for each run. Skips a block that was deleted in the
    /// meantime.
    pub(super) async fn add(&mut self, block: CompactableBlock) -> Result<(), Refusal> {
        let CompactableBlock { topic, first, index, unsettled, slices, .. } = block;
        let (mut runs, start_len) = (Vec::with_capacity(slices.len()), self.fragments.len());
        for mut slice in slices {
            if simulation::bug_enabled("compaction copies the wrong message") {
                slice.slot = 0;
            }
            let BlockSlice { offset, count, .. } = slice;
            let Some(fragment_bytes) = self.copy(&[slice]).await? else {
                self.fragments.truncate(start_len);
                return Ok(());
            };
            runs.push(RetainedRun { offset, count, fragment_bytes });
        }
        self.visits += runs.len() + unsettled.len();
        self.blocks.push(CompactedBlock { topic, first, index, runs, unsettled });
        Ok(())
    }
}

impl RewriteBatch<MergedBlock> {
    pub(super) fn is_full(&self, next: &SmallBlocks) -> bool {
        !self.has_room(next.bytes, next.parts.len(), STEP_PARTS_MAX)
    }

    /// Copies all messages of the small blocks into one fragment. Skips them if one was deleted in the meantime.
    pub(super) async fn add(&mut self, small: SmallBlocks) -> Result<(), Refusal> {
        let SmallBlocks { topic, first, parts, mut slices, count, .. } = small;
        // The state machine cannot check the copies. With a missing message, all later ones would get wrong offsets.
        if slices.iter().map(|slice| u64::from(slice.count)).sum::<u64>() != count {
            return Ok(());
        }
        if simulation::bug_enabled("merging blocks mixes up messages") {
            slices.reverse();
        }
        if let Some(fragment_bytes) = self.copy(&slices).await? {
            self.visits += parts.len();
            self.blocks.push(MergedBlock { topic, first, parts, fragment_bytes });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::MessageLocations;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use quorate_machine::MergeSource;
    use quorate_types::{Millis, TopicId};

    /// A replica with one block, in log entry 4. `None` if the block was deleted.
    struct Fake(Option<Bytes>);

    impl MessageSource for Fake {
        fn locate(&self, _: TopicId, _: u64, _: u64) -> MessageLocations {
            MessageLocations::default()
        }

        fn block(&self, index: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
            Box::pin(async move { Ok(self.0.clone().filter(|_| index == 4)) })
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
        let mut step = RewriteBatch::<CompactedBlock>::new(Arc::new(entry));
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
        let mut step = RewriteBatch::<CompactedBlock>::new(Arc::new(entry));
        let large = || compactable(vec![slice(10, 0, 1)], STEP_BYTES_MAX);
        assert!(!step.is_full(&large()));
        step.add(large()).await.unwrap();
        assert!(step.is_full(&large()) && !step.is_full(&compactable(vec![slice(11, 1, 1)], 1)));
        assert!(step.is_full(&compactable(vec![slice(11, 1, 1); STEP_RUNS_MAX], 1)));
    }

    #[tokio::test]
    async fn deleted_block_is_skipped() {
        let mut step = RewriteBatch::<CompactedBlock>::new(Arc::new(Fake(None)));
        step.add(compactable(vec![slice(10, 0, 1)], 1)).await.unwrap();
        assert!(step.blocks.is_empty());
    }

    fn merge_batch() -> RewriteBatch<MergedBlock> {
        RewriteBatch::new(Arc::new(Fake(Some(block::fragment(&["a", "b", "c", "d", "e", "f", "g"])))))
    }

    /// Blocks of one message each.
    fn small_blocks(slots: std::ops::Range<u32>, bytes: u64) -> SmallBlocks {
        let parts = vec![MergeSource { index: 4, count: 1 }; slots.len()];
        let slices = slots.map(|slot| slice(10 + u64::from(slot), slot, 1)).collect();
        SmallBlocks { topic: TopicId::new(1), first: 10, count: parts.len() as u64, parts, slices, bytes }
    }

    #[tokio::test]
    async fn messages_are_merged_unless_one_was_deleted() {
        let (mut step, mut partly_deleted) = (merge_batch(), small_blocks(3..6, 3));
        partly_deleted.slices[2].index = 5;
        for small in [small_blocks(0..3, 3), partly_deleted, small_blocks(5..7, 2)] {
            step.add(small).await.unwrap();
        }
        assert_eq!(step.blocks.iter().map(|block| block.parts.len()).collect::<Vec<_>>(), [3, 2]);
        let second = step.blocks[0].fragment_bytes;
        let fragments = step.fragments.freeze();
        assert_eq!(block::bodies(&fragments, 0, 0, 3).unwrap(), ["a", "b", "c"]);
        assert_eq!(block::bodies(&fragments, second, 0, 2).unwrap(), ["f", "g"]);
    }

    #[tokio::test]
    async fn blocks_are_not_merged_if_a_message_has_no_location() {
        let (mut step, mut incomplete) = (merge_batch(), small_blocks(0..3, 3));
        incomplete.slices.remove(1);
        step.add(incomplete).await.unwrap();
        assert!(step.blocks.is_empty() && step.fragments.is_empty());
    }

    #[tokio::test]
    async fn a_merge_step_is_bounded() {
        let mut step = merge_batch();
        assert!(!step.is_full(&small_blocks(0..2, 10 << 20)), "the first block always fits");
        step.add(small_blocks(0..1, 1)).await.unwrap();
        assert!(!step.is_full(&small_blocks(0..2, 1_000)));
        assert!(step.is_full(&small_blocks(0..2, 10 << 20)));
        assert!(step.is_full(&small_blocks(0..u32::try_from(STEP_PARTS_MAX).unwrap(), 1_000)));
    }
}
