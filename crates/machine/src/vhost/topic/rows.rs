//! Converts a topic to rows and loads it from rows. The formats of its bindings and indexes are in [`crate::rows::topic`].

use super::backfill::Backfill;
use super::{Block, Topic};
use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::context::Context;
use crate::op_error::refuse_if;
use crate::paged::RowSource;
use crate::rows::topic::{IdPage, encode_id_page, encode_key_page};
use crate::rows::{LoadError, RowKey};
use crate::vhost::{MessageIds, Queues, UnroutedKey};
use bytes::Bytes;
use quorate_topology::TopicConfig;
use quorate_types::{QueueId, TopicId, TopicName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;

/// The fields of a [`Topic`] that its row stores. They are documented there.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TopicRow {
    name: TopicName,
    config: TopicConfig,
    next_offset: u64,
    skipped_offsets: Vec<Range<u64>>,
    appended_bytes: u64,
    unrouted: u64,
    unrouted_keys: Vec<UnroutedKey>,
    retained_from: u64,
    is_deleted: bool,
    /// The number of the next message id, and the lowest number whose id still detects duplicates.
    message_ids: (u64, u64),
}

impl Topic {
    /// Encodes a row of this topic that is not a packed page. `None` if it does not exist.
    pub(crate) fn row(&self, key: RowKey) -> Option<Vec<u8>> {
        match key {
            RowKey::Topic(_) => Some(self.encode()),
            RowKey::Binding(_, queue, number) => self.binding_row(queue, number).as_ref().map(encode_row),
            RowKey::TopicBinding(_, to, number) => self.topic_binding_row(to, number).map(encode_row),
            RowKey::Superseded(_, first) => self.superseded.since(first).as_ref().map(encode_row),
            RowKey::Cancelled(_, offset) => self.cancelled.contains(&offset).then(|| encode_row(&())),
            RowKey::Backfill(_, queue) => self.backfills.get(&queue).map(encode_row),
            RowKey::KeyIndex(_, page) => encode_key_page(&self.key_index, page),
            RowKey::MessageIds(_, page) => encode_id_page(&self.message_ids, page),
            _ => None,
        }
    }

    fn encode(&self) -> Vec<u8> {
        encode_row(&TopicRow {
            name: self.name.clone(),
            config: self.config.clone(),
            retained_from: self.retained_from,
            next_offset: self.next_offset,
            skipped_offsets: self.skipped_offsets.clone(),
            appended_bytes: self.appended_bytes,
            unrouted: self.unrouted,
            unrouted_keys: self.unrouted_keys.clone(),
            is_deleted: self.is_deleted,
            message_ids: self.message_ids.numbers(),
        })
    }

    /// Adds the keys of all rows of this topic, including its packed pages.
    pub(crate) fn add_row_keys(&self, keys: &mut BTreeSet<RowKey>) {
        let id = self.id;
        keys.insert(RowKey::Topic(id));

        for (queue, bindings) in &self.bindings {
            keys.extend(bindings.values().map(|binding| RowKey::Binding(id, *queue, binding.number)));
        }
        for (to, numbers) in &self.topic_bindings {
            keys.extend(numbers.values().map(|number| RowKey::TopicBinding(id, *to, *number)));
        }
        keys.extend(self.removed_bindings.keys().map(|(queue, number)| RowKey::Binding(id, *queue, *number)));
        keys.extend(self.backfills.keys().map(|queue| RowKey::Backfill(id, *queue)));

        keys.extend(self.blocks.row_keys());
        keys.extend(self.cancelled.iter().map(|offset| RowKey::Cancelled(id, *offset)));
        keys.extend(self.superseded.blocks().map(|first| RowKey::Superseded(id, first)));
        keys.extend(self.key_index.pages().into_iter().map(|page| RowKey::KeyIndex(id, page)));
        keys.extend(self.message_ids.pages().map(|page| RowKey::MessageIds(id, page)));
    }

    /// The row of the page of blocks whose lowest offset is `bound`. `None` if it does not exist.
    pub(crate) fn page(&self, bound: u64) -> Option<Bytes> {
        self.blocks.row(bound)
    }

