//! Deduplication by message ID: a topic or queue remembers recently published IDs and detects duplicates from any publisher.
//!
//! IDs are numbered in the order in which they were stored, so their timestamps never decrease. An ID stops
//! matching as soon as it is older than the topic's deduplication *window*. A timer task removes it from
//! memory later. The IDs are stored in pages: rows of up to [`ids_per_page`] records.

use crate::context::Context;
use crate::message::options::KeyHash;
use crate::op::applied::Appended;
use crate::rows::RowKey;
use crate::rows::topic::{IdPage, ids_per_page};
use crate::vhost::{Target, VhostState, timers::TimerTask};
use quorate_types::{LogId, Millis, simulation};
use serde::{Deserialize, Serialize};
use serde::{Deserializer, Serializer};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A message ID and the result of the publish that first stored the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MessageIdRecord {
    pub(crate) id: KeyHash,
    pub(crate) stored_at: Millis,
    /// See [`crate::MessageOptions::id_ttl_ms`].
    pub(crate) ttl_ms: u32,
    pub(crate) offset: u64,
    /// The `routed` count in the reply to the original publish.
    pub(crate) routed: u32,
    pub(crate) log_id: LogId,
}

impl MessageIdRecord {
    /// The record of a message that the current entry stores at `offset`.
    pub(crate) fn new(id: KeyHash, offset: u64, ctx: &Context) -> Self {
        Self { id, stored_at: ctx.now, ttl_ms: 0, offset, routed: 0, log_id: ctx.id }
    }

    /// The reply to a later publish with the same ID.
    pub(crate) fn duplicate_reply(&self) -> Appended {
        simulation::reached("duplicate detected by message ID");
        let Self { offset: first_offset, routed, log_id, .. } = *self;
        Appended { first_offset, count: 1, routed, duplicate_of: Some(log_id), ..Appended::default() }
    }
}

/// The message IDs that one topic or queue remembers. Only their [numbers](Self::numbers) are serialized.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MessageIds {
    /// Oldest first, with consecutive numbers.
    records: VecDeque<MessageIdRecord>,
    /// Number of the oldest record, or `next_number` if there is no record.
    first_number: u64,
    /// Number of the next ID. While pages are being loaded, the records do not reach it yet.
    next_number: u64,
    /// IDs with lower numbers no longer match, regardless of the window.
    valid_from: u64,
    /// The highest number of each ID. Rebuilt on load.
    by_id: BTreeMap<KeyHash, u64>,
}

impl MessageIds {
    /// Creates an empty set with the counters that [`Self::numbers`] returned.
    pub(crate) fn with_numbers((next_number, valid_from): (u64, u64)) -> Self {
        Self { first_number: next_number, next_number, valid_from, ..Self::default() }
    }

