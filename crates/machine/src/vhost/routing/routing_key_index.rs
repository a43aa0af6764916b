//! Finds the filters that match a routing key without comparing the routing key with each filter.
//!
//! Filters without wildcards are looked up by their text. All others form a trie of words. A search walks the trie with
//! the words of the routing key and also follows the branches for `*` (one word) and `#` (zero or more words). The cost of
//! a search depends on the filters that match a prefix of the routing key, not on the number of bindings.

use super::shapes::{Shapes, TargetCounts, has_fixed_shape};
use quorate_types::{Filter, QueueId, TopicId, words};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Where a filter sends messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Target {
    Queue(QueueId),
    Topic(TopicId),
}

/// An index of a topic's filters. Rebuilt from the topic's bindings on load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoutingKeyIndex {
    /// Targets of the filters that match every routing key.
    all: Targets,
    /// Targets of filters without wildcards.
    literal: BTreeMap<Box<str>, Targets>,
    /// Targets of all other filters.
    patterns: Node,
    /// The shapes of the patterns that have a fixed one.
    shapes: Shapes,
    /// Number of the other bindings in `patterns`.
    shapeless_count: u64,
    literal_sizes: TargetCounts,
}

/// Sorted targets, each with the number of its bindings that use this filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Targets(Vec<(Target, u32)>);

/// A trie node: the filters that begin with the same words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// Targets of the filter that ends at this node.
    targets: Targets,
    /// Filters that continue with a literal word, in the order of the words.
    literal: Vec<(Box<str>, Node)>,
    /// Filters that continue with `*`.
    star: Option<Box<Node>>,
    /// Filters that continue with `#`.
    hash: Option<Box<Node>>,
}

/// Buffers that are reused across searches to avoid allocations.
#[derive(Default)]
pub(crate) struct SearchBuffers<'a> {
    reached: Vec<SearchState<'a>>,
    next: Vec<SearchState<'a>>,
}

/// A node that a search has reached.
#[derive(Clone, Copy)]
struct SearchState<'a> {
    node: &'a Node,
    /// The node was reached through `#`, which can consume any number of further words.
    repeats: bool,
}

impl RoutingKeyIndex {
    pub(crate) fn insert(&mut self, filter: &Filter, target: Target) {
        if filter.matches_all() {
            self.all.insert(target);
        } else if filter.is_literal() {
            self.change_literal(filter.as_str(), |targets| targets.insert(target));
        } else {
            let path = path(filter);
            self.shapeless_count += u64::from(!has_fixed_shape(&path));
            self.change_pattern(&path, |root| root.insert(&mut path.iter().copied(), target));
        }
    }

    /// Undoes one [`Self::insert`] with the same arguments.
    pub(crate) fn remove(&mut self, filter: &Filter, target: Target) {
        if filter.matches_all() {
            self.all.remove(target);
        } else if filter.is_literal() {
            self.change_literal(filter.as_str(), |targets| targets.remove(target));
        } else {
            let path = path(filter);
            self.shapeless_count -= u64::from(!has_fixed_shape(&path));
            self.change_pattern(&path, |root| root.remove(&mut path.iter().copied(), target));
        }
    }

    /// Changes the targets of a literal filter, and updates `literal_sizes`.
    fn change_literal(&mut self, text: &str, change: impl FnOnce(&mut Targets)) {
        let targets = self.literal.entry(text.into()).or_default();
        let old_size = targets.0.len();
        change(targets);
        let new_size = targets.0.len();

        self.literal_sizes.change(old_size, new_size);
        if new_size == 0 {
            self.literal.remove(text);
        }
    }

    /// Changes the targets of a pattern in the trie, and updates `shapes`.
    fn change_pattern(&mut self, path: &[&str], change: impl FnOnce(&mut Node)) {
        let old_size = self.patterns.target_count(path);
        change(&mut self.patterns);

        if has_fixed_shape(path) {
            self.shapes.change(path, old_size, self.patterns.target_count(path));
        }
    }

