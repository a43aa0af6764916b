//! Merging small blocks. A [`Block`] describes consecutive messages of a topic in one log entry. It takes the same
//! amount of memory whether it has one message or thousands.
//!
//! The state machine never reads payloads. The leader reads adjacent small blocks and proposes their contents as one
//! block, which replaces them on every replica. The replaced blocks are its *parts*. Offsets, timestamps and delivery
//! state do not change.

use crate::op::{MergeSource, MergedBlock};
use crate::rows::RowKey;
use crate::shard::query::view::BlockSlice;
use crate::shard::topic::timestamps::Timestamps;
use crate::shard::topic::{Block, Topic};
use crate::shard::{Context, Shard};
use quorate_types::TopicId;

/// Only blocks up to this size are merged. The metadata of a larger block is small compared with its payloads, so
/// rewriting it does not pay off.
const PART_MESSAGES_MAX: u32 = 64;
const PART_BYTES_MAX: u32 = 4 << 10;
/// Size limits of a merged block. Finding one message decodes all earlier timestamps, and one unsettled message retains
/// the whole block.
const MESSAGES_MAX: u64 = 512;
const BYTES_MAX: u64 = 256 << 10;
/// A group that reaches half of a size limit is merged if it has this many blocks, even if the caller asks for more.
/// Equals `MESSAGES_MAX / PART_MESSAGES_MAX`.
const FULL_PARTS_MIN: usize = 8;

/// Adjacent small blocks of a topic that are worth merging.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SmallBlocks {
    /// The blocks' topic.
    pub topic: TopicId,
    /// First offset of the first block.
    pub first: u64,
    /// Number of messages in all blocks.
    pub count: u64,
    /// The blocks, in order.
    pub parts: Vec<MergeSource>,
    /// Locations of the messages, in order.
    pub slices: Vec<BlockSlice>,
    /// Approximate bytes of the messages.
    pub bytes: u64,
}

impl Block {
    /// Whether the block is small and has no metadata that merging would lose.
    fn is_mergeable(&self) -> bool {
        let is_small = self.count <= PART_MESSAGES_MAX && self.bytes <= PART_BYTES_MAX;
        // Merging would change the byte shares, and would apply `has_timed_messages` to other messages.
        let is_plain = !self.byte_accounted && !self.has_timed_messages && self.origin.is_none();
        is_small && is_plain && self.newest_count == 0 && self.timestamps.is_none()
    }

    /// Sets the per-message timestamps. Returns `false` if they do not match the block, or if it already had some.
    pub(crate) fn set_timestamps(&mut self, timestamps: Timestamps) -> bool {
        let is_valid = timestamps.matches_block(self.count, self.timestamp) && self.timestamps.is_none();
        self.timestamps = Some(Box::new(timestamps));
        is_valid
    }
}

impl Topic {
    /// Replaces the parts of `merge` by one block, whose encoded messages start at byte `fragment` of this entry's
    /// payloads. Returns `false` and changes nothing if the parts have changed since the leader read them.
    pub(crate) fn merge_blocks(&mut self, merge: &MergedBlock, fragment: u32, ctx: &mut Context) -> bool {
        let &MergedBlock { first, ref parts, fragment_bytes: bytes, .. } = merge;
        let Some(mut merged) = self.merged_block(first, parts) else { return false };
        let has_room = crate::block::fragment_bytes(merged.count as usize, 0) <= bytes as usize;
        if !has_room {
            return false;
        }
        let (mut offset, mut superseded_since) = (first, None);
        for part in parts {
            superseded_since = self.superseded.since(offset).into_iter().chain(superseded_since).min();
            self.remove(offset, ctx);
            offset += u64::from(part.count);
        }
        (merged.index, merged.entry_bytes) = (ctx.id.index, ctx.block_bytes);
        (merged.fragment, merged.bytes) = (fragment, bytes);
        ctx.touch(RowKey::Block(self.id, first));
        ctx.touch(RowKey::Timestamps(self.id, first));
        // The time at which retention removes the oldest settled block may have changed.
        ctx.changed_topics.insert(self.id);
        self.insert_block(first, merged);
        self.mark_block_superseded(first, superseded_since, ctx);
        true
    }

