//! [`NumberIndex`]: sets of numbers that take little memory if the numbers are close to each other.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

const BITS_PER_WORD: u64 = u64::BITS as u64;

/// A sparse bit set for each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NumberIndex<K> {
    /// By their key and the number of their lowest bit. No word is 0.
    words: BTreeMap<(K, u64), u64>,
}

impl<K> Default for NumberIndex<K> {
    fn default() -> Self {
        Self { words: BTreeMap::new() }
    }
}

impl<K: Copy + Ord> NumberIndex<K> {
    pub(super) fn set(&mut self, key: K, number: u64, is_member: bool) {
        let bit = number % BITS_PER_WORD;
        let place = (key, number - bit);

        let word = self.words.entry(place).or_default();
        *word = (*word & !(1 << bit)) | (u64::from(is_member) << bit);
        if *word == 0 {
            self.words.remove(&place);
        }
    }

    /// The numbers of a key from `from` on, in order.
    pub(super) fn numbers(&self, key: K, from: u64) -> impl Iterator<Item = u64> {
        let words = self.words.range((key, from - from % BITS_PER_WORD)..=(key, u64::MAX));

        words.flat_map(move |(&(_, lowest), word)| {
            let mut rest = word & (u64::MAX << from.saturating_sub(lowest));

            std::iter::from_fn(move || {
                let bit = rest.trailing_zeros();
                rest &= rest.checked_sub(1)?;
                Some(lowest + u64::from(bit))
            })
        })
    }

    /// The keys in a range that have a number, in order.
    pub(super) fn keys(&self, range: RangeInclusive<K>) -> impl Iterator<Item = K> {
        let (first, last) = range.into_inner();

        std::iter::successors(self.next_key(first, 0), |key| self.next_key(*key, u64::MAX))
            .take_while(move |key| *key <= last)
    }

    /// The nodes of a B-tree are about half full.
    pub(super) fn memory_bytes(&self) -> u64 {
        (2 * self.words.len() * size_of::<(K, u64, u64)>()) as u64
    }

    fn next_key(&self, key: K, lowest: u64) -> Option<K> {
        self.words.range((key, lowest)..).next().map(|((key, _), _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vhost::sets::set_member;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn index_agrees_with_a_set_of_pairs(
            changes in prop::collection::vec((0..4_u8, 56..136_u64, any::<bool>()), 0..200),
            from in 0..140_u64,
        ) {
            let mut index = NumberIndex::default();
            let mut pairs = BTreeSet::new();
            for (key, number, is_member) in changes {
                index.set(key, number, is_member);
                set_member(&mut pairs, (key, number), is_member);
            }

            let numbers = pairs.range((1, from)..(2, 0)).map(|(_, number)| *number);
            let keys = BTreeSet::from_iter(pairs.range((1, 0)..(3, 0)).map(|(key, _)| *key));
            prop_assert!(index.numbers(1, from).eq(numbers));
            prop_assert!(index.keys(1..=2).eq(keys));
        }
    }
}
