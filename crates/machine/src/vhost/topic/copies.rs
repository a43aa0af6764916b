//! Remembers which messages the backfill of a queue must skip, because the queue receives them through another topic.
//! [Routing](crate::vhost::routing) decides which topic provides the copy.

use super::Topic;
use crate::context::Context;
use crate::rows::RowKey;
use quorate_types::{QueueId, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;

/// The copies in other topics of the messages that a backfill's cursor has not passed yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Copies {
    /// Ranges of offsets that the queue has received through another topic: the end of each, by its start.
    pub(crate) received: BTreeMap<u64, u64>,
    /// Messages that a backfill from another topic may route too, by their first offset here and that topic.
    pub(crate) shared: BTreeMap<(u64, TopicId), SharedCopy>,
}

/// Consecutive messages that are also stored in another topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharedCopy {
    pub(crate) count: u64,
    /// Offset of the first message in the other topic.
    pub(crate) other_offset: u64,
}

/// The first part of a range of offsets, which a backfill either routes or skips as a whole.
pub(super) struct LeadingPart {
    pub(super) count: u64,
    pub(super) is_received: bool,
}

impl Copies {
    /// Splits off the first part of a range that is not empty.
    pub(super) fn leading_part(&self, offsets: Range<u64>) -> LeadingPart {
        let previous_end = self.received.range(..=offsets.start).next_back().map_or(0, |(_, end)| *end);
        let is_received = previous_end > offsets.start;

        let end = if is_received {
            previous_end
        } else {
            let later = self.received.range(offsets.start + 1..).next();
            later.map_or(u64::MAX, |(start, _)| *start)
        };
        LeadingPart { count: end.min(offsets.end) - offsets.start, is_received }
    }

    /// Removes the records that end at or before `cursor`.
    pub(super) fn forget_before(&mut self, cursor: u64) {
        self.received.extract_if(..cursor, |_, end| *end <= cursor).for_each(drop);
        self.shared
            .extract_if(..(cursor, TopicId::new(0)), |(start, _), copy| {
                start.saturating_add(copy.count) <= cursor
            })
            .for_each(drop);
    }

    /// Records offsets that are not recorded yet. Extends the previous range if they continue it.
    fn add_received(&mut self, offsets: Range<u64>) {
        match self.received.range_mut(..offsets.start).next_back() {
            Some((_, end)) if *end == offsets.start => *end = offsets.end,
            _ => _ = self.received.insert(offsets.start, offsets.end),
        }
    }

    /// The offsets in other topics of the shared messages among `offsets`.
    fn offsets_elsewhere(&self, offsets: &Range<u64>) -> Vec<(TopicId, Range<u64>)> {
        let mut elsewhere = Vec::new();

        for (&(first, topic), copy) in self.shared.range(..(offsets.end, TopicId::new(0))) {
            let skipped = offsets.start.saturating_sub(first);
            let end = copy.count.min(offsets.end - first);
            if skipped < end {
                let range = copy.other_offset.saturating_add(skipped)..copy.other_offset.saturating_add(end);
                elsewhere.push((topic, range));
            }
        }
        elsewhere
    }
}

impl Topic {
    /// Tells the backfill of a queue, if there is one, that the queue receives these messages through another topic.
    pub(crate) fn record_received(&mut self, queue: QueueId, offsets: Range<u64>, ctx: &mut Context) {
        let Some(backfill) = self.backfills.get_mut(&queue) else { return };

        backfill.copies.add_received(offsets);
        ctx.touch(RowKey::Backfill(self.id, queue));
    }

    /// Tells the backfill of a queue, if there is one, that the backfill from the topic `other` may also route the messages
    /// from `offset` on.
    pub(crate) fn record_shared(
        &mut self,
        queue: QueueId,
        offset: u64,
        other: TopicId,
        copy: SharedCopy,
        ctx: &mut Context,
    ) {
        let Some(backfill) = self.backfills.get_mut(&queue) else { return };

        backfill.copies.shared.insert((offset, other), copy);
        ctx.touch(RowKey::Backfill(self.id, queue));
    }

    /// Forgets the copies before the messages that a backfill has just routed, and returns the offsets of these messages in
    /// other topics.
    pub(crate) fn pass_copies(&mut self, queue: QueueId, routed: &Range<u64>) -> Vec<(TopicId, Range<u64>)> {
        let Some(backfill) = self.backfills.get_mut(&queue) else { return Vec::new() };

        backfill.copies.forget_before(routed.start);
        backfill.copies.offsets_elsewhere(routed)
    }

    /// Makes the backfill of a queue skip messages that a backfill from another topic has routed, unless it has passed them.
    pub(crate) fn skip_copies(&mut self, queue: QueueId, offsets: Range<u64>, ctx: &mut Context) {
        if self.backfill(queue).is_some_and(|backfill| backfill.cursor < offsets.end) {
            self.record_received(queue, offsets, ctx);
            ctx.spend();
        }
    }
}
