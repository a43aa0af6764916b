//! A topic: consecutive offsets, and the blocks that record which log entry holds each message's payload.
//!
//! A block is retained while a subscription has not settled one of its messages, while it has the newest message of a
//! key in a compacted topic, or while retention or a backfill needs it. A *backfill* routes older messages to a binding
//! that starts in the past.
//!
//! A log entry's payloads are a sequence of *fragments*, each the encoded messages of one publish. A [`Block`] refers
//! to the fragments of one topic, and is identified by its first offset, which is called `first` throughout.
//!
//! *Derived* fields are not stored in rows; they are rebuilt on load.

mod bindings;
pub(super) mod message_ids;
pub(super) mod names;
pub(super) mod origin;
pub(super) mod timestamps;
pub(super) mod users;

use super::compaction::key_index::KeyIndex;
use super::compaction::superseded::SupersededBlocks;
use super::context::Context;
use super::routing::backfill::Backfill;
use super::routing::subject_index::SubjectIndex;
use crate::config::TopicConfig;
use crate::rows::RowKey;
use crate::rows::dirty::DirtyRows;
use message_ids::MessageIds;
use origin::Origin;
use quorate_types::{Filter, Millis, Selector, SubscriptionId, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use timestamps::Timestamps;

/// The most blocks that one search for the newest messages visits, to bound its cost.
const BLOCKS_MAX: usize = 10_000;

/// Consecutive messages of one topic whose payloads are adjacent in one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    /// Index of the log entry.
    pub(crate) index: u64,
    /// Byte position of the first fragment in the entry's payloads.
    pub(crate) fragment: u32,
    pub(crate) count: u32,
    pub(crate) bytes: u32,
    /// Total bytes appended to the topic before this block.
    pub(crate) bytes_before: u64,
    pub(crate) timestamp: Millis,
    /// Number of unsettled messages, counted once for each subscription. Includes a subscription's dead letters.
    pub(crate) unsettled: u64,
    /// Some messages have their own delay or TTL, so a backfill has to read them before routing them.
    pub(crate) has_timed_messages: bool,
    /// A subscription has counted bytes of this block in its backlog. The block must not be extended or merged, because
    /// that would change each message's share of the bytes.
    pub(crate) byte_accounted: bool,
    /// Set if the messages were dead-lettered or forwarded from another topic.
    pub(crate) origin: Option<Box<Origin>>,
    /// Size of all payloads in the log entry. The block keeps all of them on disk.
    pub(crate) entry_bytes: u32,
    /// Number of messages that are the newest of their key. Derived.
    #[serde(skip)]
    pub(crate) newest_count: u32,
    /// Per-message timestamps of a merged block; `timestamp` is then that of the newest message. Stored in a separate
    /// row.
    #[serde(skip)]
    pub(crate) timestamps: Option<Box<Timestamps>>,
}

impl Block {
    /// Creates a block in the current entry. `fragment` is the byte position of its first fragment.
    pub(crate) fn new(fragment: u32, count: u32, bytes: u32, ctx: &Context) -> Self {
        let (index, timestamp, entry_bytes) = (ctx.id.index, ctx.now, ctx.block_bytes);
        Self { index, fragment, count, bytes, timestamp, entry_bytes, ..Self::default() }
    }

