//! Compaction: replacing a [`Block`] (consecutive messages of a topic in one log entry) by copies of its needed
//! messages, so that its log entry can be deleted.
//!
//! All messages of a block are needed while retention or a backfill covers it. After that, a message is needed while it is
//! unsettled, a dead letter, or the newest of its key. A needed message keeps its whole entry on disk. An entry is
//! *sparse* if less than half of it is needed; the leader then reads the needed messages and proposes copies. Each
//! range of copies becomes a new block, called a *part*. Offsets, timestamps and origins stay the same.
//!
//! This module replaces blocks, and tracks the sparse entries that are needed only for the newest messages of keys.
//! [`crate::vhost::SparseSearch`] finds the sparse entries with unsettled messages.

pub(crate) mod key_index;
mod moving;
pub(crate) mod sparse;
pub(crate) mod superseded;

use super::{Block, Topic};
use crate::context::Context;
use crate::op::{RetainedRun, RunRef};
use crate::paged::PagedMap;
use crate::vhost::entries::RetainedEntry;
use crate::vhost::query::view::BlockSlice;
use crate::vhost::sets::wrapping_after;
use crate::vhost::{MessageRange, VhostState, are_ordered_within, union};

use quorate_types::{Millis, TopicId, simulation};
use std::collections::{BTreeMap, BTreeSet};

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

impl Topic {
    /// Whether all messages of a block must be retained, for retention or for a backfill.
    pub(crate) fn must_retain_all(&self, first: u64, block: &Block, now: Millis) -> bool {
        self.retains(&self.config, first, block, now)
            || block.is_needed_by_backfill(first, self.lowest_backfill_cursor())
    }

    /// Replaces the block at offset `first` in log entry `index` by copies of the messages in `runs`. The copies follow
    /// each other from `byte_position` of this entry's payloads on. `unsettled` has one range for each queue run
    /// that contains messages of the block.
    ///
    /// Returns the number of new blocks: 0 if the block has moved since the leader read it, or if a needed message would be lost.
    pub(crate) fn replace_with_copies(
        &mut self,
        (first, index): (u64, u64),
        (runs, unsettled): (&[RetainedRun], &[MessageRange]),
        byte_position: u32,
        ctx: &mut Context,
    ) -> u32 {
        let current = self.blocks.get(first).filter(|block| block.index == index);
        let Some(block) = current.filter(|block| !self.must_retain_all(first, block, ctx.now)) else {
            return 0;
        };
        let parts = self.build_parts((first, &block), (runs, unsettled), byte_position, ctx);
        let Some(parts) = parts.filter(|parts| !parts.is_empty()) else { return 0 };
        let Some(permit) = self.end_retention(first, &parts, ctx) else { return 0 };

        let mut superseded_since = self.superseded.since(first);
        if block.unsettled > 0 {
            simulation::reached("unsettled messages compacted");
            // A message that was superseded within its own block is not recorded as superseded. If it is unsettled, it
            // may end up in another part than its tombstone, so tombstones must wait for that part.
            superseded_since =
                superseded_since.into_iter().chain((!self.key_index.is_empty()).then_some(first)).min();
        }
        self.remove(first, permit, ctx);
        ctx.changed_topics.insert(self.id);
        let part_count = u32::try_from(parts.len()).unwrap_or(u32::MAX);
        let ends: Vec<u64> = parts.iter().map(|(offset, part)| offset + u64::from(part.count)).collect();
        for (offset, part) in parts {
            let since = superseded_since.filter(|_| part.newest_count < part.count);
            self.mark_block_superseded(offset, since, ctx);

            ctx.compaction_updates.insert((self.id, offset, part.index));
            self.insert_block(offset, part, ctx);
        }
        for gap in ends.into_iter().chain([first]) {
            self.forget_cancelled(gap, ctx);
        }
        part_count
    }

