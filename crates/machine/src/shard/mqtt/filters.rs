//! The filters of one MQTT session.
//!
//! Bindings only bring messages into the session's queue. The filters then decide whether and how each one is sent. A filter
//! applies to a range of positions, and is kept until these are settled. So a redelivery has its original QoS, even if the
//! client has changed its subscriptions since.

use quorate_types::mqtt::{SubscriptionOptions, TopicFilter, TopicPath};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;
use std::str::Split;

/// A filter, and the positions to which it applies. A shared subscription applies to no position of the session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionFilter {
    pub(crate) filter: TopicFilter,
    pub(crate) options: SubscriptionOptions,
    pub(crate) from: u64,
    /// The positions from `from` up to this one hold the retained messages with which the subscription began.
    pub(crate) retained_until: u64,
    /// Set when the filter was replaced or removed.
    pub(crate) until: Option<u64>,
}

impl SessionFilter {
    pub(crate) fn positions(&self) -> Range<u64> {
        self.from..self.until.unwrap_or(u64::MAX)
    }
}

/// The current and the ended filters of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters {
    by_number: BTreeMap<u64, SessionFilter>,
    /// The numbers of the filters that were replaced or removed.
    ended: BTreeSet<u64>,
    /// Has one number for each text.
    current_texts: TextIndex,
    /// Routing does not search these. They have no bindings, so no limit on the work of a publish would count them.
    ended_texts: TextIndex,
}

/// The numbers of the filters with each text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TextIndex(BTreeMap<TopicFilter, BTreeSet<u64>>);

impl Filters {
    /// Number of current and ended filters.
    pub(crate) fn count(&self) -> usize {
        self.by_number.len()
    }

    pub(crate) fn current_count(&self) -> usize {
        self.by_number.len() - self.ended.len()
    }

    pub(crate) fn get(&self, number: u64) -> Option<&SessionFilter> {
        self.by_number.get(&number)
    }

    /// All filters with their numbers, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &SessionFilter)> {
        self.by_number.iter().map(|(number, stored)| (*number, stored))
    }

    pub(crate) fn current(&self) -> impl Iterator<Item = &SessionFilter> {
        self.by_number.values().filter(|stored| stored.until.is_none())
    }

    pub(crate) fn ended(&self) -> impl Iterator<Item = (u64, &SessionFilter)> {
        self.ended.iter().filter_map(|number| Some((*number, self.get(*number)?)))
    }

    pub(crate) fn shared(&self) -> impl Iterator<Item = &TopicFilter> {
        self.current_texts.starting_with(TopicFilter::SHARED)
    }

    /// The current filter with this text, and its number.
    pub(crate) fn find(&self, filter: &TopicFilter) -> Option<(u64, &SessionFilter)> {
        let number = *self.current_texts.0.get(filter)?.last()?;

        Some((number, self.get(number)?))
    }

    /// Adds a filter. No current filter may have its text.
    pub(crate) fn insert(&mut self, number: u64, stored: SessionFilter) {
        if stored.until.is_some() {
            self.ended.insert(number);
        }

        self.index_of(&stored).0.entry(stored.filter.clone()).or_default().insert(number);
        self.by_number.insert(number, stored);
    }

    /// Makes a filter apply to no message from `position` on.
    pub(crate) fn end(&mut self, number: u64, position: u64) {
        if let Some(stored) = self.remove(number) {
            self.insert(number, SessionFilter { until: Some(position), ..stored });
        }
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<SessionFilter> {
        let stored = self.by_number.remove(&number)?;
        self.ended.remove(&number);

        let TextIndex(texts) = self.index_of(&stored);
        let numbers = texts.get_mut(&stored.filter)?;
        numbers.remove(&number);
        if numbers.is_empty() {
            texts.remove(&stored.filter);
        }
        Some(stored)
    }

    /// The current and ended filters that match a name, without shared subscriptions.
    pub(crate) fn matching<'a>(&'a self, name: &'a TopicPath) -> impl Iterator<Item = &'a SessionFilter> {
        self.current_matching(name).chain(self.matching_in(&self.ended_texts, name))
    }

    /// Like [`Self::matching`], without the ended filters.
    pub(crate) fn current_matching<'a>(
        &'a self,
        name: &'a TopicPath,
    ) -> impl Iterator<Item = &'a SessionFilter> {
        self.matching_in(&self.current_texts, name)
    }

    /// The time depends only on the filters that match a beginning of the name.
    fn matching_in<'a>(
        &'a self,
        index: &'a TextIndex,
        name: &'a TopicPath,
    ) -> impl Iterator<Item = &'a SessionFilter> {
        let mut numbers = Vec::new();
        if !index.0.is_empty() {
            index.search(&mut String::new(), name.as_str().split('/'), &mut numbers);
        }

        let found = numbers.into_iter().filter_map(move |number| self.get(number));
        found.filter(move |stored| stored.filter.group().is_none() && stored.filter.matches(name))
    }

    fn index_of(&mut self, stored: &SessionFilter) -> &mut TextIndex {
        if stored.until.is_some() { &mut self.ended_texts } else { &mut self.current_texts }
    }
}

impl TextIndex {
    /// Adds the filters that begin with `prefix`, and whose other levels match `levels`.
    fn search(&self, prefix: &mut String, mut levels: Split<'_, char>, found: &mut Vec<u64>) {
        let length = prefix.len();

        prefix.push('#');
        found.extend(self.0.get(prefix.as_str()).into_iter().flatten());

        let Some(level) = levels.next() else { return };
        let is_last = levels.clone().next().is_none();

        for word in [level, "+"] {
            prefix.truncate(length);
            prefix.push_str(word);
            if is_last {
                found.extend(self.0.get(prefix.as_str()).into_iter().flatten());
            }

            prefix.push('/');
            let has_longer_filters = self.starting_with(prefix).next().is_some();
            if has_longer_filters {
                self.search(prefix, levels.clone(), found);
            }
        }
    }

    fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a TopicFilter> {
        let later = self.0.range::<str, _>((Included(prefix), Unbounded)).map(|(filter, _)| filter);

        later.take_while(move |filter| filter.as_str().starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn starts<'a>(filters: impl Iterator<Item = &'a SessionFilter>) -> Vec<u64> {
        let mut starts = Vec::from_iter(filters.map(|stored| stored.from));
        starts.sort_unstable();
        starts
    }

    proptest! {
        #[test]
        fn search_finds_each_matching_filter_once(
            texts in prop::collection::vec("[ab$+/]{0,5}#?", 0..40),
            name in "[ab$/]{1,5}",
        ) {
            let name = TopicPath::parse(&name).unwrap();
            let mut filters = Filters::default();
            for (from, filter) in (0..).zip(texts.iter().filter_map(|text| TopicFilter::parse(text).ok())) {
                let options = SubscriptionOptions::default();
                filters.insert(from, SessionFilter { filter, options, from, retained_until: from, until: None });
            }
            (0..40).step_by(3).for_each(|number| filters.end(number, 100));

            let is_match = |stored: &&SessionFilter| stored.filter.matches(&name);
            let all = filters.iter().map(|(_, stored)| stored);
            prop_assert_eq!(starts(filters.matching(&name)), starts(all.filter(is_match)));
            prop_assert_eq!(starts(filters.current_matching(&name)), starts(filters.current().filter(is_match)));
        }
    }
}
