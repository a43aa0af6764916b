//! The blocks that were last read from disk, shared by all consumers and reads of a node. A block holds the message
//! payloads of one log entry.
//!
//! Consumers of a backlog take a few messages at a time from the same block. Without a cache each delivery would read
//! the whole block again. With a copy per consumer, a thousand consumers could hold gigabytes.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Roughly the memory that a cached block takes, apart from its content.
const OVERHEAD_BYTES: usize = 256;

/// A handle to the node's cache. When the cache is full, it removes the oldest block.
pub(crate) struct BlockCache {
    blocks: Arc<Mutex<Blocks>>,
    /// Keeps the blocks of different replicas apart.
    handle_id: u64,
}

/// The ID of a handle and the index of a log entry.
type Key = (u64, u64);

#[derive(Default)]
struct Blocks {
    by_key: BTreeMap<Key, Bytes>,
    /// The key of each block, and the bytes that the block counts for.
    oldest_first: VecDeque<(Key, usize)>,
    bytes: usize,
    bytes_max: usize,
    last_handle_id: u64,
}

impl BlockCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { blocks: Arc::new(Mutex::new(Blocks { bytes_max, ..Blocks::default() })), handle_id: 0 }
    }

    /// Returns a handle for another replica. It shares the memory limit, but not the blocks.
    pub(crate) fn for_new_replica(&self) -> Self {
        let mut blocks = self.blocks.lock();
        blocks.last_handle_id += 1;
        Self { blocks: Arc::clone(&self.blocks), handle_id: blocks.last_handle_id }
    }

    pub(super) fn get(&self, index: u64) -> Option<Bytes> {
        self.blocks.lock().by_key.get(&(self.handle_id, index)).cloned()
    }

    /// Caches a block and returns it. If another task has cached the same block in the meantime, returns that copy.
    pub(super) fn insert(&self, index: u64, block: Bytes) -> Bytes {
        let (mut blocks, key) = (self.blocks.lock(), (self.handle_id, index));
        if let Some(cached) = blocks.by_key.get(&key) {
            return cached.clone();
        }
        let bytes = block.len() + OVERHEAD_BYTES;
        blocks.bytes += bytes;
        blocks.by_key.insert(key, block.clone());
        blocks.oldest_first.push_back((key, bytes));
        while blocks.bytes > blocks.bytes_max
            && let Some((oldest, oldest_bytes)) = blocks.oldest_first.pop_front()
        {
            blocks.by_key.remove(&oldest);
            blocks.bytes -= oldest_bytes;
        }
        block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_share_the_memory_limit_but_not_their_blocks() {
        let first = BlockCache::new(2 * (OVERHEAD_BYTES + 1));
        let second = first.for_new_replica();
        first.insert(7, Bytes::from_static(b"a"));
        assert_eq!(second.get(7), None);
        second.insert(7, Bytes::from_static(b"b"));
        assert_eq!(first.insert(7, Bytes::from_static(b"x")), "a", "the cached copy is shared");

        second.insert(8, Bytes::from_static(b"c"));
        assert_eq!([first.get(7), second.get(7), second.get(8)], [None, Some("b".into()), Some("c".into())]);
    }
}
