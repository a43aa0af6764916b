//! A topic: consecutive offsets, and the blocks that record which log entry holds each message's payload.
//!
//! A block is retained while a queue has not settled one of its messages, while it has the newest
//! message of a key in a compacted topic, or while retention or a backfill needs it.
//!
//! The payloads are fragments of [entry blocks](crate::block). A [`Block`] refers to the fragments of one
//! topic, and is identified by its first offset, which is called `first` throughout.

mod append;
pub(super) mod backfill;
mod bindings;
mod block;
mod cancel;
mod check;
pub(super) mod compaction;
pub(super) mod copies;
mod deduplication;
mod delays;
mod footprint;
pub(super) mod names;
pub(super) mod origin;
mod routing;
pub(super) mod rows;
mod settings;
mod sizes;
mod stream;

mod timeline;
pub(super) mod unrouted;
pub(super) mod users;
mod view;

pub(crate) use append::StoredRoute;
pub(crate) use block::Block;

use super::message_ids::MessageIds;
use super::routing::binding_index::BindingIndex;
use super::routing::routing_key_index::Target;
use super::topic::compaction::key_index::KeyIndex;
use super::topic::compaction::superseded::SupersededBlocks;
use crate::context::Context;
use crate::names::RETAINED_TOPIC;
use crate::paged::{Keyed, PagedMap};
use crate::rows::RowKey;
use crate::vhost::UnroutedKey;
use crate::vhost::gate::Permit;
use backfill::Backfill;
use block::{BY_SETTLED, BYTES, MESSAGES, NEWEST_BYTES};
use quorate_topology::TopicConfig;
use std::borrow::Cow;

use quorate_types::{Millis, QueueId, Selector, TopicId, TopicName};

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The most blocks that one search for the newest messages visits, to bound its cost.
const BLOCKS_MAX: usize = 10_000;

/// Consecutive messages of a block.
pub(crate) struct BlockPart<'a> {
    /// The block's first offset.
    pub(crate) first: u64,
    pub(crate) block: Cow<'a, Block>,
    /// Number of the block's messages before the part.
    pub(crate) skipped: u64,
    /// At least 1.
    pub(crate) count: u64,
}

impl BlockPart<'_> {
    /// Offset of the part's first message.
    pub(crate) fn offset(&self) -> u64 {
        self.first + self.skipped
    }

    /// The stored size of the part's messages.
    pub(crate) fn bytes(&self) -> u64 {
        self.block.bytes_of(self.skipped, self.count)
    }
}

/// A binding from a topic to a queue, with one selector.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    /// Identifies the binding's row.
    pub(crate) number: u64,
    /// The binding selects messages from this offset on.
    pub(crate) from: u64,
}

/// A binding that was removed before the queue's backfill had passed its last message. It is kept until then, so
/// that a message reaches every queue that matched it when it was published.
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
    next_offset: u64,
    /// The offsets that each new timeline has left out, in order.
    skipped_offsets: Vec<Range<u64>>,
    /// Number of messages that matched no queue and were neither retained nor forwarded to another topic.
    unrouted: u64,
    /// Index of the filters in `bindings` and `topic_bindings`. Derived.
    index: BindingIndex,
    /// Bindings to each queue. Only the methods in `bindings.rs` may add or remove them.
    bindings: BTreeMap<QueueId, BTreeMap<Arc<Selector>, Binding>>,
    /// Selectors for each destination topic, with their row numbers. Only the methods in `bindings.rs` may
    /// change them.
    topic_bindings: BTreeMap<TopicId, BTreeMap<Arc<Selector>, u64>>,
    /// Queues that are being backfilled from this topic.
    backfills: BTreeMap<QueueId, Backfill>,
    /// The effective settings.
    config: TopicConfig,
    /// The topic was deleted. It has no bindings and the default settings, and cannot be found by its name. It remains
    /// until the queues have received and settled its messages.
    is_deleted: bool,
    /// The newest message of each key, in a compacted topic.
    key_index: KeyIndex,
    /// Blocks with superseded messages. Tombstones are retained until these blocks are removed.
    superseded: SupersededBlocks,
    /// Offsets of the scheduled messages that were cancelled. No backfill routes them. Each has a row of its own.
    cancelled: BTreeSet<u64>,
    /// Blocks by first offset. Removed blocks leave gaps.
    blocks: PagedMap<Block>,
    /// Total bytes ever appended.
    appended_bytes: u64,
    /// IDs of recently published messages, for deduplication.
    message_ids: MessageIds,
    /// Topics that have a binding to this one. Derived.
    sources: BTreeSet<TopicId>,
    /// The selectors of `bindings` and `topic_bindings`, by the target and number that name their rows. Derived.
    selectors_by_row: BTreeMap<(Target, u64), Arc<Selector>>,
    /// By queue and binding number.
    removed_bindings: BTreeMap<(QueueId, u64), RemovedBinding>,
    /// In a stream, the first offset within the retention. An older message is stored only until its consumer has settled it.
    retained_from: u64,
    id: TopicId,
    name: TopicName,
    /// The last routing keys of unrouted messages, newest first.
    unrouted_keys: Vec<UnroutedKey>,
}