    /// The rows of all pages of blocks, in key order.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        self.blocks.rows()
    }

    /// Packs the page of blocks whose lowest offset is `bound`.
    pub(crate) fn pack(&mut self, bound: u64) {
        self.blocks.pack(bound);
    }

    /// Decodes a topic without its bindings, blocks and indexes.
    pub(crate) fn decode(id: TopicId, bytes: &[u8]) -> Result<Self, DecodeError> {
        let row: TopicRow = decode_row(bytes)?;
        let (next_id, valid_from) = row.message_ids;
        check_counters(&[row.next_offset, row.appended_bytes, row.unrouted, next_id, valid_from])?;

        Ok(Self {
            next_offset: row.next_offset,
            skipped_offsets: row.skipped_offsets,
            appended_bytes: row.appended_bytes,
            unrouted: row.unrouted,
            unrouted_keys: row.unrouted_keys,
            retained_from: row.retained_from.min(row.next_offset),
            is_deleted: row.is_deleted,
            message_ids: MessageIds::with_numbers(row.message_ids),
            ..Self::new(id, row.name, row.config)
        })
    }

    /// Loads a page of blocks. The page shares the memory of `row`.
    pub(crate) fn load_page(&mut self, bound: u64, row: Bytes, source: RowSource) -> Result<(), LoadError> {
        self.blocks.load(bound, row, self.next_offset, source)
    }

    /// Adds a block of a backup. Returns `false` if it overlaps another block, or is beyond what the topic has appended.
    pub(crate) fn restore_block(&mut self, first: u64, block: Block, ctx: &mut Context) -> bool {
        let next_start = self.blocks.ending_after(first).next().map_or(self.next_offset, |(next, _)| next);
        let has_room = first.checked_add(block.count.into()).is_some_and(|end| end <= next_start);
        if !has_room || block.bytes_before > self.appended_bytes {
            return false;
        }

        self.insert_block(first, block, ctx);
        true
    }

    pub(crate) fn load_backfill(&mut self, queue: QueueId, backfill: Backfill) {
        self.backfills.insert(queue, backfill);
    }

    /// Loads the offset of a cancelled message, after the block that contains it.
    pub(crate) fn load_cancelled(&mut self, offset: u64) -> Result<(), LoadError> {
        let key = RowKey::Cancelled(self.id, offset);
        refuse_if!(self.block_at(offset).is_none(), LoadError::dangling(key));

        let is_new = self.cancelled.insert(offset);
        refuse_if!(!is_new, LoadError::contradiction(key));
        Ok(())
    }

    /// Loads the offset since which the block at `first` has superseded messages, after that block.
    pub(crate) fn load_superseded(&mut self, first: u64, since: u64) -> Result<(), LoadError> {
        let key = RowKey::Superseded(self.id, first);
        refuse_if!(self.blocks.get(first).is_none(), LoadError::dangling(key));

        let is_new = self.superseded.insert(first, since);
        refuse_if!(!is_new, LoadError::contradiction(key));
        Ok(())
    }

    /// Loads a page of message IDs. Returns `false` if it contradicts the topic.
    pub(crate) fn load_id_page(&mut self, page: u64, row: IdPage) -> bool {
        self.message_ids.load(page, row)
    }

    /// Records in each loaded queue whether this topic routes messages to it, and by how many bindings.
    pub(crate) fn link_loaded_queues(&self, queues: &mut Queues) -> Result<(), LoadError> {
        for (id, filters) in &self.bindings {
            let queue = queues.get_mut(id).ok_or_else(|| LoadError::dangling(RowKey::Topic(self.id)))?;
            queue.link_loaded_topic(self.id, u32::try_from(filters.len()).unwrap_or(u32::MAX));
        }

        for id in self.backfills.keys() {
            let dangling = || LoadError::dangling(RowKey::Backfill(self.id, *id));
            let queue = queues.get_mut(id).filter(|queue| !queue.is_deleting()).ok_or_else(dangling)?;
            queue.link_loaded_topic(self.id, 0);
        }

        for ((id, number), binding) in &self.removed_bindings {
            let is_needed = self.backfills.get(id).is_some_and(|b| b.cursor < binding.offsets.end);
            let dangling = || LoadError::dangling(RowKey::Binding(self.id, *id, *number));
            let queue = queues.get_mut(id).filter(|_| is_needed).ok_or_else(dangling)?;
            queue.link_loaded_topic(self.id, 1);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sample values for the golden encodings.
    impl Topic {
        pub(crate) fn with_sample_progress(self, is_deleted: bool) -> Self {
            Self {
                next_offset: 1 << 40,
                appended_bytes: 300,
                unrouted: 3,
                is_deleted,
                message_ids: MessageIds::with_numbers((1 << 41, 9)),
                ..self
            }
        }
    }

    #[test]
    fn topic_round_trip() {
        let config = TopicConfig {
            retention_bytes: Some(9),
            alternate_topic: TopicName::parse("rest").ok(),
            ..TopicConfig::default()
        };
        let mut topic = Topic::new(TopicId::new(4), TopicName::parse("orders").unwrap(), config);
        (topic.next_offset, topic.appended_bytes, topic.unrouted) = (1 << 40, 2, 3);
        topic.message_ids = MessageIds::with_numbers((1 << 41, 9));
        for is_deleted in [false, true] {
            topic.is_deleted = is_deleted;
            assert_eq!(Topic::decode(topic.id, &topic.encode()), Ok(topic.clone()));
        }
    }
}