    /// Builds a block for each run that has needed messages, by first offset. `None` if the runs are malformed
    /// or do not cover all needed messages.
    fn build_parts(
        &self,
        (first, block): (u64, &Block),
        (runs, unsettled): (&[RetainedRun], &[MessageRange]),
        mut byte_position: u32,
        ctx: &Context,
    ) -> Option<BTreeMap<u64, Block>> {
        let ranges = runs.iter().map(|run| MessageRange { start: run.offset, count: run.count.into() });
        if !are_ordered_within(ranges, first..first + u64::from(block.count)) {
            return None;
        }
        let mut parts = BTreeMap::new();
        for &RetainedRun { offset, count, fragment_bytes: bytes } in runs {
            let end = offset + u64::from(count);
            let skipped = u32::try_from(offset - first).ok()?;
            let part = Block {
                index: ctx.id.index,
                start: byte_position,
                newest_count: u32::try_from(self.key_index.range(offset, end).count()).ok()?,
                ..block.part(skipped, count)
            };
            if part.bytes != bytes {
                return None;
            }

            parts.insert(offset, part);
            byte_position = byte_position.saturating_add(bytes);
        }
        for range in unsettled {
            let from = *parts.range(..=range.start).next_back()?.0;
            for (&offset, part) in parts.range_mut(from..range.end()) {
                part.unsettled +=
                    range.end().min(offset + u64::from(part.count)).saturating_sub(range.start.max(offset));
            }
        }
        parts.retain(|_, part| part.unsettled > 0 || part.newest_count > 0);
        let unsettled_count: u64 = parts.values().map(|part| part.unsettled).sum();
        let newest_count: u32 = parts.values().map(|part| part.newest_count).sum();
        ((unsettled_count, newest_count) == (block.unsettled, block.newest_count)).then_some(parts)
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
            .flat_map(|topic| topic.blocks_delaying_tombstones(now).map(move |first| (topic.id, first)));
        delaying.filter_map(|block| self.compactable_block(block, Vec::new(), now)).take(max).collect()
    }

    /// The needed messages of a block. `None` if it cannot be compacted now, has no needed message, or has unsettled
    /// messages that are in none of the runs in `unsettled`.
    pub(crate) fn compactable_block(
        &self,
        (topic, first): (TopicId, u64),
        unsettled: Vec<RunRef>,
        now: Millis,
    ) -> Option<CompactableBlock> {
        let topic_state = self.topics.get(&topic)?;
        let block =
            topic_state.blocks.get(first).filter(|block| !topic_state.must_retain_all(first, block, now))?;
        let mut needed = self.unsettled_in((topic, first), &unsettled)?;

        let newest = topic_state.key_index.range(first, first + u64::from(block.count));
        needed.extend(newest.map(|(start, _)| MessageRange { start, count: 1 }));
        let needed = Some(union(needed)).filter(|needed| !needed.is_empty())?;
        Some(self.block_to_copy((topic, first), &block, &needed, unsettled))
    }

    /// Like [`Self::compactable_block`], but returns all messages of a block that retention or a backfill covers.
    pub(crate) fn needed_part(
        &self,
        (topic, first): (TopicId, u64),
        unsettled: Vec<RunRef>,
        now: Millis,
    ) -> Option<CompactableBlock> {
        let state = self.topics.get(&topic)?;
        let block = state.blocks.get(first)?;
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

    /// Updates the compaction index for blocks that became or stopped being key-only, and for `entries`, which gained
    /// or lost a block.
    pub(crate) fn update_compaction_index(&mut self, mut entries: Vec<u64>, ctx: &mut Context) {
        for (topic, first, index) in std::mem::take(&mut ctx.compaction_updates) {
            let block = self.topics.get(&topic).and_then(|topic| topic.blocks.get(first));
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
        for topic in self.topics.values().filter(|topic| !topic.key_index.is_empty()) {
            for (first, block) in topic.blocks.iter().filter(|(_, block)| block.is_key_only()) {
                rebuilt.update_block(block.index, (topic.id, first), Some(&block));
            }
        }
        let entries: Vec<u64> = rebuilt.key_only.keys().copied().collect();
        entries.into_iter().for_each(|index| rebuilt.update_sparse(index, &self.entries));
        rebuilt
    }
}