    /// Splits the block's messages in `begin..end` by timestamp. `first` is the block's first offset.
    fn pieces(&self, first: u64, (begin, end): (u64, u64)) -> impl Iterator<Item = Piece<'_>> {
        let whole_block = self.timestamps.is_none().then_some((self.count, self.timestamp));
        let timestamps = self.timestamps.iter().flat_map(|timestamps| timestamps.iter());
        let mut next_offset = first;
        whole_block.into_iter().chain(timestamps).filter_map(move |(count, timestamp)| {
            let begin = begin.max(next_offset);
            next_offset += u64::from(count);
            let end = end.min(next_offset);
            (begin < end).then(|| Piece { first, block: self, begin, count: end - begin, timestamp })
        })
    }

    /// Whether `next` directly follows this block in the same log entry and can be joined with it.
    fn is_continued_by(&self, next: &Self) -> bool {
        let is_adjacent = match (&self.origin, &next.origin) {
            // Compare timestamps too: a compacted copy keeps its original timestamp.
            (None, None) => {
                self.timestamp == next.timestamp
                    && self.fragment.checked_add(self.bytes) == Some(next.fragment)
            }
            _ => self.reference_is_continued_by(next),
        };
        let byte_accounted = self.byte_accounted || next.byte_accounted;
        let has_timestamps = self.timestamps.is_some() || next.timestamps.is_some();
        self.index == next.index
            && self.has_timed_messages == next.has_timed_messages
            && !byte_accounted
            && !has_timestamps
            && is_adjacent
    }

    /// Whether the block has messages at or after `backfill_from`, which a backfill still has to route.
    pub(super) fn is_needed_by_backfill(&self, first: u64, backfill_from: Option<u64>) -> bool {
        backfill_from.is_some_and(|from| first + u64::from(self.count) > from)
    }
}

/// Consecutive messages of a block that have the same timestamp.
pub(super) struct Piece<'a> {
    /// The block's first offset.
    pub(super) first: u64,
    pub(super) block: &'a Block,
    /// Offset of the piece's first message.
    pub(super) begin: u64,
    /// At least 1.
    pub(super) count: u64,
    pub(super) timestamp: Millis,
}

/// A binding from a topic to a subscription, with one selector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    /// Identifies the binding's row.
    pub(crate) number: u64,
    /// The binding selects messages from this offset on.
    pub(crate) from: u64,
}

/// A binding that was removed before the subscription's backfill had passed its last message. It is kept until then, so
/// that a message reaches every subscription that matched it when it was published.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemovedBinding {
    pub(crate) selector: Selector,
    /// The offsets that the binding selects.
    pub(crate) offsets: Range<u64>,
}

/// A topic: its settings, its bindings and its retained blocks.
///
/// The fields that every publish reads come first and are adjacent in memory. This reduces cache misses when a
/// publisher uses a different topic for each message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Topic {
    pub(crate) next_offset: u64,
    /// Number of messages that matched no subscription and were neither retained nor forwarded to another topic.
    pub(crate) unrouted: u64,
    /// Index of the filters in `bindings` and `topic_bindings`. Derived.
    pub(crate) index: SubjectIndex,
    /// Bindings to each subscription. Only the methods in `bindings.rs` may add or remove them.
    pub(crate) bindings: BTreeMap<SubscriptionId, BTreeMap<Selector, Binding>>,
    /// Forwarding filters for each destination topic, with their row numbers. Only the methods in `bindings.rs` may
    /// change them.
    pub(crate) topic_bindings: BTreeMap<TopicId, BTreeMap<Filter, u64>>,
    /// Subscriptions that are being backfilled from this topic.
    pub(crate) backfills: BTreeMap<SubscriptionId, Backfill>,
    pub(crate) config: TopicConfig,
    /// The topic was deleted. It has no bindings and the default settings, and cannot be found by its name. It remains
    /// until the subscriptions have received and settled its messages.
    pub(crate) is_deleted: bool,
    /// First offsets of blocks that only retention or a backfill still needs: they have no unsettled message and no
    /// newest message of a key. Derived.
    pub(crate) settled_blocks: BTreeSet<u64>,
    /// The newest message of each key, in a compacted topic.
    pub(crate) key_index: KeyIndex,
    /// Blocks with superseded messages. Tombstones are retained until these blocks are removed.
    pub(crate) superseded: SupersededBlocks,
    /// Offsets of the scheduled messages that were cancelled. No backfill routes them. Each has a row of its own.
    pub(crate) cancelled: BTreeSet<u64>,
    /// Blocks by first offset. Removed blocks leave gaps.
    pub(crate) blocks: BTreeMap<u64, Block>,
    /// Total bytes ever appended.
    pub(crate) appended_bytes: u64,
    /// Bytes in all retained blocks. Derived.
    pub(crate) bytes: u64,
    /// Messages in all retained blocks. Derived.
    pub(crate) messages: u64,
    /// Approximate bytes of the newest messages of all keys. Derived.
    pub(crate) newest_bytes: u64,
    /// IDs of recently published messages, for deduplication.
    pub(crate) message_ids: MessageIds,
    /// Topics that have a binding to this one. Derived.
    pub(crate) sources: BTreeSet<TopicId>,
    /// By subscription and binding number.
    pub(crate) removed_bindings: BTreeMap<(SubscriptionId, u64), RemovedBinding>,
    pub(crate) id: TopicId,
    pub(crate) name: TopicName,
}