    /// The number of the next ID, and the lowest number that is still valid.
    pub(crate) fn numbers(&self) -> (u64, u64) {
        (self.next_number, self.valid_from)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn count(&self) -> u64 {
        self.records.len() as u64
    }

    fn get(&self, number: u64) -> Option<&MessageIdRecord> {
        self.records.get(usize::try_from(number.checked_sub(self.first_number)?).ok()?)
    }

    /// Returns the record for this ID if the message was stored within the window.
    pub(crate) fn find(&self, id: KeyHash, window: Duration, now: Millis) -> Option<&MessageIdRecord> {
        let number = self.by_id.get(&id).filter(|number| **number >= self.valid_from)?;
        let record = self.get(*number)?;
        let window =
            if record.ttl_ms == 0 { window } else { window.min(Duration::from_millis(record.ttl_ms.into())) };

        (record.stored_at.after(window) > now).then_some(record)
    }

    /// Number of the oldest ID within the window.
    fn window_start(&self, window: Duration, now: Millis) -> u64 {
        let expired = self.records.partition_point(|record| record.stored_at.after(window) <= now);
        self.valid_from.max(self.first_number + expired as u64)
    }

    /// Counts the IDs within the window.
    pub(crate) fn count_within(&self, window: Duration, now: Millis) -> u64 {
        self.next_number - self.window_start(window, now)
    }

    /// Appends a record and returns its page number.
    pub(crate) fn push(&mut self, record: MessageIdRecord) -> u64 {
        self.by_id.insert(record.id, self.next_number);
        self.records.push_back(record);
        self.next_number += 1;
        (self.next_number - 1) / ids_per_page()
    }

    /// Removes the oldest record and returns its page number.
    fn pop(&mut self) -> Option<u64> {
        let number = self.first_number;
        let record = self.records.pop_front()?;
        self.first_number += 1;

        if self.by_id.get(&record.id) == Some(&number) {
            self.by_id.remove(&record.id);
        }
        Some(number / ids_per_page())
    }

    /// Makes all current IDs stop matching.
    fn invalidate_all(&mut self) {
        self.valid_from = self.next_number;
    }

    /// Applies a change of the window. IDs that have already expired do not match again under a longer window.
    pub(crate) fn reconfigure(
        &mut self,
        old_window: Option<Duration>,
        new_window: Option<Duration>,
        now: Millis,
    ) {
        match (old_window, new_window) {
            (Some(old_window), Some(_)) => self.valid_from = self.window_start(old_window, now),
            (Some(_), None) => self.invalidate_all(),
            (None, _) => {}
        }
    }

    /// When the oldest record can be removed; 0 means immediately.
    pub(crate) fn next_expiry(&self, window: Option<Duration>) -> Option<Millis> {
        let oldest = self.records.front()?;
        let is_valid = self.first_number >= self.valid_from;
        Some(window.filter(|_| is_valid).map_or(Millis::new(0), |window| oldest.stored_at.after(window)))
    }

    /// Numbers of the pages that contain records.
    pub(crate) fn pages(&self) -> impl Iterator<Item = u64> + use<> {
        let pages = self.first_number / ids_per_page()..self.next_number.div_ceil(ids_per_page());
        pages.take(if self.is_empty() { 0 } else { usize::MAX })
    }

    /// Returns the number of the first record in `begin..end`, and all records in that range.
    pub(crate) fn range(&self, begin: u64, end: u64) -> (u64, Vec<MessageIdRecord>) {
        let first = begin.max(self.first_number);
        (first, (first..end.min(self.next_number)).map_while(|number| self.get(number).copied()).collect())
    }

    /// Loads a page. Pages must be loaded in order. Returns `false` if the records do not belong to this page or do not
    /// continue the previous one.
    pub(crate) fn load(&mut self, page: u64, IdPage { first, ids }: IdPage) -> bool {
        let last = first.checked_add(ids.len() as u64).and_then(|end| end.checked_sub(1));
        let in_page = |number: u64| number / ids_per_page() == page;
        // This page must start where the loaded records end.
        let is_contiguous = self.is_empty() || self.end_number() == first;
        if ids.is_empty() || !in_page(first) || !last.is_some_and(in_page) || !is_contiguous {
            return false;
        }

        if self.is_empty() {
            self.first_number = first;
        }
        for (number, record) in (first..).zip(ids) {
            if self.records.back().is_some_and(|newest| newest.stored_at > record.stored_at) {
                return false;
            }
            self.by_id.insert(record.id, number);
            self.records.push_back(record);
        }
        true
    }

    /// Whether the loaded records reach up to the most recently assigned number.
    pub(crate) fn is_complete(&self) -> bool {
        self.valid_from <= self.next_number && self.end_number() == self.next_number
    }

    /// The number that follows the newest record.
    fn end_number(&self) -> u64 {
        self.first_number + self.count()
    }

    /// Whether the records are complete and ordered by time, and `by_id` matches them.
    pub(crate) fn is_consistent(&self) -> bool {
        let by_id: BTreeMap<KeyHash, u64> =
            self.records.iter().map(|k| k.id).zip(self.first_number..).collect();
        self.is_complete() && by_id == self.by_id && self.records.iter().map(|k| k.stored_at).is_sorted()
    }
}

impl Serialize for MessageIds {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.numbers().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MessageIds {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Deserialize::deserialize(deserializer).map(Self::with_numbers)
    }
}

/// For how long a topic or queue remembers message IDs, and how many.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    owner: Target,
    /// `None` if the owner has no window, or was deleted. All its IDs have then expired.
    duration: Option<Duration>,
    ids_max: Option<u32>,
}

impl Window {
    /// The window of a topic or queue with these settings.
    pub(crate) fn new(owner: Target, duration: Option<Duration>, ids_max: Option<u32>) -> Self {
        Self { owner, duration, ids_max }
    }

    /// When the oldest of the IDs can be removed; 0 means immediately.
    pub(crate) fn next_expiry(self, ids: &MessageIds) -> Option<Millis> {
        ids.next_expiry(self.duration)
    }

    /// Records the ID of a stored message.
    pub(crate) fn remember(self, ids: &mut MessageIds, record: MessageIdRecord, ctx: &mut Context) {
        let max = self.ids_max.unwrap_or(u32::MAX).min(ctx.limits.message_ids_max);

        let page = ids.push(record);
        ids.valid_from = ids.valid_from.max(ids.next_number.saturating_sub(max.into()));
        self.touch(page, ctx);

        // Remove up to two expired IDs for each new one, so that memory does not grow while ticks are late.
        for _ in 0..2 {
            if self.has_expired_id(ids, ctx.now) {
                self.forget_oldest(ids, ctx);
            }
        }
    }

    /// Removes expired IDs, within the entry's budget.
    pub(crate) fn expire(self, ids: &mut MessageIds, ctx: &mut Context) {
        while self.has_expired_id(ids, ctx.now) && ctx.spend() {
            self.forget_oldest(ids, ctx);
        }
    }

    fn has_expired_id(self, ids: &MessageIds, now: Millis) -> bool {
        self.next_expiry(ids).is_some_and(|at| at <= now)
    }

    fn forget_oldest(self, ids: &mut MessageIds, ctx: &mut Context) {
        if let Some(page) = ids.pop() {
            self.touch(page, ctx);
        }
    }

