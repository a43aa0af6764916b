//! The key index of a compacted topic. The newest message of each key is retained, settled or not, until a newer one
//! supersedes it. A *tombstone* is a message that deletes its key; it is removed after a retention period.
//!
//! Superseded messages leave the index immediately, so its size depends only on the number of keys: about 100
//! bytes each. The index is stored in pages: rows that each cover [`offsets_per_page`] offsets. A [`Block`]
//! is a range of the topic's messages in one log entry, and is identified by its first offset.

use crate::context::Context;
use crate::message::options::{KeyHash, MessageOptions};
use crate::op::publishes::Runs;
use crate::op_error::Limit;
use crate::paged::Keyed;
use crate::rows::RowKey;
use crate::rows::topic::offsets_per_page;
use crate::vhost::topic::{Block, Topic};
use quorate_types::{Limits, Millis, TopicId, simulation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a tombstone is retained if the topic has no retention age: one day, like Kafka's `delete.retention.ms`.
const TOMBSTONE_RETENTION_DEFAULT: Duration = Duration::from_secs(24 * 60 * 60);
/// The most superseded blocks (blocks with a superseded message) that one search visits. Later searches find the others
/// once these are compacted.
const SUPERSEDED_VISITS_MAX: usize = 10_000;
/// While a topic has more tombstones than this, the oldest is removed by age alone, even if the value that it deletes
/// is still retained. Otherwise one long-lived block could fill the key limit with tombstones.
const TOMBSTONES_WAITING_MAX: usize = 100_000;

/// The newest message of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LatestEntry {
    pub(crate) key: KeyHash,
    /// The message deletes its key.
    pub(crate) tombstone: bool,
}

/// The newest message of each key in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyIndex {
    by_offset: BTreeMap<u64, LatestEntry>,
    /// Offset of each key's newest message. Rebuilt on load.
    by_key: BTreeMap<KeyHash, u64>,
    /// Offsets of the tombstones, oldest first. Rebuilt on load.
    tombstones: BTreeSet<u64>,
}

/// The new keys that an operation will add to each topic, collected before any message is stored.
pub(crate) type ClaimedKeys = BTreeMap<TopicId, BTreeSet<KeyHash>>;

impl KeyIndex {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_offset.is_empty()
    }

    /// Number of keys, including those whose newest message is a tombstone.
    pub(crate) fn count(&self) -> u64 {
        self.by_offset.len() as u64
    }

    /// The entries with offsets in `begin..end`.
    pub(crate) fn range(&self, begin: u64, end: u64) -> impl Iterator<Item = (u64, LatestEntry)> {
        self.by_offset.range(begin..end.max(begin)).map(|(offset, entry)| (*offset, *entry))
    }

    /// Numbers of the pages that contain at least one key.
    pub(crate) fn pages(&self) -> BTreeSet<u64> {
        self.by_offset.keys().map(|offset| offset / offsets_per_page()).collect()
    }

    /// Makes a message the newest of its key. Returns the offset of the message that it supersedes.
    pub(crate) fn insert(&mut self, offset: u64, entry: LatestEntry) -> Option<u64> {
        let old_offset = self.remove_key(entry.key);
        self.by_key.insert(entry.key, offset);
        self.by_offset.insert(offset, entry);
        if entry.tombstone {
            self.tombstones.insert(offset);
        }
        old_offset
    }

    fn remove_key(&mut self, key: KeyHash) -> Option<u64> {
        let offset = self.by_key.get(&key).copied()?;
        self.remove(offset);
        Some(offset)
    }

    fn remove(&mut self, offset: u64) {
        if let Some(entry) = self.by_offset.remove(&offset) {
            self.by_key.remove(&entry.key);
            self.tombstones.remove(&offset);
        }
    }

    /// Whether `by_key` and `tombstones` match `by_offset`.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut fresh = Self::default();
        let superseded =
            self.by_offset.iter().filter(|(offset, entry)| fresh.insert(**offset, **entry).is_some());
        superseded.count() == 0 && fresh == *self
    }
}

impl Block {
    /// Approximate bytes of the messages that are the newest of their key, assuming that all messages have the same
    /// size. It only tells where compaction is likely to pay.
    pub(crate) fn newest_bytes(&self) -> u64 {
        u64::from(self.bytes) * u64::from(self.newest_count) / u64::from(self.count.max(1))
    }

    /// Whether the block is fully settled but has the newest message of some key.
    pub(crate) fn is_key_only(&self) -> bool {
        self.unsettled == 0 && self.newest_count > 0
    }
}

impl Topic {
    /// Whether the topic retains the newest message of each key.
    pub(crate) fn is_compacted(&self) -> bool {
        self.config.compacted
    }

