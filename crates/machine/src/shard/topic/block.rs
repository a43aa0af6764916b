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
    /// Byte position of the first fragment in the entry's payloads.
    pub(crate) fragment: u32,
    pub(crate) count: u32,
    pub(crate) bytes: u32,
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
    /// Creates a block in the current entry. `fragment` is the byte position of its first fragment.
    pub(crate) fn new(fragment: u32, count: u32, bytes: u32, ctx: &Context) -> Self {
        Self { index: ctx.id.index, fragment, count, bytes, timestamp: ctx.now, ..Self::default() }
    }

    /// Index of the block's first message, counted from the start of its first fragment.
    pub(crate) fn slot(&self) -> u32 {
        self.origin.as_ref().map_or(0, |origin| origin.slot)
    }

    /// The share of the block's bytes for the `count` messages that follow the first `skipped`. The shares of all parts
    /// add up to the block's size.
    pub(crate) fn byte_share(&self, skipped: u64, count: u64) -> u64 {
        let total = u64::from(self.count.max(1));
        let bytes_before = |messages: u64| u64::from(self.bytes) * messages.min(total) / total;

        bytes_before(skipped.saturating_add(count)) - bytes_before(skipped)
    }

    /// The average stored size of the messages, which estimates the size of a payload that was not measured.
    pub(crate) fn average_bytes(&self) -> u32 {
        self.bytes / self.count.max(1)
    }

    /// Whether the counts are possible. Only a forged row has others.
    pub(crate) fn is_plausible(&self) -> bool {
        self.count > 0 && self.newest_count <= self.count && self.unsettled <= COUNTER_MAX
    }

    /// Whether `next` directly follows this block in the same log entry and can be joined with it.
    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        let is_adjacent = match (&self.origin, &next.origin) {
            // Compare timestamps too: a copy keeps its original timestamp.
            (None, None) => {
                self.timestamp == next.timestamp
                    && self.fragment.checked_add(self.bytes) == Some(next.fragment)
            }
            _ => self.reference_is_continued_by(next),
        };

        is_adjacent
            && self.index == next.index
            && self.has_timed_messages == next.has_timed_messages
            && self.count.checked_add(next.count).is_some()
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

        let [history, slot, origin_offset, origin_age] =
            self.origin.as_ref().map_or([0; 4], |origin| origin.to_fields(self.timestamp, table));

        [
            0,
            count,
            self.bytes.into(),
            self.timestamp.get(),
            self.index,
            self.fragment.into(),
            self.bytes_before,
            // With one queue this is 0, whatever the count.
            self.unsettled.wrapping_sub(count),
            self.has_timed_messages.into(),
            self.newest_count.into(),
            history,
            slot,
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
            fragment,
            bytes_before,
            unsettled,
            is_timed,
            newest,
            origin @ ..,
        ] = *fields;
        let timestamp = Millis::new(timestamp);
        let origin = if origin[0] == 0 {
            None
        } else {
            Some(Box::new(Origin::from_fields(origin, timestamp, table)?))
        };

        let block = Self {
            index,
            fragment: fragment.try_into().ok()?,
            count: count.try_into().ok()?,
            bytes: bytes.try_into().ok()?,
            bytes_before,
            timestamp,
            unsettled: unsettled.wrapping_add(count),
            has_timed_messages: is_timed != 0,
            origin,
            newest_count: newest.try_into().ok()?,
        };
        block.is_plausible().then_some(block)
    }

    fn predict_next(fields: &mut Fields) {
        let [_, count, bytes, _, _, fragment, bytes_before, .., history, _, origin_offset, _] = fields;

        *fragment = fragment.wrapping_add(*bytes);
        *bytes_before = bytes_before.wrapping_add(*bytes);
        if *history != 0 {
            *origin_offset = origin_offset.wrapping_add(*count);
        }
    }
}
