//! Matches the regular expressions of permissions, and keeps the most recently used ones in compiled form.
//!
//! A compiled expression takes about as much memory as the rest of a connection. So users with equal expressions share them, and
//! connections keep only their decisions.

use super::name_matcher::NameMatcher;
use super::simple_regex;
use super::variables::Variables;
use lru::LruCache;
use parking_lot::Mutex;
use quorate_types::NamePattern;
use std::borrow::Cow;
use std::sync::Arc;

/// The estimated memory of the cache. It holds about two thousand usual expressions.
const BYTES_MAX: usize = 48 << 20;

/// The memory that the engine adds to an expression when it first matches it.
const MATCH_CACHE_BYTES: usize = 16 << 10;

/// The matchers with their estimated memory, and the sum of that.
pub(super) struct Expressions(Mutex<(LruCache<String, Entry>, usize)>);

type Entry = (Arc<NameMatcher>, usize);

impl Default for Expressions {
    fn default() -> Self {
        Self(Mutex::new((LruCache::unbounded(), 0)))
    }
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
        if let Some((matcher, _)) = self.0.lock().0.get(regex) {
            return Arc::clone(matcher);
        }
        let matcher = Arc::new(NameMatcher::new(NamePattern::Regex(regex.to_owned())));
        let bytes = NameMatcher::cost_of_regex(regex).bytes.min(BYTES_MAX) + MATCH_CACHE_BYTES;

        let (cache, sum) = &mut *self.0.lock();
        while *sum + bytes > BYTES_MAX
            && let Some((_, (_, freed))) = cache.pop_lru()
        {
            *sum -= freed;
        }
        *sum += bytes;
        *sum -=
            cache.put(regex.to_owned(), (Arc::clone(&matcher), bytes)).map_or(0, |(_, replaced)| replaced);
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
