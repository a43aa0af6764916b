//! Describes one topic: its view, its statistics, and the places of its messages in the log.

use super::{BlockPart, Topic};
use crate::Death;
use crate::message::block_slice::BlockSlice;
use crate::vhost::{
    BackfillView, BindingView, Queue, Queues, TopicBindingView, TopicStats, TopicView, Topics,
};
use quorate_topology::QueueType;
use quorate_types::{Millis, Selector, TopicId};
use std::collections::BTreeMap;

impl Topic {
    /// `dead_letters` is [`TopicView::dead_letters`].
    pub(crate) fn view(&self, dead_letters: u64, topics: &Topics, queues: &Queues) -> TopicView {
        let bound = self.bindings.keys().filter_map(|id| queues.get(id));
        let readers = bound.clone().filter(|queue| queue.config().queue_type == QueueType::StreamReader);
        let selectors = self
            .topic_bindings
            .iter()
            .flat_map(|(id, all)| all.keys().map(move |selector| (id, selector.as_ref())));
        let topic_binding = |(id, selector): (&TopicId, &Selector)| {
            let to = topics.get(id)?.name.clone();
            Some(TopicBindingView { from: self.name.clone(), to, selector: selector.clone() })
        };

        TopicView {
            id: self.id,
            name: self.name.clone(),
            config: self.config.clone(),
            first_offset: self.first_offset(),
            next_offset: self.next_offset,
            published: self.published(),
            skipped_offsets: self.skipped_offsets.clone(),
            messages: self.messages(),
            unacked: readers.map(|reader| reader.counters().leased).sum(),
            bytes: self.bytes(),
            unrouted: self.unrouted,
            unrouted_keys: self.unrouted_keys.clone(),
            dead_letters,
            keys: self.key_index.count(),
            newest_bytes: self.newest_bytes(),
            message_ids: self.message_ids.count(),
            bindings: bound.flat_map(|queue| self.view_bindings(queue)).collect(),
            topic_bindings: selectors.filter_map(topic_binding).collect(),
        }
    }

    /// The number of keys, if the topic is compacted.
    pub(crate) fn key_count(&self) -> u64 {
        self.key_index.count()
    }

    /// The message IDs that count towards the fixed limit. A topic with a limit of its own forgets the oldest instead.
    pub(crate) fn limited_message_ids(&self, now: Millis) -> u64 {
        let window = self.config.message_id_window.filter(|_| self.config.message_ids_max.is_none());

        window.map_or(0, |window| self.message_ids.count_within(window, now))
    }

    pub(crate) fn stats(&self) -> TopicStats {
        TopicStats {
            name: self.name.clone(),
            published: self.published(),
            messages: self.messages(),
            bytes: self.bytes(),
            unrouted: self.unrouted,
            compacted: self.config.compacted.then(|| (self.key_index.count(), self.newest_bytes())),
            message_ids: self.message_ids.count(),
        }
    }

    /// The bindings to one queue, ordered by selector.
    pub(crate) fn view_bindings(&self, queue: &Queue) -> impl Iterator<Item = BindingView> {
        let selectors = self.bindings.get(&queue.id()).into_iter().flat_map(BTreeMap::keys);

        selectors.map(|selector| BindingView {
            topic: self.name.clone(),
            queue: queue.name().clone(),
            selector: Selector::clone(selector),
        })
    }

    /// `None` if the queue has no backfill from this topic.
    pub(crate) fn view_backfill(&self, queue: &Queue) -> Option<BackfillView> {
        // A backfill that selects by headers never ends, so report it only while it is behind.
        let backfill = self.backfills.get(&queue.id()).filter(|at| at.cursor < self.next_offset)?;

        Some(BackfillView {
            topic: self.name.clone(),
            offset: backfill.cursor,
            next_offset: self.next_offset,
            is_paused: backfill.is_paused(queue),
        })
    }

    /// Locations of the retained messages in `offset..offset + count`, in order of offset.
    pub(crate) fn locate(&self, offset: u64, count: u64) -> Vec<BlockSlice> {
        let slice = |part: BlockPart<'_>| {
            let block = &part.block;
            let skipped = u32::try_from(part.skipped).ok()?;
            let origin = block.origin.as_deref().map(|origin| origin.skip(skipped));
            Some(BlockSlice {
                index: block.index,
                start: block.start.saturating_add(block.bytes_up_to(part.skipped)),
                bytes: part.bytes().try_into().ok()?,
                offset: part.offset(),
                count: u32::try_from(part.count).ok()?,
                timestamp: block.timestamp,
                provenance: origin.map(|origin| Box::new(origin.provenance)),
            })
        };
        self.split_by_block(offset, count).filter_map(slice).collect()
    }

    /// The first offset from `from` on at which a message is stored.
    pub(crate) fn next_stored_offset(&self, from: u64) -> Option<u64> {
        self.blocks.ending_after(from).next().map(|(first, _)| first.max(from))
    }

    /// The offsets of the newest messages of all keys, in order.
    pub(crate) fn offsets_of_keys(&self) -> impl Iterator<Item = u64> {
        self.key_index.range(0, u64::MAX).map(|(offset, _)| offset)
    }

    /// Whether a queue may hold the message at this offset, or may still receive it.
    pub(crate) fn may_be_queued(&self, offset: u64) -> bool {
        self.block_at(offset).is_some_and(|(_, block)| block.unsettled > 0 || !self.backfills.is_empty())
    }

    /// Whether the oldest message is a dead letter whose death passes a test.
    pub(crate) fn starts_with_death(&self, test: impl Fn(&Death) -> bool) -> bool {
        self.blocks.iter().next().is_some_and(|(_, block)| block.death().is_some_and(test))
    }
}
