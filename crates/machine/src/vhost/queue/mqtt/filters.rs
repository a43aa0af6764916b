//! The filters of one MQTT session.
//!
//! Bindings only bring messages into the session's queue. The filters then decide whether and how each one is sent. A filter
//! applies to a range of positions, and is kept until these are settled. So a redelivery has its original QoS, even if the
//! client has changed its subscriptions since.

use crate::boxed_map::BoxedMap;
use crate::vhost::BindingCost;
use quorate_types::mqtt::Qos;
use quorate_types::mqtt::{SubscriptionOptions, TopicFilter, TopicPath};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;
use std::str::Split;

/// Enough for a name of ten levels whose beginnings match filters with and without a wildcard.
const PREFIXES_MAX: usize = 24;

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
    fn cost(&self) -> BindingCost {
        if self.filter.group().is_some() {
            BindingCost::default()
        } else {
            BindingCost::of(&self.filter.binding().into())
        }
    }

    pub(crate) fn positions(&self) -> Range<u64> {
        self.from..self.until.unwrap_or(u64::MAX)
    }
}

/// The current and the ended filters of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters {
    by_number: BoxedMap<u64, SessionFilter>,
    /// The end position and the number of each filter that was replaced or removed.
    ended: BTreeSet<(u64, u64)>,
    /// The number of the current filter with each text.
    current_texts: TextIndex<u64>,
    /// The first position and the number of each ended filter with a text. Their positions do not overlap.
    ///
    /// Routing does not search these. They have no bindings, so no limit on the work of a publish would count them.
    ended_texts: TextIndex<BTreeSet<(u64, u64)>>,
    /// The cost of the bindings of the current filters, without shared subscriptions.
    pub(crate) cost: BindingCost,
}

/// Finds the texts of filters that may match a name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct TextIndex<V>(BTreeMap<TopicFilter, V>);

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
        self.by_number.range(..).map(|(number, stored)| (*number, stored))
    }

    pub(crate) fn current(&self) -> impl Iterator<Item = &SessionFilter> {
        self.by_number.values().filter(|stored| stored.until.is_none())
    }

    /// The ended filters with their numbers, in the order of their ends.
    pub(crate) fn ended(&self) -> impl Iterator<Item = (u64, &SessionFilter)> {
        self.ended.iter().filter_map(|(_, number)| Some((*number, self.get(*number)?)))
    }

    pub(crate) fn shared(&self) -> impl Iterator<Item = &TopicFilter> {
        self.current_texts.starting_with(TopicFilter::SHARED)
    }

    /// The current filter with this text, and its number.
    pub(crate) fn find(&self, filter: &TopicFilter) -> Option<(u64, &SessionFilter)> {
        let number = *self.current_texts.0.get(filter)?;

        Some((number, self.get(number)?))
    }

    /// The current and the ended filters with this text, and their numbers. The newest is first.
    pub(crate) fn versions(&self, filter: &TopicFilter) -> impl Iterator<Item = (u64, &SessionFilter)> {
        let ended = self.ended_texts.0.get(filter).into_iter().flatten().rev();

        self.find(filter)
            .into_iter()
            .chain(ended.filter_map(|(_, number)| Some((*number, self.get(*number)?))))
    }

    /// Adds a filter. No current filter may have its text.
    pub(crate) fn insert(&mut self, number: u64, stored: SessionFilter) {
        if let Some(until) = stored.until {
            self.ended.insert((until, number));
            self.ended_texts.0.entry(stored.filter.clone()).or_default().insert((stored.from, number));
        } else {
            self.current_texts.0.insert(stored.filter.clone(), number);
            self.cost.add(stored.cost());
        }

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
        if !stored.until.is_some_and(|until| self.ended.remove(&(until, number))) {
            self.current_texts.0.remove(&stored.filter);
            self.cost.subtract(stored.cost());
            return Some(stored);
        }

        let starts = self.ended_texts.0.get_mut(&stored.filter)?;
        starts.remove(&(stored.from, number));
        if starts.is_empty() {
            self.ended_texts.0.remove(&stored.filter);
        }
        Some(stored)
    }

    /// The current and ended filters that apply to a message at a position, without shared subscriptions. Visits at most one ended
    /// filter of each text.
    pub(crate) fn applying_to<'a>(
        &'a self,
        name: &'a TopicPath,
        position: u64,
    ) -> impl Iterator<Item = &'a SessionFilter> {
        let texts = self.ended_texts.candidates(name).into_iter();
        let latest = texts.filter_map(move |starts| starts.range(..=(position, u64::MAX)).next_back());
        let ended = latest.filter_map(move |(_, number)| self.get_matching(*number, name));

        self.current_matching(name).chain(ended).filter(move |stored| stored.positions().contains(&position))
    }

    /// The current filters that match a name, without shared subscriptions.
    fn current_matching<'a>(&'a self, name: &'a TopicPath) -> impl Iterator<Item = &'a SessionFilter> {
        let numbers = self.current_texts.candidates(name).into_iter();

        numbers.filter_map(move |number| self.get_matching(*number, name))
    }

    /// Whether a filter with QoS 1 or 2 may match a name. Every replica asks this for every absent session, so the search gives up
    /// after [`PREFIXES_MAX`]. The connection later skips a message that no such filter matches.
    pub(crate) fn may_keep(&self, name: &TopicPath) -> bool {
        let mut found = Vec::new();
        let mut prefixes_left = PREFIXES_MAX;
        self.current_texts.search(
            &mut String::new(),
            name.as_str().split('/'),
            &mut prefixes_left,
            &mut found,
        );

        let mut matching = found.into_iter().filter_map(|number| self.get_matching(*number, name));
        prefixes_left == 0 || matching.any(|stored| stored.options.qos > Qos::AtMostOnce)
    }

    fn get_matching(&self, number: u64, name: &TopicPath) -> Option<&SessionFilter> {
        self.get(number).filter(|stored| stored.filter.group().is_none() && stored.filter.matches(name))
    }
}