impl Topic {
    pub(crate) fn new(id: TopicId, name: TopicName, config: TopicConfig) -> Self {
        Self {
            id,
            name,
            config,
            next_offset: 0,
            appended_bytes: 0,
            unrouted: 0,
            is_deleted: false,
            index: SubjectIndex::default(),
            bindings: BTreeMap::new(),
            topic_bindings: BTreeMap::new(),
            backfills: BTreeMap::new(),
            message_ids: MessageIds::default(),
            sources: BTreeSet::new(),
            removed_bindings: BTreeMap::new(),
            blocks: BTreeMap::new(),
            key_index: KeyIndex::default(),
            superseded: SupersededBlocks::default(),
            cancelled: BTreeSet::new(),
            newest_bytes: 0,
            settled_blocks: BTreeSet::new(),
            bytes: 0,
            messages: 0,
        }
    }

    pub(crate) fn has_retention(&self) -> bool {
        self.config.has_retention()
    }

    /// Whether the topic has a binding to a subscription or to another topic.
    pub(crate) fn has_bindings(&self) -> bool {
        !self.bindings.is_empty() || !self.topic_bindings.is_empty()
    }

    /// Whether the topic was deleted, and none of its state is still needed.
    pub(crate) fn can_be_removed(&self) -> bool {
        self.is_deleted && self.blocks.is_empty() && self.message_ids.is_empty() && self.backfills.is_empty()
    }

    /// Whether the topic retains messages that all subscriptions have settled.
    pub(crate) fn retains_settled(&self) -> bool {
        self.has_retention() || !self.backfills.is_empty() || self.is_compacted()
    }

    /// Appends a block, or extends the newest block if the new one directly follows it in the same log entry. Returns
    /// `true` if a block was added.
    pub(crate) fn append(&mut self, first: u64, mut block: Block, dirty: &mut DirtyRows) -> bool {
        block.bytes_before = self.appended_bytes;
        self.appended_bytes += u64::from(block.bytes);
        if let Some((&start, last)) = self.blocks.iter_mut().next_back()
            && last.is_continued_by(&block)
            && start + u64::from(last.count) == first
            && let Some(count) = last.count.checked_add(block.count)
        {
            self.bytes += u64::from(block.bytes);
            self.messages += u64::from(block.count);
            self.newest_bytes -= last.newest_bytes();
            (last.count, last.bytes) = (count, last.bytes.saturating_add(block.bytes));
            self.newest_bytes += last.newest_bytes();
            last.unsettled += block.unsettled;
            if last.unsettled > 0 {
                self.settled_blocks.remove(&start);
            }
            dirty.insert(RowKey::Block(self.id, start));
            return false;
        }
        self.insert_block(first, block);
        dirty.insert(RowKey::Block(self.id, first));
        true
    }

    /// Adds a block and updates the derived fields. Does not mark its row as changed.
    pub(super) fn insert_block(&mut self, first: u64, block: Block) {
        self.bytes += u64::from(block.bytes);
        self.messages += u64::from(block.count);
        if block.newest_count > 0 {
            self.newest_bytes += block.newest_bytes();
        } else if block.unsettled == 0 {
            self.settled_blocks.insert(first);
        }
        self.blocks.insert(first, block);
    }

    /// The block that contains `offset`, with its first offset.
    pub(crate) fn block_at(&self, offset: u64) -> Option<(u64, &Block)> {
        let (&first, block) = self.blocks.range(..=offset).next_back()?;
        (first + u64::from(block.count) > offset).then_some((first, block))
    }