    /// Updates the key index for messages that were stored from `first_offset` on. A topic that is no longer compacted
    /// adds no keys, but still removes superseded entries until its index is empty.
    pub(in crate::vhost::topic) fn index_keys(
        &mut self,
        first_offset: u64,
        runs: Runs<'_>,
        ctx: &mut Context,
    ) {
        if !self.is_compacted() && self.key_index.is_empty() {
            return;
        }
        let mut end = first_offset;
        for run in runs {
            end += u64::from(run.count);
            let MessageOptions { key, tombstone, .. } = run.options;
            if !key.is_some() || run.count == 0 {
                continue;
            }
            // All messages of a run have the same key, so the last one is the newest.
            let offset = end - 1;
            if offset % 8 == 5 && simulation::bug_enabled("compaction drops the newest value of a key") {
                continue;
            }
            let old_offset = if self.is_compacted() {
                let old_offset = self.key_index.insert(offset, LatestEntry { key, tombstone });
                self.change_newest_count(offset, 1, ctx);
                old_offset
            } else {
                self.key_index.remove_key(key)
            };
            if run.count > 1 && self.is_compacted() {
                // The run's other messages can be in earlier blocks.
                let earlier = self.split_by_block(end - u64::from(run.count), (run.count - 1).into());
                for first in Vec::from_iter(earlier.map(|part| part.first)) {
                    self.record_superseded(first, offset, ctx);
                }
            }
            if let Some(old_offset) = old_offset {
                simulation::reached("message superseded");
                self.change_newest_count(old_offset, -1, ctx);
                self.record_superseded(old_offset, offset, ctx);
            }
        }
        if let Some((first, block)) = self.block_at(first_offset) {
            ctx.compaction_updates.insert((self.id, first, block.index));
        }
        // Tombstones may have been added or removed, so their timer must be rescheduled.
        ctx.changed_topics.insert(self.id);
    }

    /// Stops retaining the message at `offset`, which must be the newest of its key.
    pub(crate) fn forget_key(&mut self, offset: u64, ctx: &mut Context) {
        self.key_index.remove(offset);
        self.change_newest_count(offset, -1, ctx);
    }

    /// Updates the counts after the message at `offset` became (`delta` is 1) or stopped being (-1) the newest of its
    /// key.
    fn change_newest_count(&mut self, offset: u64, delta: i32, ctx: &mut Context) {
        ctx.touch(RowKey::KeyIndex(self.id, offset / offsets_per_page()));
        let first = self.block_start(offset);
        let changed = self.blocks.update(first, ctx, |block| {
            block.newest_count = block.newest_count.saturating_add_signed(delta);
            (block.index, block.unsettled == 0 && block.newest_count == 0)
        });
        let Some((index, is_settled)) = changed else { return };

        ctx.compaction_updates.insert((self.id, first, index));
        if is_settled {
            // Only retention and backfills can still need the block.
            ctx.changed_topics.insert(self.id);
        }
    }

    /// Records that the message at `since` supersedes the one at `offset`. Not needed if both are in one block, because
    /// they are then removed together.
    fn record_superseded(&mut self, offset: u64, since: u64, ctx: &mut Context) {
        let first = |offset| self.block_at(offset).map(|(first, _)| first);
        if let Some(block) = first(offset).filter(|block| first(since) != Some(*block)) {
            self.mark_block_superseded(block, Some(since), ctx);
        }
    }

    /// If `since` is set, records that the block has had superseded messages since that offset.
    pub(in crate::vhost::topic) fn mark_block_superseded(
        &mut self,
        first: u64,
        since: Option<u64>,
        ctx: &mut Context,
    ) {
        if since.is_some_and(|since| self.superseded.insert(first, since)) {
            ctx.touch(RowKey::Superseded(self.id, first));
        }
    }

    /// Superseded blocks that prevent the removal of tombstones that have expired at `now`.
    pub(crate) fn blocks_delaying_tombstones(&self, now: Millis) -> impl Iterator<Item = u64> {
        let retention_ms = u64::try_from(self.tombstone_retention().as_millis()).unwrap_or(u64::MAX);
        let expired_below =
            now.get().checked_sub(retention_ms).map_or(0, |expiry| self.offset_at(Millis::new(expiry + 1)));
        let newest = self.key_index.tombstones.range(..expired_below).next_back();
        newest.into_iter().flat_map(move |offset| self.superseded.until(*offset)).take(SUPERSEDED_VISITS_MAX)
    }

    fn tombstone_retention(&self) -> Duration {
        self.config.retention_age.unwrap_or(TOMBSTONE_RETENTION_DEFAULT)
    }