impl Topic {
    pub(crate) fn new(id: TopicId, name: TopicName, config: TopicConfig) -> Self {
        Self {
            id,
            name,
            config,
            retained_from: 0,
            next_offset: 0,
            skipped_offsets: Vec::new(),
            appended_bytes: 0,
            unrouted: 0,
            unrouted_keys: Vec::new(),
            is_deleted: false,
            index: BindingIndex::default(),
            bindings: BTreeMap::new(),
            topic_bindings: BTreeMap::new(),
            backfills: BTreeMap::new(),
            message_ids: MessageIds::default(),
            sources: BTreeSet::new(),
            selectors_by_row: BTreeMap::new(),
            removed_bindings: BTreeMap::new(),
            blocks: PagedMap::new(id.get()),
            key_index: KeyIndex::default(),
            superseded: SupersededBlocks::default(),
            cancelled: BTreeSet::new(),
        }
    }

    pub(crate) fn id(&self) -> TopicId {
        self.id
    }

    pub(crate) fn name(&self) -> &TopicName {
        &self.name
    }

    /// The effective settings.
    pub(crate) fn config(&self) -> &TopicConfig {
        &self.config
    }

    /// The offset that the next message gets.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    /// The retained blocks, by first offset.
    pub(crate) fn blocks(&self) -> &PagedMap<Block> {
        &self.blocks
    }

    /// Whether clients can find the topic by its name.
    pub(crate) fn is_listed(&self) -> bool {
        !self.is_deleted && self.name.as_str() != RETAINED_TOPIC
    }

    pub(crate) fn has_retention(&self) -> bool {
        self.config.has_retention()
    }

    /// Whether the topic has a binding to a queue or to another topic.
    pub(crate) fn has_bindings(&self) -> bool {
        !self.bindings.is_empty() || !self.topic_bindings.is_empty()
    }

    /// Whether the topic was deleted, and none of its state is still needed.
    pub(crate) fn can_be_removed(&self) -> bool {
        self.is_deleted && self.blocks.is_empty() && self.message_ids.is_empty() && self.backfills.is_empty()
    }

    /// Whether the topic retains messages that all queues have settled.
    pub(crate) fn retains_settled(&self) -> bool {
        self.has_retention() || !self.backfills.is_empty() || self.is_compacted()
    }

    /// Whether the topic retains a block.
    pub(crate) fn holds_messages(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Number of messages in all retained blocks.
    pub(crate) fn messages(&self) -> u64 {
        self.blocks.total(MESSAGES)
    }

    /// Bytes in all retained blocks.
    pub(crate) fn bytes(&self) -> u64 {
        self.blocks.total(BYTES)
    }

    /// Approximate bytes of the newest messages of all keys.
    pub(crate) fn newest_bytes(&self) -> u64 {
        self.blocks.total(NEWEST_BYTES)
    }

    /// First offset of the oldest block that only retention or a backfill still needs: it has no unsettled message and no
    /// newest message of a key.
    pub(crate) fn oldest_settled_block(&self) -> Option<u64> {
        self.blocks.first_by(BY_SETTLED).map(|settled| settled.key)
    }

    /// Appends a block, or extends the newest block if the new one directly follows it in the same log entry.
    fn append(&mut self, first: u64, mut block: Block, ctx: &mut Context) {
        block.bytes_before = self.appended_bytes;
        self.appended_bytes += u64::from(block.bytes);

        let last = first.checked_sub(1).and_then(|last| self.block_at(last));
        let Some((start, _)) = last.filter(|(_, last)| last.is_continued_by(&block)) else {
            return self.insert_block(first, block, ctx);
        };

        ctx.count_blocks(block.index, 0, block.count.into());
        self.blocks.update(start, ctx, |last| last.extend(&block));
    }

    /// Stores a first block without routing its messages.
    #[cfg(test)]
    pub(crate) fn store_first_block(&mut self, block: Block, ctx: &mut Context) {
        self.append(0, block, ctx);
    }

    /// Adds a block, which must not overlap another one.
    fn insert_block(&mut self, first: u64, block: Block, ctx: &mut Context) {
        ctx.count_blocks(block.index, 1, block.count.into());
        self.blocks.insert(first, block, ctx);
    }

    /// The block that contains `offset`, with its first offset.
    pub(crate) fn block_at(&self, offset: u64) -> Option<Keyed<'_, Block>> {
        self.blocks.containing(offset)
    }