    /// First offset of the block that contains `offset`, or `offset` itself if no block contains it.
    pub(crate) fn block_start(&self, offset: u64) -> u64 {
        self.block_at(offset).map_or(offset, |(first, _)| first)
    }

    /// Records that one subscription has settled `count` messages starting at `offset`. Stops after `blocks_max`
    /// blocks. Returns the number of messages released and of blocks visited.
    pub(crate) fn release(
        &mut self,
        offset: u64,
        count: u64,
        blocks_max: u32,
        ctx: &mut Context,
    ) -> (u64, u32) {
        let end = offset.saturating_add(count);
        let (mut released, mut visited) = (count, 0);
        let mut emptied = Vec::new();
        for (&first, block) in self.blocks.range_mut(self.block_start(offset)..end) {
            let begin = offset.max(first);
            if visited == blocks_max {
                released = begin - offset;
                break;
            }
            visited += 1;
            let overlap = end.min(first + u64::from(block.count)) - begin;
            block.unsettled = block.unsettled.saturating_sub(overlap);
            ctx.touch(RowKey::Block(self.id, first));
            if block.is_key_only() {
                ctx.compaction_updates.insert((self.id, first, block.index));
            } else if block.unsettled == 0 {
                emptied.push(first);
            }
        }
        for first in emptied {
            // A deleted topic is pruned at the end of the entry, which also removes it after its last block.
            if self.retains_settled() || self.is_deleted {
                self.settled_blocks.insert(first);
                ctx.changed_topics.insert(self.id);
            } else {
                self.remove_messages(first, ctx);
            }
        }
        (released, visited)
    }

    /// Bytes of the `count` messages starting at `offset`, counting at most `blocks_max` blocks.
    pub(crate) fn bytes_in_range(&self, offset: u64, count: u64, blocks_max: u32) -> u64 {
        let parts = self.split_by_block(offset, count).take(blocks_max as usize);
        parts.map(|(block, skipped, count)| block.byte_share(skipped, count)).sum()
    }

    /// Splits the retained messages among the `count` starting at `offset` by block. Each item is a block, the number
    /// of its messages before the range, and the number of its messages in the range.
    pub(crate) fn split_by_block(&self, offset: u64, count: u64) -> impl Iterator<Item = (&Block, u64, u64)> {
        let end = offset.saturating_add(count);
        self.blocks_in(offset, end).map(move |(first, block)| {
            let begin = offset.max(first);
            (block, begin - first, end.min(first + u64::from(block.count)) - begin)
        })
    }

    /// Records that `count` stored messages of a block were routed to a subscription. `byte_accounted` is set if that
    /// subscription counts backlog bytes.
    pub(crate) fn add_unsettled(&mut self, first: u64, count: u64, byte_accounted: bool, ctx: &mut Context) {
        let Some(block) = self.blocks.get_mut(&first) else { return };
        block.unsettled += count;
        block.byte_accounted |= byte_accounted;
        self.settled_blocks.remove(&first);
        if block.newest_count > 0 {
            ctx.compaction_updates.insert((self.id, first, block.index));
        }
        ctx.touch(RowKey::Block(self.id, first));
    }

    /// Records that a subscription counts the bytes of these messages, so that their blocks are no longer extended or
    /// merged.
    pub(crate) fn mark_byte_accounted(&mut self, (offset, count): (u64, u64), ctx: &mut Context) {
        let end = offset.saturating_add(count);
        for (first, block) in self.blocks.range_mut(self.block_start(offset)..end) {
            if !block.byte_accounted {
                block.byte_accounted = true;
                ctx.touch(RowKey::Block(self.id, *first));
            }
        }
    }

    /// Removes settled blocks that retention no longer covers, oldest first, within the entry's budget.
    pub(crate) fn prune(&mut self, ctx: &mut Context) {
        let backfill_from = self.lowest_backfill_cursor();
        while let Some((first, due)) = self.next_prunable(backfill_from)
            && due <= ctx.now
            && ctx.spend()
        {
            self.remove_messages(first, ctx);
        }
    }