    /// The offset of the next message to remove from the index, and when; time 0 means immediately. A tombstone stays
    /// until all messages that it may delete have been removed, unless there are more than [`TOMBSTONES_WAITING_MAX`].
    pub(crate) fn next_expiring_key(&self) -> Option<(u64, Millis)> {
        if !self.is_compacted() {
            return self.key_index.by_offset.keys().next().map(|offset| (*offset, Millis::new(0)));
        }
        let offset = *self.key_index.tombstones.first()?;
        let may_wait = self.key_index.tombstones.len() <= TOMBSTONES_WAITING_MAX;
        if may_wait && self.superseded.until(offset).next().is_some() {
            return None;
        }
        self.block_at(offset).map(|(_, block)| (offset, block.timestamp.after(self.tombstone_retention())))
    }

    /// Removes expired tombstones from the index, or all keys if the topic is deleted or no longer compacted. Stops
    /// when the entry's budget is exhausted.
    pub(crate) fn expire_keys(&mut self, ctx: &mut Context) {
        while let Some((offset, expiry)) = self.next_expiring_key()
            && expiry <= ctx.now
            && ctx.spend()
        {
            self.forget_key(offset, ctx);
        }
    }

    /// Checks that `keys`, together with those in `claimed`, fit the key limit, and adds the new keys to `claimed`.
    pub(crate) fn claim_keys(
        &self,
        keys: impl Iterator<Item = KeyHash>,
        claimed: &mut ClaimedKeys,
        limits: &Limits,
    ) -> Result<(), Limit> {
        let claimed = claimed.entry(self.id).or_default();

        for key in keys.filter(|key| key.is_some()) {
            let is_new = !self.key_index.by_key.contains_key(&key) && claimed.insert(key);
            if is_new && self.key_index.count() + claimed.len() as u64 > u64::from(limits.keys_max) {
                return Err(Limit::Keys { topic: self.name.clone(), max: limits.keys_max });
            }
        }
        Ok(())
    }

    /// The offsets of a block's messages that are the newest of their key.
    pub(crate) fn newest_offsets(&self, first: u64, block: &Block) -> impl Iterator<Item = u64> {
        self.key_index.range(first, first + u64::from(block.count)).map(|(offset, _)| offset)
    }

    /// The [key-only](Block::is_key_only) blocks. Visits every block, unless the topic has no keys.
    pub(crate) fn key_only_blocks(&self) -> impl Iterator<Item = Keyed<'_, Block>> {
        let blocks = (!self.key_index.is_empty()).then(|| self.blocks.iter());

        blocks.into_iter().flatten().filter(|(_, block)| block.is_key_only())
    }

    /// Whether the newest message of each key is retained, and each block has the right count of them.
    pub(crate) fn key_index_matches_blocks(&self) -> bool {
        let mut keys = 0;
        let counts_match = self.blocks.iter().all(|(first, block)| {
            keys += u64::from(block.newest_count);
            self.key_index.range(first, first + u64::from(block.count)).count() == block.newest_count as usize
        });

        counts_match && keys == self.key_index.count()
    }

    /// Loads a page of the key index. Returns `false` if the page contradicts an earlier page.
    pub(crate) fn load_key_index_page(&mut self, page: u64, row: Vec<(u16, LatestEntry)>) -> bool {
        let Some(begin) = page.checked_mul(offsets_per_page()) else { return false };
        for (index_in_page, entry) in row {
            let Some(offset) = begin.checked_add(u64::from(index_in_page)) else { return false };
            let is_free = !self.key_index.by_offset.contains_key(&offset);
            let is_in_page = u64::from(index_in_page) < offsets_per_page();
            if !is_in_page || !is_free || self.key_index.insert(offset, entry).is_some() {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_one_newest_message() {
        let entry = |key: &[u8], tombstone| LatestEntry { key: KeyHash::of(key), tombstone };
        let mut newest = KeyIndex::default();
        assert_eq!(newest.insert(3, entry(b"a", false)), None);
        assert_eq!(newest.insert(4, entry(b"b", true)), None);
        assert_eq!(newest.insert(7, entry(b"a", true)), Some(3));
        assert_eq!(newest.range(0, 8).map(|(offset, _)| offset).collect::<Vec<_>>(), [4, 7]);
        assert_eq!((newest.tombstones.first(), newest.count()), (Some(&4), 2));
        newest.remove(4);
        assert_eq!(newest.remove_key(KeyHash::of(b"b")), None);
        assert_eq!(newest.remove_key(KeyHash::of(b"a")), Some(7));
        assert!(newest.is_empty() && newest.tombstones.is_empty() && newest.is_consistent());
    }
}
