//! Finds retained messages by their topic names, by filters, and by the time at which they expire.

use super::DeviceUsage;
use super::retained_search::{Found, Offsets, key, search};
use crate::op_error::{Limit, refuse_if};
use crate::rows::RowKey;
use quorate_types::mqtt::{TopicFilter, TopicPath};
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

/// The most retained messages of a virtual host. Enqueuing all of them takes about as many steps as one operation may.
pub(crate) const RETAINED_MAX: u64 = 250_000;

/// The memory of a retained message without its name, including the indexes.
const MESSAGE_BYTES: u64 = 330;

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
        MESSAGE_BYTES + 2 * name.as_str().len() as u64
    }
}

/// The retained messages of a virtual host, which are identified by their offsets in one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RetainedIndex {
    /// The topic that holds the messages. It is created with the first one.
    pub(crate) topic: Option<TopicId>,
    by_offset: BTreeMap<u64, RetainedMessage>,
    by_key: Offsets,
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
        if let Some(at) = message.expires_at {
            self.by_expiry.remove(&(at, offset));
        }
    }

    /// The messages that match a filter, in ascending order of their offsets.
    pub(crate) fn matching(&self, filter: &TopicFilter) -> Found {
        let mut found = search(&self.by_key, filter);

        found.offsets.sort_unstable();
        found.offsets.retain(|offset| self.get(*offset).is_some_and(|message| filter.matches(&message.name)));
        found
    }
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

    proptest! {
        #[test]
        fn search_finds_each_matching_name_once(
            names in prop::collection::btree_set("[a$ /]{1,5}", 0..200),
            filter in "((a|aa|\\+|)/){0,3}(a|\\$|\\+|#)",
        ) {
            let filter = TopicFilter::parse(&filter).unwrap();
            let expected = (0..).zip(&names).filter(|(_, name)| filter.matches(&TopicPath::parse(name).unwrap()));

            let expected: Vec<u64> = expected.map(|(offset, _)| offset).collect();
            prop_assert_eq!(index(&names).matching(&filter).offsets, expected);
        }
    }
}