    /// Removes a block that no other block replaces.
    fn remove_messages(&mut self, first: u64, ctx: &mut Context) {
        self.remove(first, ctx);
        self.forget_cancelled(first, ctx);
    }

    /// Forgets the cancelled messages that were removed with the block at `first`, or with a part of it.
    pub(super) fn forget_cancelled(&mut self, first: u64, ctx: &mut Context) {
        while let Some(offset) = self.cancelled.range(first..).next().copied()
            && self.block_at(offset).is_none()
        {
            self.cancelled.remove(&offset);
            ctx.touch(RowKey::Cancelled(self.id, offset));
        }
    }

    /// Whether a block is within the retention limits of `config` at `now`.
    pub(crate) fn retains(&self, config: &TopicConfig, block: &Block, now: Millis) -> bool {
        self.retention_end(config, block).is_none_or(|end| end > now)
    }

    /// When retention stops keeping a block; 0 if it does not keep it. `None` if only further publishes end its retention.
    fn retention_end(&self, config: &TopicConfig, block: &Block) -> Option<Millis> {
        let bytes_since = self.appended_bytes.saturating_sub(block.bytes_before);
        if config.retention_bytes.is_some_and(|max| bytes_since > max) || !config.has_retention() {
            return Some(Millis::new(0));
        }
        config.retention_age.map(|age| block.timestamp.after(age))
    }

    /// The oldest settled block, and when it can be removed; 0 means immediately. `None` if there is none, or if it
    /// waits for further publishes (retention by size) or for a backfill. `backfill_from` is
    /// [`Self::lowest_backfill_cursor`].
    ///
    /// No newer block can be removed earlier: it is younger, fewer bytes follow it, and a backfill that needs the
    /// oldest block needs it too.
    ///
    /// The result depends on the state only, never on the current time. Timer tasks run in the order of these times,
    /// which must be the same on a replica that loaded a snapshot.
    pub(crate) fn next_prunable(&self, backfill_from: Option<u64>) -> Option<(u64, Millis)> {
        let first = *self.settled_blocks.first()?;
        let block = self.blocks.get(&first)?;
        let due = self.retention_end(&self.config, block)?;
        (!block.is_needed_by_backfill(first, backfill_from)).then_some((first, due))
    }

    /// Removes a block and updates the derived fields.
    pub(super) fn remove(&mut self, first: u64, ctx: &mut Context) {
        let Some(block) = self.blocks.remove(&first) else { return };
        self.settled_blocks.remove(&first);
        if block.newest_count > 0 {
            self.newest_bytes -= block.newest_bytes();
            ctx.compaction_updates.insert((self.id, first, block.index));
        }
        self.bytes -= u64::from(block.bytes);
        self.messages -= u64::from(block.count);
        ctx.touch(RowKey::Block(self.id, first));
        if block.timestamps.is_some() {
            ctx.touch(RowKey::Timestamps(self.id, first));
        }
        if self.superseded.remove(first).is_some() {
            ctx.touch(RowKey::Superseded(self.id, first));
            // Tombstones may have been waiting for this block to be removed.
            ctx.changed_topics.insert(self.id);
        }
        ctx.entries_with_removed_blocks.push(block.index);
    }

    /// The retained blocks that overlap `offset..end`.
    pub(crate) fn blocks_in(&self, offset: u64, end: u64) -> impl Iterator<Item = (u64, &Block)> {
        let from = self.block_start(offset);
        self.blocks.range(from..end.max(from)).map(|(first, block)| (*first, block))
    }

