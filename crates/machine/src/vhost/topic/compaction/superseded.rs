//! Blocks of a compacted topic in which a message has been superseded by a newer message in another block.
//!
//! A tombstone must be retained as long as a message that it deletes exists, but the keys of a block are not
//! known. However, a deleted message is always in a block that was first superseded at or before the
//! tombstone's offset. So a tombstone stays while any such block exists, unless too many tombstones wait (see
//! `Topic::next_expiring_key`). Blocks that were first superseded later do not affect the tombstone.
//!
//! A topic block is identified by its first offset.

use std::collections::{BTreeMap, BTreeSet};

/// The superseded blocks of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SupersededBlocks {
    /// For each block's first offset, the offset of the first message that superseded one of its messages.
    since: BTreeMap<u64, u64>,
    /// The same pairs, ordered by the superseding offset. Rebuilt on load.
    order: BTreeSet<(u64, u64)>,
}

impl SupersededBlocks {
    /// Records that the message at `since` supersedes a message of the block. Returns `true` if this is the earliest
    /// such offset.
    pub(crate) fn insert(&mut self, block: u64, since: u64) -> bool {
        if self.since.get(&block).is_some_and(|first| *first <= since) {
            return false;
        }
        self.remove(block);
        self.since.insert(block, since);
        self.order.insert((since, block))
    }

    /// Removes a block and returns the offset at which it was first superseded.
    pub(crate) fn remove(&mut self, block: u64) -> Option<u64> {
        let since = self.since.remove(&block)?;
        self.order.remove(&(since, block));
        Some(since)
    }

    /// The offset at which a block was first superseded.
    pub(crate) fn since(&self, block: u64) -> Option<u64> {
        self.since.get(&block).copied()
    }

    /// First offsets of all superseded blocks, in order.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = u64> {
        self.since.keys().copied()
    }

    /// Blocks that were first superseded at or before `offset`.
    pub(crate) fn until(&self, offset: u64) -> impl Iterator<Item = u64> {
        self.order.range(..=(offset, u64::MAX)).map(|(_, block)| *block)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_records_the_earliest_superseding_offset() {
        let mut superseded = SupersededBlocks::default();
        assert!(superseded.insert(10, 50) && superseded.insert(20, 40) && !superseded.insert(10, 60));
        assert!(superseded.insert(20, 30));
        let until = |superseded: &SupersededBlocks, offset| superseded.until(offset).collect::<Vec<_>>();
        assert_eq!([29, 30, 50].map(|offset| until(&superseded, offset)), [vec![], vec![20], vec![20, 10]]);
        assert_eq!(
            (superseded.since(10), superseded.remove(10), superseded.remove(10)),
            (Some(50), Some(50), None)
        );
        assert_eq!(
            (superseded.blocks().collect::<Vec<_>>(), until(&superseded, u64::MAX)),
            (vec![20], vec![20])
        );
    }
}