    /// First offset of the block that contains `offset`, or `offset` itself if no block contains it.
    pub(crate) fn block_start(&self, offset: u64) -> u64 {
        self.block_at(offset).map_or(offset, |(first, _)| first)
    }

    /// Records that one queue has settled `count` messages starting at `offset`.
    pub(super) fn release(&mut self, offset: u64, count: u64, permit: Permit, ctx: &mut Context) {
        let end = offset.saturating_add(count);
        let mut next = offset;

        while next < end {
            let Some(part) = self.split_by_block(next, end - next).next() else { break };
            next = part.offset() + part.count;

            let BlockPart { first, count: released, .. } = part;
            let Block { index, unsettled, newest_count, .. } = *part.block;
            let unsettled = unsettled.saturating_sub(released);

            if unsettled == 0 && newest_count == 0 && !self.retains_settled() {
                self.remove_messages(first, permit, ctx);
                // The end of the entry removes a deleted topic that has no block left.
                ctx.changed_topics.extend(self.is_deleted.then_some(self.id));
                continue;
            }

            self.blocks.update(first, ctx, |block| block.unsettled = unsettled);
            if unsettled == 0 && newest_count > 0 {
                ctx.compaction_updates.insert((self.id, first, index));
            } else if unsettled == 0 {
                ctx.changed_topics.insert(self.id);
            }
        }
    }

    /// How many of the `count` messages from `offset` on the entry can release. Spends a transition for each of their blocks.
    pub(crate) fn count_within_budget(&self, offset: u64, count: u64, ctx: &mut Context) -> u64 {
        let unaffordable =
            self.split_by_block(offset, count).find(|part| !ctx.spend() && part.offset() > offset);

        unaffordable.map_or(count, |part| part.offset() - offset)
    }

    /// Splits the retained messages among the `count` starting at `offset` by block.
    pub(crate) fn split_by_block(&self, offset: u64, count: u64) -> impl Iterator<Item = BlockPart<'_>> {
        let end = offset.saturating_add(count);
        let mut blocks = self.blocks.ending_after(offset);
        let mut next = offset;