    fn touch(self, page: u64, ctx: &mut Context) {
        ctx.dirty.extend(match self.owner {
            Target::Topic(id) => [RowKey::Topic(id), RowKey::MessageIds(id, page)],
            Target::Queue(id) => [RowKey::Queue(id), RowKey::QueueMessageIds(id, page)],
        });
    }
}

impl VhostState {
    /// Records the ID of a stored message, and schedules its removal.
    pub(crate) fn remember_message_id(&mut self, owner: Target, record: MessageIdRecord, ctx: &mut Context) {
        match owner {
            Target::Topic(id) => {
                let Some(topic) = self.topics.get_mut(&id) else { return };
                topic.remember_message_id(record, ctx);
            }
            Target::Queue(id) => {
                let Some(queue) = self.queues.get_mut(&id) else { return };
                queue.remember_message_id(record, ctx);
            }
        }
        self.schedule(TimerTask::ExpireMessageIds(owner));
    }

    /// Removes expired message IDs, within the entry's budget.
    pub(crate) fn expire_message_ids(&mut self, owner: Target, ctx: &mut Context) {
        match owner {
            Target::Topic(id) => {
                let Some(topic) = self.topics.get_mut(&id) else { return };
                topic.expire_message_ids(ctx);
            }
            Target::Queue(id) => {
                let Some(queue) = self.queues.get_mut(&id) else { return };
                queue.expire_message_ids(ctx);
            }
        }
    }

    /// When the oldest message ID can be removed.
    pub(crate) fn next_message_id_expiry(&self, owner: Target) -> Option<Millis> {
        match owner {
            Target::Topic(id) => self.topics.get(&id)?.next_message_id_expiry(),
            Target::Queue(id) => self.queues.get(&id)?.next_message_id_expiry(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_millis(10);

    fn record(id: u64, stored: u64) -> MessageIdRecord {
        MessageIdRecord {
            ttl_ms: 0,
            id: KeyHash::of(&id.to_le_bytes()),
            stored_at: Millis::new(stored),
            offset: id,
            routed: 0,
            log_id: LogId::default(),
        }
    }

    fn ids(all: &[(u64, u64)]) -> MessageIds {
        let mut ids = MessageIds::default();
        for (id, stored) in all {
            ids.push(record(*id, *stored));
        }
        ids
    }

    #[test]
    fn id_matches_within_window_and_can_be_reused_after_it() {
        let mut ids = ids(&[(1, 0), (2, 5), (1, 12)]);
        let find = |ids: &MessageIds, id: u64, now| {
            ids.find(KeyHash::of(&id.to_le_bytes()), WINDOW, Millis::new(now)).map(|k| k.stored_at.get())
        };
        assert_eq!([find(&ids, 1, 12), find(&ids, 1, 21), find(&ids, 1, 22)], [Some(12), Some(12), None]);
        assert_eq!([find(&ids, 2, 14), find(&ids, 2, 15), find(&ids, 3, 0)], [Some(5), None, None]);
        assert_eq!([9, 14, 15, 22].map(|now| ids.count_within(WINDOW, Millis::new(now))), [3, 2, 1, 0]);
        // Removing the older record of ID 1 keeps the newer one.
        assert_eq!((ids.pop(), find(&ids, 1, 21), ids.is_consistent()), (Some(0), Some(12), true));
        assert_eq!(ids.next_expiry(Some(WINDOW)), Some(Millis::new(15)));
        assert_eq!(ids.next_expiry(None), Some(Millis::new(0)));
    }

    #[test]
    fn expired_ids_stay_expired_when_window_grows() {
        let mut ids = ids(&[(1, 0), (2, 5)]);
        ids.reconfigure(Some(WINDOW), Some(WINDOW * 10), Millis::new(11));
        assert_eq!(ids.count_within(WINDOW * 10, Millis::new(11)), 1);
        assert_eq!(ids.next_expiry(Some(WINDOW * 10)), Some(Millis::new(0)));
        ids.reconfigure(Some(WINDOW), None, Millis::new(12));
        ids.reconfigure(None, Some(WINDOW * 10), Millis::new(12));
        assert_eq!(ids.count_within(WINDOW * 10, Millis::new(12)), 0);
    }

    #[test]
    fn non_contiguous_pages_are_refused() {
        let page = |first, all: &[(u64, u64)]| IdPage {
            first,
            ids: all.iter().map(|(id, stored)| record(*id, *stored)).collect(),
        };
        let load = |parts: Vec<(u64, IdPage)>, next| {
            let mut ids = MessageIds::with_numbers((next, 0));
            parts.into_iter().all(|(number, page)| ids.load(number, page)) && ids.is_complete()
        };
        assert!(load(vec![(0, page(511, &[(1, 1)])), (1, page(512, &[(2, 1)]))], 513));
        assert!(!load(vec![(0, page(510, &[(1, 1)])), (1, page(512, &[(2, 1)]))], 513));
        assert!(!load(vec![(0, page(511, &[(1, 1), (2, 1)]))], 513));
        assert!(!load(vec![(0, page(0, &[(1, 2), (2, 1)]))], 2));
        assert!(!load(vec![(0, page(0, &[(1, 1)]))], 2));
        assert!(!load(vec![(0, page(0, &[]))], 0));
    }
}
