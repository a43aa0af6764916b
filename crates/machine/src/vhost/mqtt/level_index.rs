//! Finds the retained messages that can match a filter with wildcards, without visiting the others.
//!
//! A name has a *term* for each of its levels, and one for their number. A filter has the terms that all of its matches have. So its
//! matches are in the intersection of the offsets of its terms.

use quorate_types::mqtt::{TopicFilter, TopicPath};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Further levels have no terms, which limits the memory and the work for one name.
const LEVELS_MAX: usize = 16;

/// The memory of one term of one name, in a tree whose nodes are about half full.
const TERM_BYTES: u64 = 32;

/// Cost in steps of finding the next offset of a term.
const STEPS_PER_SEEK: u64 = 2;

/// A hash. It affects the number of steps, so every release must compute it alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Term(u64);

/// The offsets of the retained messages, by the terms of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LevelIndex {
    offsets: BTreeSet<(Term, u64)>,
}

/// The result of a search.
#[derive(Default)]
pub(crate) struct Found {
    /// In ascending order.
    pub(crate) offsets: Vec<u64>,
    pub(crate) steps: u64,
}

impl LevelIndex {
    pub(super) fn memory_bytes(name: &TopicPath) -> u64 {
        TERM_BYTES * (1 + name.as_str().split('/').take(LEVELS_MAX).count() as u64)
    }

    pub(super) fn insert(&mut self, name: &TopicPath, offset: u64) {
        self.offsets.extend(terms(name.as_str()).map(|term| (term, offset)));
    }

    pub(super) fn remove(&mut self, name: &TopicPath, offset: u64) {
        for term in terms(name.as_str()) {
            self.offsets.remove(&(term, offset));
        }
    }

    /// The messages that have all terms of a filter. Some may not match it. `None` if the filter has no term, such as `#`.
    pub(super) fn candidates(&self, filter: &TopicFilter) -> Option<Found> {
        let terms = Vec::from_iter(terms(filter.pattern()));
        let mut found = (!terms.is_empty()).then(Found::default)?;
        let mut candidate = 0;
        let mut agreeing = 0;

        // Each term in turn moves the candidate to its next offset, until all terms have the same one.
        for &term in terms.iter().cycle() {
            found.steps += STEPS_PER_SEEK;
            let Some(&(_, offset)) = self.offsets.range((term, candidate)..=(term, u64::MAX)).next() else {
                break;
            };

            agreeing = if offset == candidate { agreeing + 1 } else { 1 };
            candidate = offset;

            if agreeing == terms.len() {
                found.offsets.push(candidate);
                candidate += 1;
                agreeing = 0;
            }
        }
        Some(found)
    }
}

/// The terms of a name or of a filter.
fn terms(text: &str) -> impl Iterator<Item = Term> {
    let term = |level: &str, depth: usize| Term(xxh3_64_with_seed(level.as_bytes(), depth as u64));
    let levels = text.split('/');

    // No level contains a slash.
    let length = (!text.ends_with('#')).then(|| term("/", levels.clone().count()));
    let literal = levels.take(LEVELS_MAX).enumerate().filter(|(_, level)| !matches!(*level, "+" | "#"));

    literal.map(move |(depth, level)| term(level, depth)).chain(length)
}
