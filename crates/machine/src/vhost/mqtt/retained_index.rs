//! Finds retained messages by their topic names, by filters, and by the time at which they expire.

use super::DeviceUsage;
use super::level_index::{Found, LevelIndex};
use crate::op_error::{Limit, refuse_if};
use crate::rows::RowKey;
use quorate_types::mqtt::{TopicFilter, TopicPath};
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::str::Split;

/// The most retained messages of a virtual host. Enqueuing all of them takes about as many steps as one operation may.
pub(crate) const RETAINED_MAX: u64 = 250_000;

/// Ends each level of a key. It sorts before every character of a name, so the names below a level are adjacent.
const SEPARATOR: char = '\0';

/// Sorts after [`SEPARATOR`], and before every character of a name.
const AFTER_SEPARATOR: char = '\u{1}';

/// The memory of a retained message without its name, including the indexes apart from the [`LevelIndex`].
const MESSAGE_BYTES: u64 = 330;

/// Cost in steps of one search among all names.
const STEPS_PER_LOOKUP: u64 = 4;

/// The row of a retained message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RetainedMessage {
    pub(crate) name: TopicPath,
    pub(crate) expires_at: Option<Millis>,
    /// The stored size.
    pub(crate) bytes: u32,
    pub(crate) author: Author,
}

/// The client that has published a retained message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Author {
    /// Empty if authentication is disabled.
    pub(crate) user: Box<str>,
    /// See [`crate::vhost::Session::connection`]. 0 for a will.
    pub(crate) connection: u64,
}

impl RetainedMessage {
    pub(super) fn memory_bytes(name: &TopicPath) -> u64 {
        MESSAGE_BYTES + 2 * name.as_str().len() as u64 + LevelIndex::memory_bytes(name)
    }
}

/// The retained messages of a virtual host, which are identified by their offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedIndex {
    /// The topic that holds the messages. It is created with the first one.
    pub(crate) topic: Option<TopicId>,
    by_offset: BTreeMap<u64, RetainedMessage>,
    by_key: BTreeMap<Box<str>, u64>,
    by_levels: LevelIndex,
    by_expiry: BTreeSet<(Millis, u64)>,
    pub(super) by_user: BTreeMap<Box<str>, DeviceUsage>,
}

impl RetainedIndex {
    pub(crate) fn count(&self) -> u64 {
        self.by_offset.len() as u64
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.by_user.values().map(|usage| usage.memory_bytes).sum()
    }

    pub(super) fn find(&self, name: &TopicPath) -> Option<&RetainedMessage> {
        self.get(self.offset_of(name)?)
    }

    pub(crate) fn get(&self, offset: u64) -> Option<&RetainedMessage> {
        self.by_offset.get(&offset)
    }

    pub(super) fn offset_of(&self, name: &TopicPath) -> Option<u64> {
        self.by_key.get(&key(name)).copied()
    }

    /// All offsets, in ascending order.
    pub(super) fn offsets(&self) -> impl Iterator<Item = u64> {
        self.by_offset.keys().copied()
    }

    pub(super) fn row_keys(&self) -> impl Iterator<Item = RowKey> {
        self.offsets().map(RowKey::Retained)
    }

