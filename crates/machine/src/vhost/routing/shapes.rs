//! Bounds the work of matching a routing key against many patterns.
//!
//! The *shape* of a pattern is its length and the places of its wildcards. Unless a `#` is followed by another word, a routing key
//! matches at most one pattern of each shape. So `devices.1.#` to `devices.50000.#` cost as much as one of them.

use std::collections::BTreeMap;

/// A multiset with the number of targets of each filter in a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TargetCounts(BTreeMap<usize, u64>);

/// The shapes of the patterns in one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Shapes {
    /// A shape has one byte for each word.
    by_shape: BTreeMap<Vec<u8>, TargetCounts>,
    /// The most targets that one routing key can match.
    pub(super) matches_max: u64,
    /// The words of the shapes, without `#`. A search visits each at most once.
    pub(super) fixed_words: u64,
    /// The shapes that end with `#`. A search can visit that word for each word of the routing key.
    pub(super) floating_words: u64,
}

impl TargetCounts {
    /// Records that the number of a filter's targets has changed.
    pub(super) fn change(&mut self, old_count: usize, new_count: usize) {
        if let Some(filters) = self.0.get_mut(&old_count) {
            *filters -= 1;
            if *filters == 0 {
                self.0.remove(&old_count);
            }
        }

        if new_count > 0 {
            *self.0.entry(new_count).or_default() += 1;
        }
    }

    pub(super) fn highest(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(count, _)| *count as u64)
    }
}

/// Whether a routing key matches at most one pattern with the shape of this one.
pub(super) fn has_fixed_shape(words: &[&str]) -> bool {
    !words.iter().rev().skip(1).any(|word| *word == "#")
}

impl Shapes {
    /// Records that the number of a pattern's targets has changed. The pattern must have [a fixed shape](has_fixed_shape).
    pub(super) fn change(&mut self, words: &[&str], old_count: usize, new_count: usize) {
        let floating = u64::from(words.last() == Some(&"#"));
        let fixed = words.len() as u64 - floating;
        let shape: Vec<u8> =
            words.iter().map(|word| u8::from(*word == "*") + 2 * u8::from(*word == "#")).collect();

        let mut counts = self.by_shape.remove(&shape).unwrap_or_default();
        if counts.highest() > 0 {
            self.matches_max -= counts.highest();
            self.fixed_words -= fixed;
            self.floating_words -= floating;
        }

        counts.change(old_count, new_count);
        if counts.highest() > 0 {
            self.matches_max += counts.highest();
            self.fixed_words += fixed;
            self.floating_words += floating;
            self.by_shape.insert(shape, counts);
        }
    }
}
