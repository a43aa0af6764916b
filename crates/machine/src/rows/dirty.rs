//! The set of rows (key-value records of the state) that have changed since the last checkpoint.

use crate::rows::RowKey;
use quorate_types::{QueueId, TopicId};
use std::collections::{BTreeMap, BTreeSet};

/// Number of IDs in one word of the bitmap.
const IDS_PER_WORD: u64 = u64::BITS as u64;

/// A set of row keys.
///
/// Every message changes the rows of its topic and its queues, so those rows are tracked in bitmaps. With thousands of
/// them, that is much cheaper than a search in a set of keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirtyRows {
    topics: Bitmap,
    queues: Bitmap,
    others: BTreeSet<RowKey>,
    len: usize,
}

impl DirtyRows {
    pub(crate) fn insert(&mut self, key: RowKey) {
        let is_new = match key {
            RowKey::Topic(id) => self.topics.insert(id.get()),
            RowKey::Queue(id) => self.queues.insert(id.get()),
            key => self.others.insert(key),
        };
        self.len += usize::from(is_new);
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// All keys, without the rows of topics and queues.
    pub(crate) fn other_keys(&self) -> impl Iterator<Item = RowKey> {
        self.others.iter().copied()
    }

    pub(crate) fn queues(&self) -> impl Iterator<Item = QueueId> {
        self.queues.ids().map(QueueId::new)
    }

    /// Returns all keys in ascending order.
    pub(crate) fn into_keys(self) -> BTreeSet<RowKey> {
        let mut keys = self.others;
        keys.extend(self.topics.ids().map(|id| RowKey::Topic(TopicId::new(id))));
        keys.extend(self.queues.ids().map(|id| RowKey::Queue(QueueId::new(id))));
        keys
    }
}

impl Extend<RowKey> for DirtyRows {
    fn extend<T: IntoIterator<Item = RowKey>>(&mut self, keys: T) {
        keys.into_iter().for_each(|key| self.insert(key));
    }
}

/// A set of IDs. The key of a word is its first ID divided by [`IDS_PER_WORD`].
#[derive(Clone, Debug, Default)]
struct Bitmap(BTreeMap<u64, u64>);

impl Bitmap {
    /// Returns whether the ID is new.
    fn insert(&mut self, id: u64) -> bool {
        let word = self.0.entry(id / IDS_PER_WORD).or_default();
        let old_word = *word;

        *word |= 1 << (id % IDS_PER_WORD);
        *word != old_word
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|(number, word)| {
            (0..IDS_PER_WORD)
                .filter(move |bit| word >> bit & 1 == 1)
                .map(move |bit| number * IDS_PER_WORD + bit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key() -> impl Strategy<Value = RowKey> {
        let id = || prop_oneof![0..200u64, (u64::MAX - 2)..=u64::MAX].prop_map(TopicId::new);
        let block = (id(), 0..3u64).prop_map(|(topic, first)| RowKey::Block(topic, first));
        prop_oneof![id().prop_map(RowKey::Topic), block, Just(RowKey::Meta)]
    }

    proptest! {
        #[test]
        fn each_key_is_recorded_once(keys in prop::collection::vec(key(), 0..300)) {
            let mut changes = DirtyRows::default();
            changes.extend(keys.iter().copied());
            let distinct: BTreeSet<RowKey> = keys.into_iter().collect();
            prop_assert_eq!(changes.len(), distinct.len());
            prop_assert_eq!(changes.into_keys(), distinct);
        }
    }
}
