//! The set of rows (key-value records of the state) that have changed since the last checkpoint.

use crate::rows::RowKey;
use quorate_types::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// Number of topics in one word of the bitmap.
const TOPICS_PER_WORD: u64 = u64::BITS as u64;

/// A set of row keys.
///
/// Every publish changes the row of its topic, so topic rows are tracked in a bitmap. With thousands of active topics,
/// that is much cheaper than a search in a set of keys for each publish.
#[derive(Clone, Debug, Default)]
pub(crate) struct DirtyRows {
    /// Words of the topic bitmap, keyed by topic id divided by [`TOPICS_PER_WORD`].
    topics: BTreeMap<u64, u64>,
    others: BTreeSet<RowKey>,
    len: usize,
}

impl DirtyRows {
    pub(crate) fn insert(&mut self, key: RowKey) {
        let is_new = match key {
            RowKey::Topic(id) => {
                let word = self.topics.entry(id.get() / TOPICS_PER_WORD).or_default();
                let old_word = *word;
                *word |= 1 << (id.get() % TOPICS_PER_WORD);
                *word != old_word
            }
            key => self.others.insert(key),
        };
        self.len += usize::from(is_new);
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns all keys in ascending order.
    pub(crate) fn into_keys(self) -> BTreeSet<RowKey> {
        let mut keys = self.others;
        for (number, word) in self.topics {
            let bits = (0..TOPICS_PER_WORD).filter(|bit| word >> bit & 1 == 1);
            keys.extend(bits.map(|bit| RowKey::Topic(TopicId::new(number * TOPICS_PER_WORD + bit))));
        }
        keys
    }
}

impl Extend<RowKey> for DirtyRows {
    fn extend<T: IntoIterator<Item = RowKey>>(&mut self, keys: T) {
        keys.into_iter().for_each(|key| self.insert(key));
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