    pub(super) fn shapes(&self) -> &Shapes {
        &self.shapes
    }

    /// The most targets that one routing key can match. A routing key equals only one literal text, so a topic with a
    /// different literal filter for each queue has a small bound.
    pub(crate) fn matches_max(&self) -> u64 {
        self.all.0.len() as u64
            + self.literal_sizes.highest()
            + self.shapes.matches_max
            + self.shapeless_count
    }

    /// Targets that receive every message, in order.
    pub(crate) fn match_all_targets(&self) -> impl ExactSizeIterator<Item = Target> {
        self.all.0.iter().map(|(target, _)| *target)
    }

    /// Whether the filter of any binding depends on the routing key.
    pub(crate) fn depends_on_routing_key(&self) -> bool {
        !self.literal.is_empty() || !self.patterns.is_empty()
    }

    /// Adds the targets of all filters that match the routing key to `matches`, except [`Self::match_all_targets`]. A target is
    /// added once for each matching filter. Returns the number of steps (nodes visited and targets added), and stops
    /// early after about `steps_max`, in which case `matches` is incomplete.
    pub(crate) fn search<'a>(
        &'a self,
        routing_key: &str,
        steps_max: u64,
        buffers: &mut SearchBuffers<'a>,
        matches: &mut Vec<Target>,
    ) -> u64 {
        let initial_len = matches.len();
        let mut steps = 1;
        if let Some(targets) = self.literal.get(routing_key) {
            targets.add_to(matches);
        }
        if !self.patterns.is_empty() {
            steps += self.patterns.search(routing_key, steps_max, buffers, matches);
        }
        steps + (matches.len() - initial_len) as u64
    }
}

/// The words of a pattern in the trie. Adjacent wildcards become their `*`, followed by at most one `#`. That matches the same
/// routing keys, and a search need not try every way to divide words among several `#`.
pub(super) fn path(filter: &Filter) -> Vec<&str> {
    let mut path = Vec::new();

    for word in words(filter.as_str()) {
        match (path.last(), word) {
            (Some(&"#"), "#") => {}
            (Some(&"#"), "*") => path.insert(path.len() - 1, word),
            _ => path.push(word),
        }
    }

    path
}

impl Targets {
    fn insert(&mut self, target: Target) {
        match self.0.binary_search_by_key(&target, |(target, _)| *target) {
            Ok(index) => self.0[index].1 += 1,
            Err(index) => {
                // Most filters have one target, and there may be millions of them.
                if self.0.is_empty() {
                    self.0.reserve_exact(1);
                }
                self.0.insert(index, (target, 1));
            }
        }
    }

    fn remove(&mut self, target: Target) {
        let Ok(index) = self.0.binary_search_by_key(&target, |(target, _)| *target) else { return };
        self.0[index].1 -= 1;
        if self.0[index].1 == 0 {
            self.0.remove(index);
        }
    }

    fn add_to(&self, matches: &mut Vec<Target>) {
        matches.extend(self.0.iter().map(|(target, _)| *target));
    }
}

impl Node {
    fn is_empty(&self) -> bool {
        self.targets.0.is_empty() && self.literal.is_empty() && self.star.is_none() && self.hash.is_none()
    }

    fn find(&self, word: &str) -> Result<usize, usize> {
        self.literal.binary_search_by(|(literal, _)| (**literal).cmp(word))
    }

    /// Number of targets of the filter with these words.
    fn target_count(&self, words: &[&str]) -> usize {
        let end = words.iter().try_fold(self, |node, word| match *word {
            "*" => node.star.as_deref(),
            "#" => node.hash.as_deref(),
            word => node.find(word).ok().map(|index| &node.literal[index].1),
        });

        end.map_or(0, |node| node.targets.0.len())
    }

