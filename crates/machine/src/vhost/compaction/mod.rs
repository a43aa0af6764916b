//! Finds the blocks that are worth [compacting](crate::vhost::topic::compaction), and their needed messages.
//!
//! This module tracks the sparse entries that are needed only for the newest messages of keys.
//! [`crate::vhost::SparseSearch`] finds the sparse entries with unsettled messages.

pub(super) mod sparse;

use crate::context::Context;
use crate::message::block_slice::BlockSlice;
use crate::op::RunRef;
use crate::paged::PagedMap;
use crate::vhost::entries::RetainedEntry;
use crate::vhost::sets::wrapping_after;
use crate::vhost::{Block, MessageRange, VhostState, union};
use quorate_types::{Millis, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// A block's topic and first offset.
type BlockId = (TopicId, u64);

/// Tracks log entries with *key-only* blocks: blocks that are fully settled but have the newest message of some key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionIndex {
    /// Key-only blocks by log index.
    key_only: BTreeMap<u64, KeyOnlyBlocks>,
    /// Indexes of the log entries that are worth compacting.
    sparse: BTreeSet<u64>,
    /// Bytes in the `sparse` entries that are no longer needed.
    wasted_bytes: u64,
}

/// The key-only blocks of one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyOnlyBlocks {
    /// Needed bytes of each block, by topic and first offset.
    blocks: BTreeMap<(TopicId, u64), u64>,
    needed_bytes: u64,
    /// Size of all payloads in the log entry.
    bytes: u64,
}

/// A block in a log entry that is worth compacting, and the block's messages that are still needed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactableBlock {
    /// The block's topic.
    pub topic: TopicId,
    /// The block's first offset.
    pub first: u64,
    /// Index of the log entry that holds the block.
    pub index: u64,
    /// The queues' runs that contain messages of this block, in ascending order.
    pub unsettled: Vec<RunRef>,
    /// Locations of the needed messages, in order.
    pub slices: Vec<BlockSlice>,
    /// The stored size of the needed messages.
    pub bytes: u64,
}

impl CompactionIndex {
    fn unmark_sparse(&mut self, index: u64) {
        if self.sparse.remove(&index)
            && let Some(key_only) = self.key_only.get(&index)
        {
            self.wasted_bytes -= key_only.bytes - key_only.needed_bytes;
        }
    }

    /// Updates the record of a block in log entry `index`. `block` is `None` if it is not key-only or no longer exists.
    fn update_block(&mut self, index: u64, id: (TopicId, u64), block: Option<&Block>) {
        self.unmark_sparse(index);
        let key_only = self.key_only.entry(index).or_default();
        key_only.needed_bytes -= key_only.blocks.remove(&id).unwrap_or(0);
        if let Some(block) = block {
            key_only.blocks.insert(id, block.newest_bytes());
            key_only.needed_bytes += block.newest_bytes();
        }
        if key_only.blocks.is_empty() {
            self.key_only.remove(&index);
        }
    }

    /// Decides whether a log entry is worth compacting.
    fn update_sparse(&mut self, index: u64, entries: &PagedMap<RetainedEntry>) {
        self.unmark_sparse(index);
        let Some(key_only) = self.key_only.get_mut(&index) else { return };
        let entry = entries.get(index).map(|entry| *entry).unwrap_or_default();

        key_only.bytes = entry.bytes.into();
        let all_key_only = key_only.blocks.len() as u64 == entry.blocks;
        if all_key_only && key_only.needed_bytes.saturating_mul(2) < key_only.bytes {
            self.sparse.insert(index);
            self.wasted_bytes += key_only.bytes - key_only.needed_bytes;
        }
    }
}

impl VhostState {
    /// Bytes that compaction would free in log entries that are needed only for the newest messages of keys. Includes
    /// entries that retention still covers.
    pub fn compactable_bytes(&self) -> u64 {
        self.compaction.wasted_bytes
    }

    /// Returns the blocks to compact at log time `now`, and the last log entry visited.
    ///
    /// Visits at most `entries_max` entries, starting with the first after the log index `after` and wrapping around,
    /// so that no entry starves. The blocks of an entry are returned all together or not at all.
    pub fn compactable_blocks(
        &self,
        after: Option<u64>,
        entries_max: usize,
        now: Millis,
    ) -> (Vec<CompactableBlock>, Option<u64>) {
        let (mut compactable, mut last) = (Vec::new(), None);
        for index in wrapping_after(&self.compaction.sparse, after).take(entries_max) {
            last = Some(index);
            let key_only = self.compaction.key_only.get(&index).into_iter().flat_map(|r| r.blocks.keys());
            let blocks: Option<Vec<CompactableBlock>> =
                key_only.map(|block| self.compactable_block(*block, Vec::new(), now)).collect();
            compactable.extend(blocks.unwrap_or_default());
        }
        (compactable, last)
    }

