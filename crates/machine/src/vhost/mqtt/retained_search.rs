//! Finds the names of retained messages that match a filter.
//!
//! The search walks the tree of levels, and skips the names below a level that does not match. It meets the keys in their order, so it
//! usually reaches the next one by a step to its neighbour.

use quorate_types::mqtt::{TopicFilter, TopicPath};
use std::collections::btree_map::{BTreeMap, Range};
use std::iter::Peekable;
use std::ops::Bound::{Included, Unbounded};

/// Ends each level of a key. It sorts before every character of a name, so the names below a level are adjacent.
const SEPARATOR: &str = "\0";

/// Sorts after [`SEPARATOR`], and before every character of a name.
const AFTER_SEPARATOR: &str = "\u{1}";

/// Cost in steps of finding one level. Steps decide refusals, so every release must count them alike.
const STEPS_PER_LOOKUP: u64 = 4;

/// Passing this many keys takes about as long as one search among all keys.
const NEIGHBOURS_MAX: usize = 16;

/// The offsets of retained messages, by the [`key`] of their names.
pub(super) type Offsets = BTreeMap<Box<str>, u64>;

/// The result of a search.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) offsets: Vec<u64>,
    pub(crate) steps: u64,
}

/// The levels of a name, each followed by [`SEPARATOR`].
pub(super) fn key(name: &TopicPath) -> Box<str> {
    name.as_str().split('/').flat_map(|level| [level, SEPARATOR]).collect()
}

/// Finds the names whose levels match, in the order of their keys. It has no special rule for names that begin with `$`.
pub(super) fn search(by_key: &Offsets, filter: &TopicFilter) -> Found {
    let keys = by_key.range::<str, _>(..).peekable();
    let mut search = Search { by_key, keys, target: String::new(), found: Found::default() };

    search.visit("", &Vec::from_iter(filter.pattern().split('/')));
    search.found
}

struct Search<'a> {
    by_key: &'a Offsets,
    /// The keys that the search has not passed yet.
    keys: Peekable<Range<'a, Box<str>, u64>>,
    /// The text to which the search has skipped last.
    target: String,
    found: Found,
}

impl<'a> Search<'a> {
    /// Adds the keys that begin with `prefix`, and whose other levels match `levels`. No such key has been passed yet, and all earlier ones have.
    fn visit(&mut self, prefix: &str, levels: &[&str]) {
        self.found.steps += STEPS_PER_LOOKUP;

        match levels {
            [] => {
                let offset = self.pass_if(|key| key == prefix);
                self.found.offsets.extend(offset);
            }
            ["#", ..] => {
                while let Some(offset) = self.pass_if(|key| key.starts_with(prefix)) {
                    self.found.offsets.push(offset);
                    self.found.steps += 1;
                }
            }
            ["+", deeper @ ..] => {
                self.pass_if(|key| key == prefix);

                while let Some(child) = self.next_child(prefix) {
                    self.visit(child, deeper);
                    self.skip_to([&child[..child.len() - SEPARATOR.len()], AFTER_SEPARATOR]);
                    self.found.steps += STEPS_PER_LOOKUP;
                }
            }
            [level, deeper @ ..] => {
                self.skip_to([prefix, level, SEPARATOR]);

                if let Some(key) = self.next_key().filter(|key| key.starts_with(&self.target)) {
                    self.visit(&key[..self.target.len()], deeper);
                }
            }
        }
    }

    /// The beginning of the next key, if it has one more level after `prefix`.
    fn next_child(&mut self, prefix: &str) -> Option<&'a str> {
        let key = self.next_key()?;
        let level_bytes =
            key.strip_prefix(prefix)?.bytes().position(|byte| [byte] == SEPARATOR.as_bytes())?;

        Some(&key[..prefix.len() + level_bytes + SEPARATOR.len()])
    }

    fn next_key(&mut self) -> Option<&'a str> {
        self.keys.peek().map(|&(key, _)| &**key)
    }

    /// Passes the next key if it meets a condition, and returns its offset.
    fn pass_if(&mut self, condition: impl FnOnce(&str) -> bool) -> Option<u64> {
        self.keys.next_if(|(key, _)| condition(key)).map(|(_, offset)| *offset)
    }

    /// Passes the keys that sort before the concatenation of `parts`.
    fn skip_to<const N: usize>(&mut self, parts: [&str; N]) {
        self.target.clear();
        self.target.extend(parts);
        let target = self.target.as_str();

        for _ in 0..NEIGHBOURS_MAX {
            if self.keys.next_if(|(key, _)| &***key < target).is_none() {
                return;
            }
        }
        self.keys = self.by_key.range::<str, _>((Included(target), Unbounded)).peekable();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn find<'a>(names: impl IntoIterator<Item = &'a String>, filter: &str) -> Found {
        let keys = names.into_iter().map(|name| key(&TopicPath::parse(name).unwrap()));

        search(&keys.zip(0..).collect(), &TopicFilter::parse(filter).unwrap())
    }

    /// The steps that release 0.1.0 counts for names with these levels.
    fn released_steps(names: &[&[&str]], levels: &[&str]) -> u64 {
        let children = BTreeSet::from_iter(names.iter().filter_map(|name| name.first()));
        let below = |level: &str| {
            let rests = names.iter().filter_map(|name| name.strip_prefix(&[level]));
            released_steps(&Vec::from_iter(rests), &levels[1..])
        };

        4 + match levels.first() {
            Some(&"#") => names.len() as u64,
            Some(&"+") => children.iter().map(|level| 4 + below(level)).sum(),
            Some(level) if children.contains(level) => below(level),
            _ => 0,
        }
    }

    #[test]
    fn search_skips_the_names_below_a_level_that_does_not_match() {
        let names: Vec<String> = (0..10_000).map(|n| format!("site{}/device{n}/state", n % 3)).collect();

        let found = find(&names, "+/device7/#");

        assert_eq!(found.offsets, [7]);
        assert!(found.steps < 100, "{}", found.steps);
    }

    proptest! {
        #[test]
        fn search_counts_the_steps_of_the_first_release(
            names in prop::collection::btree_set("[ab/]{1,7}", 0..200),
            filter in "((a|b|\\+|)/){0,3}(a|b|\\+|#)",
        ) {
            let levels = Vec::from_iter(names.iter().map(|name| Vec::from_iter(name.split('/'))));
            let levels = Vec::from_iter(levels.iter().map(Vec::as_slice));

            let expected = released_steps(&levels, &Vec::from_iter(filter.split('/')));
            prop_assert_eq!(find(&names, &filter).steps, expected);
        }
    }
}