    fn insert(&mut self, words: &mut dyn Iterator<Item = &str>, target: Target) {
        let next = match words.next() {
            None => return self.targets.insert(target),
            Some("*") => self.star.get_or_insert_default(),
            Some("#") => self.hash.get_or_insert_default(),
            Some(word) => {
                let at = self.find(word).unwrap_or_else(|at| {
                    if self.literal.is_empty() {
                        self.literal.reserve_exact(1);
                    }
                    self.literal.insert(at, (word.into(), Self::default()));
                    at
                });
                &mut self.literal[at].1
            }
        };
        next.insert(words, target);
    }

    fn remove(&mut self, words: &mut dyn Iterator<Item = &str>, target: Target) {
        let branch = match words.next() {
            None => return self.targets.remove(target),
            Some("*") => &mut self.star,
            Some("#") => &mut self.hash,
            Some(word) => {
                let Ok(index) = self.find(word) else { return };
                self.literal[index].1.remove(words, target);
                if self.literal[index].1.is_empty() {
                    self.literal.remove(index);
                }
                return;
            }
        };
        if let Some(node) = branch {
            node.remove(words, target);
        }
        branch.take_if(|node| node.is_empty());
    }

    /// Implements [`RoutingKeyIndex::search`] for the trie: advances the set of reached nodes by one word at a time.
    fn search<'a>(
        &'a self,
        routing_key: &str,
        steps_max: u64,
        SearchBuffers { reached, next }: &mut SearchBuffers<'a>,
        matches: &mut Vec<Target>,
    ) -> u64 {
        let mut steps = 0;
        reached.clear();
        next.clear();
        SearchState { node: self, repeats: false }.add_to(reached);
        for word in words(routing_key) {
            for state in reached.drain(..) {
                state.advance(word, next);
            }
            // A `#` can reach the same node by several paths. Without deduplication a search could take exponential
            // time.
            if next.len() > 1 {
                next.sort_unstable_by_key(SearchState::address);
                next.dedup_by_key(|state| state.address());
            }
            steps += next.len() as u64 + 1;
            if next.is_empty() || steps > steps_max {
                return steps;
            }
            std::mem::swap(reached, next);
        }
        reached.iter().for_each(|state| state.node.targets.add_to(matches));
        steps
    }
}

impl<'a> SearchState<'a> {
    /// Adds this node and the `#` nodes that follow it, because `#` can match zero words.
    fn add_to(self, reached: &mut Vec<Self>) {
        let next = |state: &Self| state.node.hash.as_deref().map(|node| Self { node, repeats: true });
        reached.extend(std::iter::successors(Some(self), next));
    }

    /// Adds the nodes that are reached by consuming one more word.
    fn advance(self, word: &str, next: &mut Vec<Self>) {
        if self.repeats {
            next.push(self);
        }
        if let Ok(index) = self.node.find(word) {
            Self { node: &self.node.literal[index].1, repeats: false }.add_to(next);
        }
        if let Some(node) = &self.node.star {
            Self { node, repeats: false }.add_to(next);
        }
    }

    /// Identifies the node for deduplication. Address order cannot affect the result, because all reached nodes are
    /// visited.
    fn address(&self) -> usize {
        std::ptr::from_ref(self.node).addr()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quorate_types::FilterKind;

    fn kind() -> impl Strategy<Value = FilterKind> {
        prop_oneof![8 => Just(FilterKind::Pattern), 3 => Just(FilterKind::Exact), 1 => Just(FilterKind::All)]
    }

    fn text(words: &'static [&'static str], most: usize) -> impl Strategy<Value = String> {
        prop::collection::vec(prop::sample::select(words), 0..most).prop_map(|words| words.join("."))
    }

    fn find(index: &RoutingKeyIndex, routing_key: &str) -> Vec<Target> {
        let mut found: Vec<Target> = index.match_all_targets().collect();
        index.search(routing_key, u64::MAX, &mut SearchBuffers::default(), &mut found);
        found.sort_unstable();
        found.dedup();
        found
    }

