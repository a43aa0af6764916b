//! A topic's record of where consecutive messages are stored in the log.

use super::origin::Origin;
use crate::codec::COUNTER_MAX;
use crate::context::Context;
use crate::paged::{Fields, Ranks, Record, Table, Totals};
use crate::rows::RowKey;
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The order of the blocks that only retention or a backfill still needs, oldest first.
pub(super) const BY_SETTLED: usize = 0;

// The totals of a topic's blocks.
pub(super) const MESSAGES: usize = 0;
pub(super) const BYTES: usize = 1;
pub(super) const NEWEST_BYTES: usize = 2;

/// A *topic block*: consecutive messages of one topic whose payloads are adjacent in one
/// [entry block](crate::block).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    /// Index of the log entry.
    pub(crate) index: u64,
    /// Byte position of the first message in the entry's payloads.
    pub(crate) start: u32,
    pub(crate) count: u32,
    pub(crate) bytes: u32,
    /// The byte at which each message ends, counted from `start`. Empty if all messages have the same size.
    pub(crate) ends: Vec<u32>,
    /// Total bytes appended to the topic before this block.
    pub(crate) bytes_before: u64,
    pub(crate) timestamp: Millis,
    /// Number of unsettled messages, counted once for each queue. Includes a queue's dead letters.
    pub(crate) unsettled: u64,
    /// Some messages have their own delay or TTL, so a backfill has to read them before routing them.
    pub(crate) has_timed_messages: bool,
    /// Set if the messages were dead-lettered or forwarded from another topic.
    pub(crate) origin: Option<Box<Origin>>,
    /// Number of messages that are the newest of their key.
    pub(crate) newest_count: u32,
}

impl Block {
    /// Describes the fragment at the byte position `start` of the current entry's payloads.
    pub(crate) fn new(start: u32, count: u32, bytes: u32, ctx: &Context) -> Self {
        let mut block =
            Self { index: ctx.id.index, start, count, bytes, timestamp: ctx.now, ..Self::default() };
        block.read_sizes(&ctx.block);
        block
    }

    /// The place of the messages in the entry's payloads.
    pub(crate) fn byte_range(&self) -> Range<usize> {
        self.start as usize..self.start as usize + self.bytes as usize
    }

    /// The `count` messages that follow the first `skipped`, as a block that no queue and no key needs yet.
    pub(crate) fn part(&self, skipped: u32, count: u32) -> Self {
        let before = self.bytes_up_to(skipped.into());

        Self {
            start: self.start.saturating_add(before),
            count,
            bytes: self.bytes_up_to(u64::from(skipped) + u64::from(count)) - before,
            ends: self.ends_of_part(skipped, count),
            bytes_before: self.bytes_before.saturating_add(before.into()),
            origin: self.origin.as_ref().map(|origin| Box::new(origin.skip(skipped))),
            unsettled: 0,
            newest_count: 0,
            ..*self
        }
    }

    /// Whether the counts are possible. Only a forged row has others.
    pub(crate) fn is_plausible(&self) -> bool {
        self.count > 0
            && self.newest_count <= self.count
            && self.unsettled <= COUNTER_MAX
            && self.has_plausible_sizes()
    }

    /// Whether `next` directly follows this block in the same log entry and can be joined with it.
    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        let has_same_origin = match (&self.origin, &next.origin) {
            (Some(origin), Some(next_origin)) => origin.is_continued_by(next_origin, self.count),
            (origin, next_origin) => origin.is_none() && next_origin.is_none(),
        };

        // Compare timestamps too: a copy keeps its original timestamp.
        has_same_origin
            && self.index == next.index
            && self.byte_range().end == next.start as usize
            && self.timestamp == next.timestamp
            && self.has_timed_messages == next.has_timed_messages
            && self.has_room_for(next)
    }

    /// Whether the block has messages at or after `backfill_from`, which a backfill still has to route.
    pub(crate) fn is_needed_by_backfill(&self, first: u64, backfill_from: Option<u64>) -> bool {
        backfill_from.is_some_and(|from| first + u64::from(self.count) > from)
    }
}

impl Record for Block {
    fn row_key(topic: u64, bound: u64) -> RowKey {
        RowKey::BlockPage(TopicId::new(topic), bound)
    }

    fn extent(&self) -> u64 {
        self.count.into()
    }

    fn totals(&self) -> Totals {
        [self.count.into(), self.bytes.into(), self.newest_bytes()]
    }

    fn ranks(&self) -> Ranks {
        let is_settled = self.unsettled == 0 && self.newest_count == 0;

        [is_settled.then_some(0), None, None]
    }

    fn span(&self) -> Range<u64> {
        self.index..self.index.saturating_add(1)
    }

    fn to_fields(&self, table: &mut Table) -> Fields {
        let count = u64::from(self.count);

        let sizes = if self.ends.is_empty() { 0 } else { 1 + table.index_of(self.pack_sizes()) };
        let [history, origin_offset, origin_age] =
            self.origin.as_ref().map_or([0; 3], |origin| origin.to_fields(self.timestamp, table));

        [
            0,
            count,
            self.bytes.into(),
            self.timestamp.get(),
            self.index,
            self.start.into(),
            self.bytes_before,
            // With one queue this is 0, whatever the count.
            self.unsettled.wrapping_sub(count),
            self.has_timed_messages.into(),
            self.newest_count.into(),
            sizes,
            history,
            origin_offset,
            origin_age,
        ]
    }

    fn from_fields(fields: &Fields, table: &[&[u8]]) -> Option<Self> {
        let [
            _,
            count,
            bytes,
            timestamp,
            index,
            start,
            bytes_before,
            unsettled,
            is_timed,
            newest,
            sizes,
            origin @ ..,
        ] = *fields;
        let timestamp = Millis::new(timestamp);
        let origin = if origin[0] == 0 {
            None
        } else {
            Some(Box::new(Origin::from_fields(origin, timestamp, table)?))
        };

        let mut block = Self {
            index,
            start: start.try_into().ok()?,
            ends: Vec::new(),
            count: count.try_into().ok()?,
            bytes: bytes.try_into().ok()?,
            bytes_before,
            timestamp,
            unsettled: unsettled.wrapping_add(count),
            has_timed_messages: is_timed != 0,
            origin,
            newest_count: newest.try_into().ok()?,
        };
        if let Some(sizes) = sizes.checked_sub(1) {
            block.unpack_sizes(table.get(usize::try_from(sizes).ok()?)?);
        }

        block.is_plausible().then_some(block)
    }

    fn predict_next(fields: &mut Fields) {
        let [_, count, bytes, _, _, start, bytes_before, .., history, origin_offset, _] = fields;

        *start = start.wrapping_add(*bytes);
        *bytes_before = bytes_before.wrapping_add(*bytes);
        if *history != 0 {
            *origin_offset = origin_offset.wrapping_add(*count);
        }
    }
}