impl<V> TextIndex<V> {
    /// The time depends only on the texts that match a beginning of the name.
    fn candidates(&self, name: &TopicPath) -> Vec<&V> {
        let mut found = Vec::new();
        if !self.0.is_empty() {
            let mut unlimited = usize::MAX;
            self.search(&mut String::new(), name.as_str().split('/'), &mut unlimited, &mut found);
        }
        found
    }

    /// Adds the texts that begin with `prefix`, and whose other levels match `levels`.
    fn search<'a>(
        &'a self,
        prefix: &mut String,
        mut levels: Split<'_, char>,
        prefixes_left: &mut usize,
        found: &mut Vec<&'a V>,
    ) {
        *prefixes_left -= 1;

        let length = prefix.len();

        prefix.push('#');
        found.extend(self.0.get(prefix.as_str()));

        let Some(level) = levels.next() else { return };
        let is_last = levels.clone().next().is_none();

        for word in [level, "+"] {
            prefix.truncate(length);
            prefix.push_str(word);
            if is_last {
                found.extend(self.0.get(prefix.as_str()));
            }

            prefix.push('/');
            let has_longer_filters = self.starting_with(prefix).next().is_some();
            if has_longer_filters && *prefixes_left > 0 {
                self.search(prefix, levels.clone(), prefixes_left, found);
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
            texts in prop::collection::vec("[ab$+/]{0,3}#?", 0..80),
            name in "[ab$/]{1,4}",
            position in 0..80_u64,
        ) {
            let name = TopicPath::parse(&name).unwrap();
            let mut filters = Filters::default();
            for (from, filter) in (0..).zip(texts.iter().filter_map(|text| TopicFilter::parse(text).ok())) {
                if let Some((former, _)) = filters.find(&filter) {
                    filters.end(former, from);
                }

                let options = SubscriptionOptions::default();
                filters.insert(from, SessionFilter { filter, options, from, retained_until: from, until: None });
                if from % 3 == 0 {
                    filters.end(from, from + from % 2);
                }
            }

            let is_match = |stored: &&SessionFilter| stored.filter.matches(&name);
            let applying = filters.iter().map(|(_, stored)| stored).filter(|stored| stored.positions().contains(&position));
            prop_assert_eq!(starts(filters.applying_to(&name, position)), starts(applying.filter(is_match)));
            prop_assert_eq!(starts(filters.current_matching(&name)), starts(filters.current().filter(is_match)));
        }
    }
}