        // Unlike `take_while`, this does not decode the block after the last part.
        std::iter::from_fn(move || {
            let (first, block) = (next < end).then(|| blocks.next())?.filter(|(first, _)| *first < end)?;
            let begin = offset.max(first);
            next = end.min(first + u64::from(block.count));

            Some(BlockPart { first, block, skipped: begin - first, count: next - begin })
        })
    }

    /// Records that `count` stored messages of a block were routed to a queue.
    pub(crate) fn add_unsettled(&mut self, first: u64, count: u64, ctx: &mut Context) {
        let keyed_entry = self.blocks.update(first, ctx, |block| {
            block.unsettled += count;
            (block.newest_count > 0).then_some(block.index)
        });

        if let Some(index) = keyed_entry.flatten() {
            ctx.compaction_updates.insert((self.id, first, index));
        }
    }

    /// Removes settled blocks that retention no longer covers, oldest first, within the entry's budget.
    pub(crate) fn prune(&mut self, ctx: &mut Context) {
        let backfill_from = self.lowest_backfill_cursor();
        while let Some((first, due)) = self.next_prunable(backfill_from)
            && due <= ctx.now
            && ctx.spend()
            && let Some(permit) = self.end_retention(first, &BTreeMap::new(), ctx)
        {
            self.remove_messages(first, permit, ctx);
        }
    }

    /// Removes a block that no other block replaces.
    fn remove_messages(&mut self, first: u64, permit: Permit, ctx: &mut Context) {
        self.remove(first, permit, ctx);
        self.forget_cancelled(first, ctx);
    }

    /// Whether a block is within the retention limits of `config` at `now`.
    pub(crate) fn retains(&self, config: &TopicConfig, first: u64, block: &Block, now: Millis) -> bool {
        self.retention_end(config, first, block).is_none_or(|end| end > now)
    }

    /// When retention stops keeping a block; 0 if it does not keep it. `None` if only further publishes end its retention.
    fn retention_end(&self, config: &TopicConfig, first: u64, block: &Block) -> Option<Millis> {
        // A block stays until the newer blocks alone reach the limit. Otherwise, a message would leave because of an older neighbour.
        let bytes_since =
            self.appended_bytes.saturating_sub(block.bytes_before).saturating_sub(block.bytes.into());

        let is_beyond_size = config.retention_bytes.is_some_and(|max| bytes_since >= max.max(1));

        // A higher limit does not bring back a block that a stream has passed.
        if is_beyond_size || first < self.retained_from || !config.has_retention() {
            return Some(Millis::new(0));
        }

        // As in RabbitMQ, a reader of an idle stream still finds its last message.
        let is_last = self.is_stream() && bytes_since == 0;
        config.retention_age.filter(|_| !is_last).map(|age| block.timestamp.after(age))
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
        let first = self.oldest_settled_block()?;
        let block = self.blocks.get(first)?;
        let due = self.retention_end(&self.config, first, &block)?;
        (!block.is_needed_by_backfill(first, backfill_from)).then_some((first, due))
    }

    /// Removes a block and updates the derived fields.
    pub(super) fn remove(&mut self, first: u64, _: Permit, ctx: &mut Context) {
        let Some(block) = self.blocks.remove(first, ctx) else { return };
        ctx.count_blocks(block.index, -1, -i64::from(block.count));

        if block.newest_count > 0 {
            ctx.compaction_updates.insert((self.id, first, block.index));
        }
        if self.superseded.remove(first).is_some() {
            ctx.touch(RowKey::Superseded(self.id, first));
            // Tombstones may have been waiting for this block to be removed.
            ctx.changed_topics.insert(self.id);
        }
    }

    /// Log time at which the message at `offset` was stored. `None` if it is not retained.
    pub(crate) fn stored_at(&self, offset: u64) -> Option<Millis> {
        self.block_at(offset).map(|(_, block)| block.timestamp)
    }

    /// The oldest retained offset, or `next_offset` if no message is retained.
    pub(crate) fn first_offset(&self) -> u64 {
        self.blocks.first_key().unwrap_or(self.next_offset).max(self.retained_from)
    }

    /// Offset of the oldest of the newest `count` retained messages. Searches at most [`BLOCKS_MAX`] blocks.
    pub(crate) fn offset_of_newest(&self, count: u64) -> u64 {
        let (mut begin, mut remaining) = (self.next_offset, count);
        for (first, block) in self.blocks.iter_backwards().take(BLOCKS_MAX) {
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
            match self.blocks.ending_after(middle).next() {
                Some((first, block)) if block.timestamp < time => low = first + u64::from(block.count),
                _ => high = middle,
            }
        }

        self.blocks.ending_after(low).next().map_or(self.next_offset, |(first, _)| first)
    }

    /// Like [`Self::offset_at`], but never a message that a stream has passed.
    pub(crate) fn retained_offset_at(&self, time: Millis) -> u64 {
        self.offset_at(time).max(self.retained_from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(blocks: &[(u64, u32, u64)]) -> Topic {
        let mut topic = Topic::new(TopicId::new(1), TopicName::parse("t").unwrap(), TopicConfig::default());
        for &(first, count, timestamp) in blocks {
            let timestamp = Millis::new(timestamp);
            let block = Block { index: first, count, timestamp, unsettled: 1, ..Block::default() };
            topic.append(first, block, &mut Context::default());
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
        let found =
            |from, to| topic.split_by_block(from, to - from).map(|part| part.first).collect::<Vec<_>>();
        assert_eq!(found(0, 100), [2, 9]);
        assert_eq!(found(4, 9), [2]);
        assert_eq!(found(5, 9), [] as [u64; 0]);
        assert_eq!(found(6, 10), [9]);
    }
}