    /// Combines the metadata of the parts. Retention treats the result like the last part. `None` if the parts have
    /// changed, or if there are fewer than two.
    fn merged_block(&self, first: u64, parts: &[MergeSource]) -> Option<Block> {
        let (mut count, mut unsettled, mut last) = (0u32, 0, None);
        let mut timestamps = Vec::with_capacity(parts.len());
        for part in parts {
            let block = self.blocks.get(&(first + u64::from(count))).filter(|block| block.is_mergeable())?;
            if (block.index, block.count) != (part.index, part.count) {
                return None;
            }
            count = count.checked_add(block.count)?;
            unsettled += block.unsettled;
            timestamps.push((block.count, block.timestamp));
            last = Some(block);
        }
        let timestamps = Timestamps::from_parts(timestamps).map(Box::new);
        let last = last.filter(|_| parts.len() > 1)?;
        Some(Block { count, unsettled, timestamps, ..last.clone() })
    }
}

impl SmallBlocks {
    fn has_room_for(&self, first: u64, block: &Block) -> bool {
        first == self.first + self.count
            && self.count + u64::from(block.count) <= MESSAGES_MAX
            && self.bytes + u64::from(block.bytes) <= BYTES_MAX
    }

    fn add(&mut self, topic: TopicId, first: u64, block: &Block) {
        if self.parts.is_empty() {
            (self.topic, self.first) = (topic, first);
        }
        self.count += u64::from(block.count);
        self.bytes += u64::from(block.bytes);
        self.parts.push(MergeSource { index: block.index, count: block.count });
    }
}

impl Shard {
    /// Number of log entries that have retained blocks.
    pub fn retained_entries(&self) -> u64 {
        self.blocks_per_entry.len() as u64
    }

    /// Finds groups of blocks to merge. A group has at least `parts_min` blocks; eight are enough if they fill half of
    /// a merged block.
    ///
    /// Visits at most `visits_max` blocks starting at `from`. Also returns where to continue, or `None` if the search
    /// reached the end.
    pub fn find_small_blocks(
        &self,
        from: Option<(TopicId, u64)>,
        parts_min: usize,
        visits_max: usize,
    ) -> (Vec<SmallBlocks>, Option<(TopicId, u64)>) {
        let mut visits_left = visits_max;
        let mut groups = Vec::new();
        for (id, topic) in self.topics.range(from.map_or(TopicId::new(0), |(topic, _)| topic)..) {
            let from = from.filter(|(topic, _)| topic == id).map_or(0, |(_, first)| first);
            let mut group = SmallBlocks::default();
            for (first, block) in topic.blocks.range(from..) {
                if visits_left == 0 {
                    // The next search revisits an unfinished group from its start.
                    let next = if group.parts.is_empty() { *first } else { group.first };
                    return (groups, Some((*id, next)));
                }
                visits_left -= 1;
                let is_mergeable = block.is_mergeable();
                if !is_mergeable || !group.has_room_for(*first, block) {
                    groups.extend(self.finish_merge_group(std::mem::take(&mut group), parts_min));
                }
                if is_mergeable {
                    group.add(*id, *first, block);
                }
            }
            groups.extend(self.finish_merge_group(group, parts_min));
        }
        (groups, None)
    }

    /// Adds the locations of its messages to a group. Returns `None` if the group is too small to be worth merging.
    fn finish_merge_group(&self, group: SmallBlocks, parts_min: usize) -> Option<SmallBlocks> {
        let is_full = group.count >= MESSAGES_MAX / 2 || group.bytes >= BYTES_MAX / 2;
        let parts_min = if is_full { parts_min.min(FULL_PARTS_MIN) } else { parts_min };
        let has_enough = group.parts.len() >= parts_min.max(2);
        has_enough
            .then(|| SmallBlocks { slices: self.locate(group.topic, group.first, group.count), ..group })
    }
}