    proptest! {
        #[test]
        fn index_agrees_with_comparing_each_filter(
            changes in prop::collection::vec((text(&["a", "b", "", "*", "#"], 6), kind(), 0..6u64, prop::bool::weighted(0.7)), 0..40),
            routing_keys in prop::collection::vec(text(&["a", "b", "c", "", "*"], 7), 1..8),
        ) {
            let mut bound: Vec<(Filter, Target)> = Vec::new();
            let mut index = RoutingKeyIndex::default();
            for (filter, kind, number, is_new) in changes {
                let filter = Filter::new(kind, &filter).unwrap();
                let target = match number % 2 {
                    0 => Target::Queue(QueueId::new(number)),
                    _ => Target::Topic(TopicId::new(number)),
                };
                if is_new {
                    index.insert(&filter, target);
                    bound.push((filter, target));
                } else if let Some(at) = bound.iter().position(|one| one.1 == target) {
                    let (filter, target) = bound.swap_remove(at);
                    index.remove(&filter, target);
                }
            }
            for routing_key in &routing_keys {
                let matching = bound.iter().filter(|(filter, _)| filter.matches(routing_key));
                let mut expected: Vec<Target> = matching.map(|(_, target)| *target).collect();
                expected.sort_unstable();
                expected.dedup();
                prop_assert!(expected.len() as u64 <= index.matches_max());
                prop_assert_eq!(find(&index, routing_key), expected, "{}", routing_key);
            }
            for (filter, target) in bound {
                index.remove(&filter, target);
            }
            prop_assert_eq!(index, RoutingKeyIndex::default());
        }
    }

    #[test]
    fn search_cost_does_not_depend_on_number_of_bindings() {
        let mut index = RoutingKeyIndex::default();
        for number in 0..20_000 {
            for filter in [format!("*.*.*.*.x{number}"), format!("orders.{number}"), format!("#.{number}.eu")]
            {
                index.insert(&Filter::parse(&filter).unwrap(), Target::Queue(QueueId::new(number)));
            }
        }
        for (routing_key, matches) in [("a.b.c.d.x7", 1), ("orders.8", 1), ("a.b.9.eu", 1), ("a.b.c.d.e", 0)]
        {
            let mut found = Vec::new();
            let steps = index.search(routing_key, u64::MAX, &mut SearchBuffers::default(), &mut found);
            assert_eq!(found.len(), matches, "{routing_key}");
            assert!(steps < 30, "{routing_key}: {steps}");
        }
    }

    #[test]
    fn bound_does_not_grow_with_patterns_of_one_shape() {
        let mut index = RoutingKeyIndex::default();
        for number in 0..1_000 {
            for filter in [format!("devices.{number}.#"), format!("*.{number}.set")] {
                index.insert(&Filter::parse(&filter).unwrap(), Target::Queue(QueueId::new(number)));
            }
        }

        assert_eq!(index.matches_max(), 2);
        assert_eq!([index.shapes.fixed_words, index.shapes.floating_words], [5, 1]);
    }

    #[test]
    fn search_with_many_near_matches_stops_at_the_step_limit() {
        let mut index = RoutingKeyIndex::default();
        let target = Target::Queue(QueueId::new(1));
        for bits in 0..4_096 {
            let words = (0..12).map(|bit| if bits >> bit & 1 == 0 { "a" } else { "*" }).collect::<Vec<_>>();
            let filter = format!("#.{}.end", words.join("."));
            index.insert(&Filter::parse(&filter).unwrap(), target);
        }
        let routing_key = ["a"; 120].join(".");
        let mut found = Vec::new();
        assert!(index.search(&routing_key, u64::MAX, &mut SearchBuffers::default(), &mut found) > 100_000);
        let steps = index.search(&routing_key, 1_000, &mut SearchBuffers::default(), &mut found);
        assert!(steps > 1_000 && steps < 10_000, "{steps}");
        assert!(found.is_empty());
    }
}
