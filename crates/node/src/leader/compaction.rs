//! Compaction by key: copying the messages that are still needed out of entries that are mostly superseded.
//!
//! A message that is the newest of its key keeps its whole log entry on disk. Where little else of an entry is needed, the leader
//! copies the needed messages into a new entry, some entries at a time, so that the old ones can be deleted. It starts when that frees
//! enough bytes. If retention or a subscription that is catching up still needs the old entries, it tries again later. Once an hour
//! it also rewrites the blocks that keep expired tombstones on disk, however little that frees.

use super::block_work::{BlockWork, Proposal};
use crate::cluster::leader_clock::LeaderClock;
use crate::data::delivery::{BlockReader, Messages};
use bytes::BytesMut;
use quorate_consensus::Group;
use quorate_machine::{CompactedBlock, KeptRun, LooseBlock, Machine, Op, block};
use quorate_types::{Refusal, probe};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::{Instant, timeout_at};

/// Entries that one step looks at.
const STEP_ENTRIES_MAX: usize = 64;
/// Bytes that one step writes, unless a single block is larger: a quarter of the largest entry.
const STEP_BYTES_MAX: u64 = 1 << 20;
/// Runs of messages in one step. Each becomes a block of its own, and an entry may change this many blocks.
const STEP_RUNS_MAX: usize = 10_000;
/// Time between two searches for blocks that only keep expired tombstones. Tombstones are kept for long anyway.
const TOMBSTONES_EVERY: Duration = Duration::from_secs(60 * 60);
/// Wait when something else still needs the old entries, and between two steps that rewrite tombstones.
const RETRY_HELD_AFTER: Duration = Duration::from_secs(1);

/// The compaction of one group during one term.
pub(crate) struct Compaction {
    group: Group,
    messages: Arc<dyn Messages>,
    leader_clock: LeaderClock,
    /// Start when this many bytes can be freed.
    bytes_min: u64,
    compactable: watch::Receiver<u64>,
    /// How many bytes could be freed before the current step. `None` while it looks for tombstones.
    freeable_before: Option<u64>,
    tombstones_at: Instant,
    /// The entry that was looked at last.
    after: Option<u64>,
}

impl Compaction {
    pub(crate) fn new(
        group: &Group,
        messages: Arc<dyn Messages>,
        leader_clock: LeaderClock,
        bytes_min: u64,
    ) -> Self {
        Self {
            group: group.clone(),
            messages,
            leader_clock,
            bytes_min,
            compactable: group.compactable(),
            freeable_before: None,
            tombstones_at: Instant::now() + RETRY_HELD_AFTER,
            after: None,
        }
    }
}

impl BlockWork for Compaction {
    async fn ready(&mut self) -> Result<(), RecvError> {
        let min = self.bytes_min.max(1);
        let freeable = timeout_at(self.tombstones_at, self.compactable.wait_for(|bytes| *bytes >= min)).await;
        let freeable = freeable.ok().map(|bytes| bytes.map(|bytes| *bytes)).transpose()?;
        // Tombstones have their turn even if there is always something to free.
        self.freeable_before = freeable.filter(|_| Instant::now() < self.tombstones_at);
        Ok(())
    }

    async fn step(&mut self) -> Result<Vec<Proposal>, Refusal> {
        // The log's time stands still while nothing is proposed.
        let wall = self.leader_clock.wall();
        let look = |m: &Machine| {
            m.shard().map(|shard| match self.freeable_before {
                None => (shard.stale_blocks(STEP_ENTRIES_MAX, m.now().max(wall)), self.after),
                Some(_) => shard.loose_blocks(self.after, STEP_ENTRIES_MAX, m.now()),
            })
        };
        let (loose, last) = self.group.read(look).unwrap_or_default();
        self.after = last;
        let mut copies = Copies::new(Arc::clone(&self.messages));
        for block in loose {
            if copies.is_full(&block) {
                // The next step begins with this entry.
                self.after = block.index.checked_sub(1);
                break;
            }
            copies.add(block).await?;
        }
        Ok(copies.into_proposal().into_iter().collect())
    }

    fn pause(&mut self, proposed: bool) -> Duration {
        match self.freeable_before {
            None => {
                let wait = if proposed { RETRY_HELD_AFTER } else { TOMBSTONES_EVERY };
                self.tombstones_at = Instant::now() + wait;
                Duration::ZERO
            }
            Some(before) if *self.compactable.borrow() >= before => RETRY_HELD_AFTER,
            Some(_) => Duration::ZERO,
        }
    }
}

