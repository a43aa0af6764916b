//! Finds the bindings that match a message, without comparing the message with each binding.
//!
//! The headers that bindings require form a trie. A binding that needs all of its headers is at the end of their path, in sorted
//! order. A binding that needs any of them has one short path for each. A search follows only the headers that the message has.

use super::binding_cost::BindingCost;
use super::hash::BucketCache;
use super::routing_key_index::{RoutingKeyIndex, Target};
use super::take_steps;
use quorate_types::message::{Header, Headers};
use quorate_types::{Filter, MatchRule, Selector};

/// An index of a topic's bindings. Rebuilt from them on load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BindingIndex {
    root: Node,
    /// The number of headers in all bindings.
    header_count: u64,
    pub(crate) cost: BindingCost,
    pub(super) buckets: BucketCache,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Node {
    /// The bindings that need no further header.
    routing_keys: RoutingKeyIndex,
    /// In the order of their headers.
    children: Vec<(Header<'static>, Node)>,
}

impl BindingIndex {
    pub(crate) fn insert(&mut self, selector: &Selector, target: Target) {
        self.cost.add(BindingCost::of(selector));
        self.buckets = BucketCache::default();
        for path in paths(selector) {
            self.header_count += path.len() as u64;
            self.root.insert(&path, &selector.filter, target);
        }
    }

    /// Undoes one [`Self::insert`] with the same arguments.
    pub(crate) fn remove(&mut self, selector: &Selector, target: Target) {
        self.cost.subtract(BindingCost::of(selector));
        self.buckets = BucketCache::default();
        for path in paths(selector) {
            self.header_count -= path.len() as u64;
            self.root.remove(&path, &selector.filter, target);
        }
    }

    /// The bindings that need no header.
    pub(super) fn without_headers(&self) -> &RoutingKeyIndex {
        &self.root.routing_keys
    }

    pub(crate) fn header_count(&self) -> u64 {
        self.header_count
    }

    /// The most bindings that match a message with one routing key.
    pub(crate) fn matches_max(&self) -> u64 {
        self.without_headers().matches_max() + self.header_count
    }

    /// The words of patterns that a search visits at most once.
    pub(crate) fn fixed_words(&self) -> u64 {
        self.cost.fixed_words + self.without_headers().shapes().fixed_words
    }

    /// The words of patterns that a search can visit for each word of the routing key.
    pub(crate) fn floating_words(&self) -> u64 {
        self.cost.floating_words + self.without_headers().shapes().floating_words
    }

    /// The other bindings whose conditions these headers meet. `None` if `steps_left` does not suffice.
    pub(super) fn with_headers(
        &self,
        headers: &Headers<'_>,
        steps_left: &mut u64,
    ) -> Option<Vec<&RoutingKeyIndex>> {
        let mut found = Vec::new();
        self.root.search(headers, &mut found, steps_left)?;
        Some(found)
    }
}

fn paths(selector: &Selector) -> Vec<Vec<&Header<'static>>> {
    let Some(condition) = &selector.headers else { return vec![Vec::new()] };

    match condition.rule() {
        MatchRule::All => vec![condition.headers().collect()],
        MatchRule::Any => condition.headers().map(|header| vec![header]).collect(),
    }
}

impl Node {
    fn find(&self, header: &Header<'_>) -> Result<usize, usize> {
        self.children.binary_search_by(|(own, _)| Header::cmp(own, header))
    }

    fn insert(&mut self, path: &[&Header<'static>], filter: &Filter, target: Target) {
        let Some((&header, rest)) = path.split_first() else {
            return self.routing_keys.insert(filter, target);
        };

        let index = self.find(header).unwrap_or_else(|index| {
            // Most nodes have one child.
            if self.children.is_empty() {
                self.children.reserve_exact(1);
            }
            self.children.insert(index, (header.clone(), Self::default()));
            index
        });
        self.children[index].1.insert(rest, filter, target);
    }

    fn remove(&mut self, path: &[&Header<'static>], filter: &Filter, target: Target) {
        let Some((header, rest)) = path.split_first() else {
            return self.routing_keys.remove(filter, target);
        };
        let Ok(index) = self.find(header) else { return };

        let (_, child) = &mut self.children[index];
        child.remove(rest, filter, target);
        if *child == Self::default() {
            self.children.remove(index);
        }
    }

    /// Looks up the items of the shorter list in the longer one, because clients choose the lengths of both.
    fn search<'a>(
        &'a self,
        headers: &Headers<'_>,
        found: &mut Vec<&'a RoutingKeyIndex>,
        steps_left: &mut u64,
    ) -> Option<()> {
        let present = headers.as_slice();
        take_steps(steps_left, self.children.len().min(present.len()) as u64)?;

        let matching: Vec<_> = if self.children.len() < present.len() {
            self.children.iter().filter(|(header, _)| headers.contains(header)).collect()
        } else {
            present.iter().filter_map(|header| self.children.get(self.find(header).ok()?)).collect()
        };

        for (_, child) in matching {
            found.push(&child.routing_keys);
            child.search(headers, found, steps_left)?;
        }
        Some(())
    }
}