    /// Returns up to `max` blocks that prevent the removal of tombstones that have expired at `now`. They are worth
    /// compacting no matter how few bytes that frees. Skips blocks that have unsettled messages, or that retention or a
    /// backfill covers.
    pub fn blocks_delaying_tombstones(&self, max: usize, now: Millis) -> Vec<CompactableBlock> {
        let topics = self.compacted_topics.iter().filter_map(|id| self.topics.get(id));
        let delaying = topics
            .flat_map(|topic| topic.blocks_delaying_tombstones(now).map(move |first| (topic.id(), first)));
        delaying.filter_map(|block| self.compactable_block(block, Vec::new(), now)).take(max).collect()
    }

    /// The needed messages of a block. `None` if it cannot be compacted now, has no needed message, or has unsettled
    /// messages that are in none of the runs in `unsettled`.
    fn compactable_block(
        &self,
        (topic, first): (TopicId, u64),
        unsettled: Vec<RunRef>,
        now: Millis,
    ) -> Option<CompactableBlock> {
        let topic_state = self.topics.get(&topic)?;
        let block = topic_state
            .blocks()
            .get(first)
            .filter(|block| !topic_state.must_retain_all(first, block, now))?;
        let mut needed = self.unsettled_in((topic, first), &unsettled)?;

        let newest = topic_state.newest_offsets(first, &block);
        needed.extend(newest.map(|start| MessageRange { start, count: 1 }));
        let needed = Some(union(needed)).filter(|needed| !needed.is_empty())?;
        Some(self.block_to_copy((topic, first), &block, &needed, unsettled))
    }

    /// Like [`Self::compactable_block`], but returns all messages of a block that retention or a backfill covers.
    fn needed_part(
        &self,
        (topic, first): (TopicId, u64),
        unsettled: Vec<RunRef>,
        now: Millis,
    ) -> Option<CompactableBlock> {
        let state = self.topics.get(&topic)?;
        let block = state.blocks().get(first)?;
        if !state.must_retain_all(first, &block, now) {
            return self.compactable_block((topic, first), unsettled, now);
        }

        let all = MessageRange { start: first, count: block.count.into() };
        Some(self.block_to_copy((topic, first), &block, &[all], Vec::new()))
    }

    fn block_to_copy(
        &self,
        (topic, first): (TopicId, u64),
        block: &Block,
        needed: &[MessageRange],
        unsettled: Vec<RunRef>,
    ) -> CompactableBlock {
        let slices =
            Vec::from_iter(needed.iter().flat_map(|range| self.locate(topic, range.start, range.count)));
        let bytes = slices.iter().map(|slice| u64::from(slice.bytes)).sum();

        CompactableBlock { topic, first, index: block.index, unsettled, slices, bytes }
    }

    /// The messages of a block in each of these runs. `None` unless the runs contain all of its unsettled messages.
    pub(crate) fn unsettled_in(&self, id: BlockId, runs: &[RunRef]) -> Option<Vec<MessageRange>> {
        let block = self.topics.get(&id.0)?.blocks().get(id.1)?;
        let unsettled: Vec<MessageRange> =
            runs.iter().filter_map(|run| self.overlap(id, &block, run)).collect();
        let are_distinct = runs.is_sorted_by(|a, b| a < b);
        (are_distinct && unsettled.iter().map(|range| range.count).sum::<u64>() == block.unsettled)
            .then_some(unsettled)
    }

    /// The messages of a block that lie in a run. `None` if the run no longer exists or lies outside the block.
    fn overlap(&self, (topic, first): BlockId, block: &Block, run_ref: &RunRef) -> Option<MessageRange> {
        let (location, run) = self.queues.get(&run_ref.queue)?.located_runs(run_ref.location).next()?;
        let end = (run.offset + run.count).min(first + u64::from(block.count));
        let overlap = MessageRange::between(run.offset.max(first), end);
        overlap.filter(|_| location == run_ref.location && run.topic == topic)
    }

    /// Updates the compaction index for blocks that became or stopped being key-only, and for `entries`, which gained
    /// or lost a block.
    pub(crate) fn update_compaction_index(&mut self, mut entries: Vec<u64>, ctx: &mut Context) {
        for (topic, first, index) in std::mem::take(&mut ctx.compaction_updates) {
            let block = self.topics.get(&topic).and_then(|topic| topic.blocks().get(first));
            let key_only = block.filter(|block| block.index == index && block.is_key_only());
            self.compaction.update_block(index, (topic, first), key_only.as_deref());
            entries.push(index);
        }
        if self.compaction.key_only.is_empty() {
            return;
        }
        for index in entries {
            self.compaction.update_sparse(index, &self.entries);
        }
    }

    /// Builds from scratch the index that [`Self::update_compaction_index`] maintains incrementally.
    pub(crate) fn rebuild_compaction_index(&self) -> CompactionIndex {
        let mut rebuilt = CompactionIndex::default();
        for topic in self.topics.values() {
            for (first, block) in topic.key_only_blocks() {
                rebuilt.update_block(block.index, (topic.id(), first), Some(&block));
            }
        }
        let entries: Vec<u64> = rebuilt.key_only.keys().copied().collect();
        entries.into_iter().for_each(|index| rebuilt.update_sparse(index, &self.entries));
        rebuilt
    }
}
