//! The rows of a virtual host that are pages of a [`PagedMap`](crate::paged::PagedMap): blocks, runs and retained entries.

use super::VhostState;
use super::entries::RetainedEntry;
use super::queue::packed_runs::MESSAGES;
use crate::paged::{RowSource, keys_in_row};
use crate::rows::{LoadError, RowKey};
use bytes::Bytes;

impl VhostState {
    /// The row of a page. `None` if it does not exist or `key` is not that of a page.
    pub(crate) fn page(&self, key: RowKey) -> Option<Bytes> {
        match key {
            RowKey::BlockPage(id, bound) => self.topics.get(&id)?.blocks.row(bound),
            RowKey::ReadyPage(id, bound) => self.queues.get(&id)?.ready.row(bound),
            RowKey::DelayedPage(id, bound) => self.queues.get(&id)?.delayed.row(bound),
            RowKey::DeadLetters(id, bound) => self.queues.get(&id)?.dead_letters.runs().row(bound),
            RowKey::EntryPage(bound) => self.entries.row(bound),
            _ => None,
        }
    }

    /// The rows of all pages, in key order.
    pub(crate) fn pages(&self) -> impl Iterator<Item = (RowKey, Bytes)> {
        let blocks = self.topics.values().flat_map(|topic| topic.blocks.rows());
        let dead = self.queues.values().flat_map(|queue| queue.dead_letters.runs().rows());
        let ready = self.queues.values().flat_map(|queue| queue.ready.rows());
        let delayed = self.queues.values().flat_map(|queue| queue.delayed.rows());

        blocks.chain(dead).chain(ready).chain(delayed).chain(self.entries.rows())
    }

    /// Packs the page with this key. Returns `None` if `key` is not that of a page, or its owner has been removed.
    pub(crate) fn pack(&mut self, key: RowKey) -> Option<()> {
        match key {
            RowKey::BlockPage(id, bound) => self.topics.get_mut(&id)?.blocks.pack(bound),
            RowKey::ReadyPage(id, bound) => self.queues.get_mut(&id)?.ready.pack(bound),
            RowKey::DelayedPage(id, bound) => self.queues.get_mut(&id)?.delayed.pack(bound),
            RowKey::DeadLetters(id, bound) => self.queues.get_mut(&id)?.dead_letters.pack(bound),
            RowKey::EntryPage(bound) => self.entries.pack(bound),
            _ => return None,
        }

        Some(())
    }

    /// Loads a page after the row of its topic or queue. The page shares the memory of `row`.
    pub(crate) fn load_page(&mut self, key: RowKey, row: Bytes, source: RowSource) -> Result<(), LoadError> {
        let dangling = || LoadError::dangling(key);

        match key {
            RowKey::BlockPage(id, bound) => {
                let topic = self.topics.get_mut(&id).ok_or_else(dangling)?;
                topic.blocks.load(bound, row, topic.next_offset, source)?;
            }
            RowKey::ReadyPage(id, bound) => {
                let queue = self.queues.get_mut(&id).ok_or_else(dangling)?;
                queue.ready.load(bound, row, queue.next_position, source)?;
                queue.counters.ready = queue.ready.total(MESSAGES);
            }
            RowKey::DelayedPage(id, bound) => {
                let queue = self.queues.get_mut(&id).ok_or_else(dangling)?;
                queue.delayed.load(bound, row, queue.next_position, source)?;
                queue.counters.delayed = queue.delayed.total(MESSAGES);
            }
            RowKey::DeadLetters(id, bound) => {
                let queue = self.queues.get_mut(&id).ok_or_else(dangling)?;
                queue.dead_letters.load(bound, row, source)?;
                queue.counters.dead = queue.dead_letters.runs().total(MESSAGES);
            }
            RowKey::EntryPage(bound) => self.entries.load(bound, row, u64::MAX, source)?,
            _ => return Err(LoadError::Key(key.encode())),
        }

        Ok(())
    }
}

/// The indexes of the log entries whose payloads a row marks as needed, in ascending order. The rows of a state name each
/// of its [live blocks](crate::Machine::live_blocks) once.
pub fn entries_in_row(key: &[u8], value: &Bytes) -> Vec<u64> {
    match RowKey::decode(key) {
        Some(RowKey::EntryPage(_)) => keys_in_row::<RetainedEntry>(value),
        _ => Vec::new(),
    }
}