    /// The retained messages in `offset..end`, split by block and timestamp.
    pub(super) fn pieces(&self, offset: u64, end: u64) -> impl Iterator<Item = Piece<'_>> {
        self.blocks_in(offset, end).flat_map(move |(first, block)| block.pieces(first, (offset, end)))
    }

    /// Log time at which the message at `offset` was stored. `None` if it is not retained.
    pub(crate) fn stored_at(&self, offset: u64) -> Option<Millis> {
        let (first, block) = self.block_at(offset)?;
        block.pieces(first, (offset, offset + 1)).next().map(|piece| piece.timestamp)
    }

    /// The oldest retained offset, or `next_offset` if no message is retained.
    pub(crate) fn first_offset(&self) -> u64 {
        self.blocks.first_key_value().map_or(self.next_offset, |(first, _)| *first)
    }

    /// Offset of the oldest of the newest `count` retained messages. Searches at most [`BLOCKS_MAX`] blocks.
    pub(crate) fn offset_of_newest(&self, count: u64) -> u64 {
        let (mut begin, mut remaining) = (self.next_offset, count);
        for (first, block) in self.blocks.iter().rev().take(BLOCKS_MAX) {
            let (retained, end) = (u64::from(block.count), first + u64::from(block.count));
            if remaining == 0 {
                break;
            }
            begin = end - retained.min(remaining);
            remaining = remaining.saturating_sub(retained);
        }
        begin
    }

    /// The first retained offset with a timestamp at or after `time`, or `next_offset` if there is none. Timestamps
    /// never decrease, so this is a binary search.
    pub(crate) fn offset_at(&self, time: Millis) -> u64 {
        let (mut low, mut high) = (self.first_offset(), self.next_offset);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.blocks.range(self.block_start(middle)..).next() {
                Some((first, block)) if block.timestamp < time => low = first + u64::from(block.count),
                _ => high = middle,
            }
        }
        let first_block = self.blocks.range(self.block_start(low)..).next();
        let count_older =
            |block: &Block| block.timestamps.as_ref().map_or(0, |timestamps| timestamps.count_before(time));
        first_block.map_or(self.next_offset, |(first, block)| first + count_older(block))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(blocks: &[(u64, u32, u64)]) -> Topic {
        let mut topic = Topic::new(TopicId::new(1), TopicName::parse("t").unwrap(), TopicConfig::default());
        for &(first, count, timestamp) in blocks {
            let timestamp = Millis::new(timestamp);
            let block = Block {
                index: first,
                fragment: 0,
                count,
                bytes: 1,
                bytes_before: 0,
                timestamp,
                unsettled: 1,
                has_timed_messages: false,
                byte_accounted: false,
                origin: None,
                entry_bytes: 1,
                newest_count: 0,
                timestamps: None,
            };
            topic.append(first, block, &mut DirtyRows::default());
            topic.next_offset = first + u64::from(count);
        }
        topic
    }

    #[test]
    fn offset_at_skips_gaps() {
        let topic = topic(&[(2, 3, 10), (5, 1, 20), (9, 4, 20), (20, 1, 30)]);
        let at = |time| topic.offset_at(Millis::new(time));
        assert_eq!([at(0), at(10), at(11), at(20), at(21), at(30), at(31)], [2, 2, 5, 5, 20, 20, 21]);
        assert_eq!(self::topic(&[]).offset_at(Millis::new(5)), 0);
    }

    #[test]
    fn offset_of_newest_counts_only_retained_messages() {
        let topic = topic(&[(2, 3, 10), (5, 1, 20), (9, 4, 20), (20, 1, 30)]);
        let newest = |count| topic.offset_of_newest(count);
        assert_eq!([0, 1, 2, 5, 6, 7, 9, 100].map(newest), [21, 20, 12, 9, 5, 4, 2, 2]);
        assert_eq!(self::topic(&[]).offset_of_newest(5), 0);
    }

    #[test]
    fn offset_in_a_gap_finds_the_next_block() {
        let topic = topic(&[(2, 3, 10), (9, 4, 20)]);
        let found = |from, to| topic.blocks_in(from, to).map(|(first, _)| first).collect::<Vec<_>>();
        assert_eq!(found(0, 100), [2, 9]);
        assert_eq!(found(4, 9), [2]);
        assert_eq!(found(5, 9), [] as [u64; 0]);
        assert_eq!(found(6, 10), [9]);
    }
}