/// The messages that one proposal writes again.
pub(super) struct Copies {
    blocks: Vec<CompactedBlock>,
    /// The encoded messages of all blocks.
    fragments: BytesMut,
    runs: usize,
    reader: BlockReader,
}

impl Copies {
    pub(super) fn new(messages: Arc<dyn Messages>) -> Self {
        Self { blocks: Vec::new(), fragments: BytesMut::new(), runs: 0, reader: BlockReader::new(messages) }
    }

    pub(super) fn is_full(&self, next: &LooseBlock) -> bool {
        let bytes = self.fragments.len() as u64 + next.bytes;
        let over = bytes > STEP_BYTES_MAX || self.runs + next.slices.len() > STEP_RUNS_MAX;
        over && !self.blocks.is_empty()
    }

    /// Reads the needed messages of a block. Skips a block that was deleted in the meantime.
    pub(super) async fn add(&mut self, loose: LooseBlock) -> Result<(), Refusal> {
        let LooseBlock { topic, first, index, unsettled, slices, .. } = loose;
        let (mut runs, begin) = (Vec::with_capacity(slices.len()), self.fragments.len());
        for mut slice in slices {
            if probe::planted("compaction copies another message") {
                slice.slot = 0;
            }
            let Some(bodies) = self.reader.bodies(&slice).await? else {
                self.fragments.truncate(begin);
                return Ok(());
            };
            let before = self.fragments.len();
            block::append_fragment(&mut self.fragments, &bodies);
            let fragment_bytes = u32::try_from(self.fragments.len() - before).unwrap_or(u32::MAX);
            runs.push(KeptRun { offset: slice.offset, count: slice.count, fragment_bytes });
        }
        self.runs += runs.len() + unsettled.len();
        self.blocks.push(CompactedBlock { topic, first, index, runs, unsettled });
        Ok(())
    }

    /// `None` if there is nothing to copy.
    pub(super) fn into_proposal(self) -> Option<Proposal> {
        let op = (!self.blocks.is_empty()).then_some(Op::Compact { blocks: self.blocks })?;
        Some(Proposal { op, fragment: self.fragments.freeze().into() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::Located;
    use bytes::Bytes;
    use futures::future::BoxFuture;
    use quorate_machine::BlockSlice;
    use quorate_types::{Millis, TopicId};

    /// One entry with five messages, which may be gone.
    struct Fake(Option<Bytes>);

    impl Messages for Fake {
        fn locate(&self, _: TopicId, _: u64, _: u64) -> Located {
            Located::default()
        }

        fn block(&self, _: u64) -> BoxFuture<'_, Result<Option<Bytes>, Refusal>> {
            Box::pin(async move { Ok(self.0.clone()) })
        }
    }

    fn slice(offset: u64, slot: u32, count: u32) -> BlockSlice {
        BlockSlice { index: 4, fragment: 0, slot, offset, count, stamp: Millis::new(1), provenance: None }
    }

    fn loose(slices: Vec<BlockSlice>, bytes: u64) -> LooseBlock {
        LooseBlock { topic: TopicId::new(1), first: 10, index: 4, unsettled: Vec::new(), slices, bytes }
    }

    #[tokio::test]
    async fn what_is_needed_is_copied_as_it_is_one_fragment_for_each_run() {
        let entry = Fake(Some(block::fragment(&["a", "b", "c", "d", "e"])));
        let mut step = Copies::new(Arc::new(entry));
        step.add(loose(vec![slice(11, 1, 2), slice(14, 4, 1)], 3)).await.unwrap();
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
        let mut step = Copies::new(Arc::new(entry));
        let large = || loose(vec![slice(10, 0, 1)], STEP_BYTES_MAX);
        assert!(!step.is_full(&large()));
        step.add(large()).await.unwrap();
        assert!(step.is_full(&large()) && !step.is_full(&loose(vec![slice(11, 1, 1)], 1)));
        assert!(step.is_full(&loose(vec![slice(11, 1, 1); STEP_RUNS_MAX], 1)));
    }

    #[tokio::test]
    async fn a_block_that_is_gone_is_left_out() {
        let mut step = Copies::new(Arc::new(Fake(None)));
        step.add(loose(vec![slice(10, 0, 1)], 1)).await.unwrap();
        assert!(step.blocks.is_empty());
    }
}
