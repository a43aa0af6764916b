//! Reads stored messages and collects their copies for one proposal.

use crate::data::delivery::{BlockReader, MessageSource};
use crate::leader::block_work::Proposal;
use bytes::BytesMut;
use quorate_machine::{CompactableBlock, CompactedBlock, RetainedRun, Rewrite, SourceEntry, VhostOp, block};
use quorate_types::{Reason, Refusal, simulation};
use std::sync::Arc;

/// The bytes at which a step is full: a quarter of the largest entry.
pub(super) const STEP_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of runs (consecutive needed messages) that one step compacts. Each run becomes a separate block, and
/// one entry may change at most this many blocks.
const STEP_RUNS_MAX: usize = 10_000;

/// The content of one proposal.
pub(super) struct RewriteBatch {
    rewrites: Vec<Rewrite>,
    /// The copies, in the order of `rewrites`.
    fragments: BytesMut,
    /// Number of runs that the state machine visits to compact the blocks.
    visits: usize,
    reader: BlockReader,
}

impl RewriteBatch {
    pub(super) fn new(messages: Arc<dyn MessageSource>) -> Self {
        Self {
            rewrites: Vec::new(),
            fragments: BytesMut::new(),
            visits: 0,
            reader: BlockReader::new(messages),
        }
    }

    /// Returns the proposal, or nothing if the batch is empty.
    pub(super) fn finish(self) -> Vec<Proposal> {
        if self.rewrites.is_empty() {
            return Vec::new();
        }

        vec![Proposal {
            op: VhostOp::Rewrite(self.rewrites).into(),
            fragment: self.fragments.freeze().into(),
        }]
    }

    /// Whether the needed messages of another block fit. The first block always fits.
    pub(super) fn has_room_for(&self, block: &CompactableBlock) -> bool {
        let bytes = block.bytes.saturating_add(self.fragments.len() as u64);

        self.rewrites.is_empty()
            || (bytes <= STEP_BYTES_MAX && self.visits + block.slices.len() <= STEP_RUNS_MAX)
    }

    /// Copies the needed messages of a block, with one fragment for each run. Skips a block that was deleted in the
    /// meantime.
    pub(super) async fn compact(&mut self, block: CompactableBlock) -> Result<(), Refusal> {
        let CompactableBlock { topic, first, index, unsettled, slices, .. } = block;
        let block_start = self.fragments.len();
        let mut runs = Vec::with_capacity(slices.len());

        for mut slice in slices {
            if simulation::bug_enabled("compaction copies the wrong message") {
                slice.start = 0;
            }
            let Some(fragment) = self.reader.fragment(&slice).await? else {
                self.fragments.truncate(block_start);
                return Ok(());
            };

            self.fragments.extend_from_slice(&fragment);
            runs.push(RetainedRun { offset: slice.offset, count: slice.count, fragment_bytes: slice.bytes });
        }

        self.visits += runs.len() + unsettled.len();
        self.rewrites.push(Rewrite::Compact(CompactedBlock { topic, first, index, runs, unsettled }));
        Ok(())
    }

    /// Copies the needed fragments of a log entry unchanged. Skips an entry that was deleted in the meantime, or whose
    /// payloads were lost.
    pub(super) async fn move_entry(&mut self, entry: SourceEntry) -> Result<(), Refusal> {
        let payloads = self.reader.block(entry.index()).await?;
        let Some(payloads) = payloads.filter(|payloads| !block::is_lost(payloads)) else { return Ok(()) };
        let moves = entry
            .into_moves(&payloads)
            .map_err(|error| Refusal::new(Reason::StorageFailed, error.to_string()))?;

        for (moved, fragments) in moves {
            self.fragments.extend_from_slice(&fragments);
            let is_reversed = simulation::bug_enabled("moving blocks mixes up messages");
            self.rewrites.insert(if is_reversed { 0 } else { self.rewrites.len() }, Rewrite::Move(moved));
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
    use quorate_machine::BlockSlice;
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
        BlockSlice {
            index: 4,
            start: 5 * slot,
            bytes: 5 * count,
            offset,
            count,
            timestamp: Millis::new(1),
            provenance: None,
        }
    }

    fn compactable(slices: Vec<BlockSlice>, bytes: u64) -> CompactableBlock {
        CompactableBlock { topic: TopicId::new(1), first: 10, index: 4, unsettled: Vec::new(), slices, bytes }
    }

    #[tokio::test]
    async fn needed_messages_are_copied_with_one_fragment_per_run() {
        let entry = Fake(Some(block::fragment(&["a", "b", "c", "d", "e"])));
        let mut step = RewriteBatch::new(Arc::new(entry));
        step.compact(compactable(vec![slice(11, 1, 2), slice(14, 4, 1)], 3)).await.unwrap();
        let [Rewrite::Compact(compacted)] = &step.rewrites[..] else { unreachable!() };
        let runs: Vec<(u64, u32)> = compacted.runs.iter().map(|run| (run.offset, run.count)).collect();
        assert_eq!(runs, [(11, 2), (14, 1)]);
        let fragments = step.fragments.clone().freeze();
        assert_eq!(block::bodies(&fragments, 0, 2).unwrap(), ["b", "c"]);
        let second = compacted.runs[0].fragment_bytes;
        assert_eq!(block::bodies(&fragments, second, 1).unwrap(), ["e"]);
    }

    #[tokio::test]
    async fn a_step_is_bounded_and_one_large_block_is_a_step_of_its_own() {
        let entry = Fake(Some(block::fragment(&["a", "b", "c", "d", "e"])));
        let mut step = RewriteBatch::new(Arc::new(entry));
        let large = || compactable(vec![slice(10, 0, 1)], STEP_BYTES_MAX);
        assert!(step.has_room_for(&large()));
        step.compact(large()).await.unwrap();
        assert!(!step.has_room_for(&large()) && step.has_room_for(&compactable(vec![slice(11, 1, 1)], 1)));
        assert!(!step.has_room_for(&compactable(vec![slice(11, 1, 1); STEP_RUNS_MAX], 1)));
    }

    #[tokio::test]
    async fn deleted_block_is_skipped() {
        let mut step = RewriteBatch::new(Arc::new(Fake(None)));
        step.compact(compactable(vec![slice(10, 0, 1)], 1)).await.unwrap();
        assert!(step.finish().is_empty());
    }
}
