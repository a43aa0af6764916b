//! Matches the regular expressions of permissions, and keeps the most recently used ones in compiled form.
//!
//! A compiled expression takes about as much memory as the rest of a connection. So users with equal expressions share them, and
//! connections keep only their decisions.

use super::name_matcher::NameMatcher;
use super::simple_regex;
use super::variables::Variables;
use parking_lot::Mutex;
use quorate_types::NamePattern;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The estimated memory of one generation. It holds about a thousand usual expressions.
const GENERATION_BYTES_MAX: usize = 24 << 20;

/// The memory that the engine adds to an expression when it first matches it.
const MATCH_CACHE_BYTES: usize = 16 << 10;

/// A cache with two generations. When the newer one is full, the older one is dropped.
#[derive(Default)]
pub(super) struct Expressions(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    newer: BTreeMap<String, Entry>,
    newer_bytes: usize,
    older: BTreeMap<String, Entry>,
}

struct Entry {
    matcher: Arc<NameMatcher>,
    bytes: usize,
}

impl Expressions {
    /// Replaces the variables of a regular expression, and returns whether it finds a match in the text.
    pub(super) fn matches(&self, regex: &str, variables: Variables<'_>, text: &str) -> bool {
        let regex = variables.in_regex(regex);
        let is_in_class = |class: &str, character: &str| self.get(class).matches(character);

        let simple =
            matches!(regex, Cow::Owned(_)).then(|| simple_regex::matches(&regex, text, &is_in_class));
        simple.flatten().unwrap_or_else(|| self.get(&regex).matches(text))
    }

    /// The matcher for a regular expression. It is compiled by its first match, while the cache is not locked.
    fn get(&self, regex: &str) -> Arc<NameMatcher> {
        let older = {
            let mut generations = self.0.lock();
            if let Some(entry) = generations.newer.get(regex) {
                return Arc::clone(&entry.matcher);
            }
            generations.older.remove(regex)
        };

        let entry = older.unwrap_or_else(|| Entry {
            matcher: Arc::new(NameMatcher::new(NamePattern::Regex(regex.to_owned()))),
            bytes: NameMatcher::cost_of_regex(regex).bytes.saturating_add(MATCH_CACHE_BYTES),
        });
        let matcher = Arc::clone(&entry.matcher);

        let mut generations = self.0.lock();
        if generations.newer_bytes >= GENERATION_BYTES_MAX {
            generations.older = std::mem::take(&mut generations.newer);
            generations.newer_bytes = 0;
        }
        generations.newer_bytes = generations.newer_bytes.saturating_add(entry.bytes);
        generations.newer.insert(regex.to_owned(), entry);

        matcher
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expression_in_use_outlasts_those_of_many_devices() {
        let expressions = Expressions::default();
        let shared = expressions.get("^orders");
        let first_device = expressions.get("^device-0$");

        for device in 1..5_000 {
            expressions.get(&format!("^device-{device}$"));
            assert!(Arc::ptr_eq(&shared, &expressions.get("^orders")));
        }
        assert_eq!(Arc::strong_count(&first_device), 1, "the cache has dropped it");
    }
}