    /// The offsets in the order of the levels of their names, beginning behind the name `after`.
    pub(super) fn sorted_after<'a>(
        &'a self,
        after: Option<&TopicPath>,
    ) -> impl Iterator<Item = u64> + use<'a> {
        let start = after.map_or(Unbounded, |name| Excluded(key(name)));

        self.by_key.range::<Box<str>, _>((start, Unbounded)).map(|(_, offset)| *offset)
    }

    /// The time and the offset of the message that expires first.
    pub(crate) fn next_expiry(&self) -> Option<(Millis, u64)> {
        self.by_expiry.first().copied()
    }

    /// Checks that a message with this name can be retained.
    pub(crate) fn check_room_for(&self, name: &TopicPath) -> Result<(), Limit> {
        refuse_if!(
            self.count() >= RETAINED_MAX && self.offset_of(name).is_none(),
            Limit::RetainedMessages { max: RETAINED_MAX }
        );
        Ok(())
    }

    /// Adds a message whose name has none.
    pub(super) fn insert(&mut self, offset: u64, message: RetainedMessage) {
        *self.by_user.entry(message.author.user.clone()).or_default() += message.usage();
        self.by_key.insert(key(&message.name), offset);
        self.by_levels.insert(&message.name, offset);
        self.by_expiry.extend(message.expires_at.map(|at| (at, offset)));
        self.by_offset.insert(offset, message);
    }

    pub(super) fn remove(&mut self, offset: u64) {
        let Some(message) = self.by_offset.remove(&offset) else { return };

        match self.by_user.get_mut(&message.author.user).filter(|usage| usage.retained > 1) {
            Some(usage) => {
                usage.retained -= 1;
                usage.memory_bytes -= message.usage().memory_bytes;
                usage.disk_bytes -= u64::from(message.bytes);
            }
            None => _ = self.by_user.remove(&message.author.user),
        }

        self.by_key.remove(&key(&message.name));
        self.by_levels.remove(&message.name, offset);
        if let Some(at) = message.expires_at {
            self.by_expiry.remove(&(at, offset));
        }
    }

    /// The messages that match a filter.
    pub(crate) fn matching(&self, filter: &TopicFilter) -> Found {
        if let Ok(name) = TopicPath::parse(filter.pattern()) {
            return Found { offsets: Vec::from_iter(self.offset_of(&name)), steps: STEPS_PER_LOOKUP };
        }

        let all = || Found { offsets: self.offsets().collect(), steps: 0 };
        let mut found = self.by_levels.candidates(filter).unwrap_or_else(all);

        found.steps += found.offsets.len() as u64;
        found.offsets.retain(|offset| self.get(*offset).is_some_and(|message| filter.matches(&message.name)));
        found
    }

    /// Before version 3, a search counts the steps of this walk through the names that begin with the levels in `prefix`.
    pub(super) fn steps_of_walk(&self, prefix: &str, mut levels: Split<'_, char>) -> u64 {
        let mut steps = STEPS_PER_LOOKUP;

        match levels.next() {
            None => {}
            Some("#") => steps += self.starting_with(prefix).count() as u64,
            Some("+") => {
                let mut start = prefix.to_owned();
                while let Some(level) = self.next_level(prefix, &start) {
                    steps += STEPS_PER_LOOKUP
                        + self.steps_of_walk(&format!("{prefix}{level}{SEPARATOR}"), levels.clone());
                    start = format!("{prefix}{level}{AFTER_SEPARATOR}");
                }
            }
            Some(level) => {
                let prefix = format!("{prefix}{level}{SEPARATOR}");
                if self.starting_with(&prefix).next().is_some() {
                    steps += self.steps_of_walk(&prefix, levels);
                }
            }
        }
        steps
    }

    /// The level after `prefix` in the first key behind `start`.
    fn next_level(&self, prefix: &str, start: &str) -> Option<&str> {
        let (key, _) = self.by_key.range::<str, _>((Excluded(start), Unbounded)).next()?;

        Some(key.strip_prefix(prefix)?.split_once(SEPARATOR)?.0)
    }

    fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = u64> {
        let later = self.by_key.range::<str, _>((Included(prefix), Unbounded));

        later.take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, offset)| *offset)
    }
}

/// The levels of a name, each followed by [`SEPARATOR`].
fn key(name: &TopicPath) -> Box<str> {
    let levels = name.as_str().split('/');

    levels.flat_map(|level| level.chars().chain([SEPARATOR])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn index<'a>(names: impl IntoIterator<Item = &'a String>) -> RetainedIndex {
        let mut index = RetainedIndex::default();
        for (offset, name) in (0..).zip(names) {
            index.insert(
                offset,
                RetainedMessage {
                    name: TopicPath::parse(name).unwrap(),
                    expires_at: None,
                    bytes: 1,
                    author: Author::default(),
                },
            );
        }
        index
    }

    #[test]
    fn search_visits_few_names_that_do_not_match() {
        let devices = (0..10_000).map(|n| format!("site{}/device{n}/state", n % 3));
        let names = Vec::from_iter(devices.chain(["site1/device7/alarm".to_owned()]));
        let index = index(&names);

        for (filter, expected) in [
            ("+/device7/#", &[7, 10_000][..]),
            ("site1/+/alarm", &[10_000]),
            ("+/+/unknown", &[]),
            ("site1/+", &[]),
            ("+/+/+/+", &[]),
        ] {
            let found = index.matching(&TopicFilter::parse(filter).unwrap());

            assert_eq!(found.offsets, expected, "{filter}");
            assert!(found.steps < 100, "{filter}: {}", found.steps);
        }
    }

    #[test]
    fn levels_without_a_term_are_compared_too_and_a_removal_leaves_nothing() {
        let deep = "a/".repeat(20);
        let mut index = index(&[format!("{deep}b/c"), format!("{deep}d/c")]);

        assert_eq!(index.matching(&TopicFilter::parse(&format!("{deep}d/+")).unwrap()).offsets, [1]);

        index.remove(0);
        index.remove(1);
        assert_eq!(index, RetainedIndex::default());
    }

    proptest! {
        #[test]
        fn search_finds_each_matching_name_once(
            names in prop::collection::btree_set("[a$ /]{1,5}", 0..60),
            filter in "((a|aa|\\+|)/){0,3}(a|\\$|\\+|#)",
        ) {
            let filter = TopicFilter::parse(&filter).unwrap();
            let expected = (0..).zip(&names).filter(|(_, name)| filter.matches(&TopicPath::parse(name).unwrap()));

            let expected: Vec<u64> = expected.map(|(offset, _)| offset).collect();
            prop_assert_eq!(index(&names).matching(&filter).offsets, expected);
        }
    }
}
