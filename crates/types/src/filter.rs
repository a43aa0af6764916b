//! Routing keys, and the filters that select them.
//!
//! A routing key consists of words separated by dots. A filter is usually a pattern over routing keys, as
//! in the topic exchange of AMQP 0-9-1 §3.1.3.3: `*` matches exactly one word, and `#` matches zero or more words.
//! [`FilterKind`] lists the other kinds.

use crate::text;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::fmt;
use thiserror::Error;

/// Maximum length of a routing key or filter. Equal to AMQP's short string, and short enough for a metric label.
const BYTES_MAX: usize = 255;

/// Why a routing key or a filter was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FilterError {
    /// The text is longer than the limit.
    #[error("the {kind} is {bytes} bytes long; the limit is {bytes_max}")]
    TooLong {
        /// "routing key" or "filter".
        kind: &'static str,
        /// Length of the text in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The text contains a control character.
    #[error("the {kind} {text:?} contains a control character: use printable text")]
    ControlCharacter {
        /// "routing key" or "filter".
        kind: &'static str,
        /// The invalid text.
        text: String,
    },
    /// A word contains `*` or `#` together with other characters.
    #[error(
        "the filter {filter:?} contains {word:?}: '*' and '#' must be whole words, as in 'orders.*.packed' or 'orders.#'"
    )]
    PartialWildcard {
        /// The invalid filter.
        filter: String,
        /// The word that contains the wildcard.
        word: String,
    },
    /// The filter uses the wildcards of NATS or MQTT, which would match only themselves.
    #[error(
        "the filter {filter:?} uses another broker's wildcards: write '{suggestion}', where dots separate words, '*' matches one word and '#' any number"
    )]
    ForeignWildcard {
        /// The invalid filter.
        filter: String,
        /// The pattern with the same meaning.
        suggestion: String,
    },
}

fn check(kind: &'static str, text: &str) -> Result<(), FilterError> {
    if text.len() > BYTES_MAX {
        return Err(FilterError::TooLong { kind, bytes: text.len(), bytes_max: BYTES_MAX });
    }
    if text.chars().any(char::is_control) {
        return Err(FilterError::ControlCharacter { kind, text: text.to_owned() });
    }
    Ok(())
}

/// A message's routing key: words separated by dots, at most 255 bytes, may be empty. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RoutingKey(SmolStr);

impl RoutingKey {
    /// Checks and wraps a routing key.
    ///
    /// # Errors
    /// [`FilterError`] when it is too long or has control characters.
    pub fn parse(routing_key: &str) -> Result<Self, FilterError> {
        Self::check(routing_key)?;
        Ok(Self(routing_key.into()))
    }

    /// Validates a routing key without copying it.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn check(routing_key: &str) -> Result<(), FilterError> {
        check("routing key", routing_key)
    }
}

text::checked!(RoutingKey, FilterError);

/// Separates the routing keys in a *routing key list*. No routing key contains it, so a single routing key is a valid list.
///
/// A message with several routing keys reaches each binding that matches one of them, and each queue only once.
pub const ROUTING_KEY_SEPARATOR: char = '\n';

/// The longest routing key list, in bytes.
pub const ROUTING_KEY_LIST_BYTES_MAX: usize = u16::MAX as usize;

/// Iterates over the routing keys of a [routing key list](ROUTING_KEY_SEPARATOR). There is at least one.
pub fn routing_keys(list: &str) -> impl Iterator<Item = &str> {
    list.split(ROUTING_KEY_SEPARATOR)
}

/// How a [`Filter`] compares its text with a routing key. Add new variants at the end, because the variant index is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FilterKind {
    /// The words `*` and `#` are wildcards, as in a topic exchange. Any other word, including `a*`, matches itself.
    Pattern,
    /// The routing key must equal the text, as in a direct exchange.
    Exact,
    /// Every routing key matches, as in a fanout exchange. The text only distinguishes bindings from each other.
    All,
}

/// A condition on routing keys: a text of at most 255 bytes, and its [`FilterKind`]. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Filter {
    /// The same texts are valid in filters and in routing keys.
    text: RoutingKey,
    kind: FilterKind,
}

impl Filter {
    /// The pattern that matches every routing key.
    pub const ALL: &'static str = "#";

    /// Returns the pattern [`Self::ALL`].
    pub fn match_all() -> Self {
        Self { text: RoutingKey(Self::ALL.into()), kind: FilterKind::Pattern }
    }

    /// Like [`Self::pattern`], for a text that was already checked.
    pub(crate) fn from_pattern(text: RoutingKey) -> Self {
        Self { text, kind: FilterKind::Pattern }
    }

    /// Creates a filter of any kind. The text may be empty.
    ///
    /// # Errors
    /// [`FilterError`] if the text is too long or has control characters.
    pub fn new(kind: FilterKind, text: &str) -> Result<Self, FilterError> {
        check("filter", text)?;
        Ok(Self { text: RoutingKey(text.into()), kind })
    }

    /// Creates a filter of the kind [`FilterKind::Pattern`].
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn pattern(text: &str) -> Result<Self, FilterError> {
        Self::new(FilterKind::Pattern, text)
    }

    /// Creates a filter of the kind [`FilterKind::Exact`].
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn exact(text: &str) -> Result<Self, FilterError> {
        Self::new(FilterKind::Exact, text)
    }

    /// Creates a filter of the kind [`FilterKind::All`].
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn all(text: &str) -> Result<Self, FilterError> {
        Self::new(FilterKind::All, text)
    }

    /// Parses a pattern that a person has typed. Unlike [`Self::pattern`], it refuses texts that are most likely meant as
    /// wildcards but are none: `a*`, `orders.>` and `orders/+/x`.
    ///
    /// # Errors
    /// [`FilterError`] if the text is too long, has control characters, or has such a wildcard.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        let filter = Self::pattern(text)?;

        if let Some(suggestion) = translate_foreign_wildcards(text) {
            return Err(FilterError::ForeignWildcard { filter: text.to_owned(), suggestion });
        }

        match words(text).find(|word| word.len() > 1 && word.contains(['*', '#'])) {
            Some(word) => {
                Err(FilterError::PartialWildcard { filter: text.to_owned(), word: word.to_owned() })
            }
            None => Ok(filter),
        }
    }

    /// Returns the text of the filter, without its kind.
    pub fn as_str(&self) -> &str {
        self.text.as_str()
    }

    /// Returns how the text is compared with a routing key.
    pub fn kind(&self) -> FilterKind {
        self.kind
    }

    /// Returns whether the filter is the pattern `#` or of the kind [`FilterKind::All`], so that callers can skip
    /// matching.
    pub fn matches_all(&self) -> bool {
        match self.kind {
            FilterKind::Pattern => self.as_str() == Self::ALL,
            FilterKind::Exact => false,
            FilterKind::All => true,
        }
    }

    /// Returns whether the filter matches only the routing key that equals its text.
    pub fn is_literal(&self) -> bool {
        match self.kind {
            FilterKind::Pattern => !words(self.as_str()).any(|word| word == "*" || word == "#"),
            FilterKind::Exact => true,
            FilterKind::All => false,
        }
    }

    /// Returns whether the filter matches `routing_key`.
    pub fn matches(&self, routing_key: &str) -> bool {
        match self.kind {
            FilterKind::Pattern => self.matches_as_pattern(routing_key),
            FilterKind::Exact => self.as_str() == routing_key,
            FilterKind::All => true,
        }
    }

    /// Takes O(words of filter × words of routing key) and does not allocate. On a mismatch the search backtracks to the
    /// most recent `#`, which then consumes one more word.
    fn matches_as_pattern(&self, routing_key: &str) -> bool {
        let mut filter_words = words(self.as_str());
        let mut routing_key_words = words(routing_key);
        // The filter after its most recent `#`, and the routing key after the words that this `#` has consumed.
        let mut backtrack = None;
        loop {
            let pattern = filter_words.next();
            if pattern == Some("#") {
                backtrack = Some((filter_words.clone(), routing_key_words.clone()));
                continue;
            }
            match (pattern, routing_key_words.next()) {
                (Some(pattern), Some(word)) if pattern == "*" || pattern == word => {}
                (None, None) => return true,
                _ => {
                    let Some((after_hash, unconsumed)) = &mut backtrack else { return false };
                    if unconsumed.next().is_none() {
                        return false;
                    }
                    (filter_words, routing_key_words) = (after_hash.clone(), unconsumed.clone());
                }
            }
        }
    }
}

/// Shows the text, followed by the kind unless the filter is a pattern.
impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            FilterKind::Pattern => write!(f, "{}", self.text),
            FilterKind::Exact => write!(f, "{} (exact)", self.text),
            FilterKind::All => write!(f, "{} (all)", self.text),
        }
    }
}

/// Translates a filter of NATS or MQTT into a pattern. Returns `None` if the text has none of their wildcards.
fn translate_foreign_wildcards(text: &str) -> Option<String> {
    let has_levels =
        text.contains('/') && text.split('/').any(|level| matches!(level, "+" | "#" | "*" | ">"));
    let dotted = if has_levels { text.replace('/', ".") } else { text.to_owned() };

    let translated = words(&dotted).map(|word| match word {
        "+" => "*",
        // Unlike `#`, it needs at least one word.
        ">" => "*.#",
        word => word,
    });
    Some(translated.collect::<Vec<_>>().join(".")).filter(|pattern| pattern != text)
}

/// The words of a routing key or a filter, in order. The empty text has no words.
pub fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split('.').filter(move |_| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(filter: &str, routing_key: &str) -> bool {
        Filter::pattern(filter).unwrap().matches(RoutingKey::parse(routing_key).unwrap().as_str())
    }

    /// Recursive reference implementation of [`Filter::matches`].
    fn model(f: &[&str], s: &[&str]) -> bool {
        match (f.first(), s.first()) {
            (None, None) => true,
            (Some(&"#"), _) => model(&f[1..], s) || (!s.is_empty() && model(f, &s[1..])),
            (Some(a), Some(b)) => (*a == "*" || a == b) && model(&f[1..], &s[1..]),
            _ => false,
        }
    }

    #[test]
    fn star_matches_one_word_and_hash_matches_any_number() {
        assert!(matches("orders.*.packed", "orders.7.packed"));
        assert!(!matches("orders.*.packed", "orders.packed"));
        assert!(!matches("orders.*", "orders.7.packed"));
        assert!(matches("#", ""));
        assert!(matches("#", "a.b.c"));
        assert!(matches("orders.#", "orders"));
        assert!(matches("#.packed", "packed"));
        assert!(matches("a.#.b.#.c", "a.b.b.x.c"));
        assert!(!matches("a.#.b", "a.b.c"));
        assert!(!matches("*", ""));
        assert!(matches("", ""));
        assert!(!matches("", "a"));
    }

    /// RabbitMQ splits a key at every dot, and only the empty key has no words.
    #[test]
    fn empty_words_count_but_the_empty_routing_key_has_none() {
        assert!(matches("a.*.b", "a..b"));
        assert!(matches("a.*", "a."));
        assert!(matches("*.*", "."));
        assert!(matches("#.#", ""));
        assert!(!matches("a.b", "a..b"));
        assert!(!matches("#.*.#", ""));
        assert!(!matches("", "."));
    }

    #[test]
    fn wildcard_inside_a_word_is_literal() {
        assert!(matches("a*.#", "a*.b"));
        assert!(!matches("a*.#", "ab.b"));
    }

    #[test]
    fn only_patterns_have_wildcards() {
        let exact = Filter::exact("#").unwrap();
        assert!(exact.matches("#") && !exact.matches("a") && !exact.matches_all());

        let all = Filter::all("a").unwrap();
        assert!(all.matches("b") && all.matches("") && all.matches_all());
        assert_ne!(all, Filter::all("b").unwrap());
    }

    #[test]
    fn invalid_filters_and_routing_keys_are_refused() {
        assert!(matches!(Filter::parse("orders.a*"), Err(FilterError::PartialWildcard { .. })));
        assert!(matches!(Filter::parse("orders.##"), Err(FilterError::PartialWildcard { .. })));
        assert!(matches!(Filter::parse(&"x".repeat(256)), Err(FilterError::TooLong { .. })));
        assert!(matches!(RoutingKey::parse("a\n"), Err(FilterError::ControlCharacter { .. })));
    }

    #[test]
    fn wildcards_of_other_brokers_are_refused_only_in_typed_filters() {
        for (text, suggestion) in [
            ("orders.>", "orders.*.#"),
            ("orders/+/x", "orders.*.x"),
            ("orders/#", "orders.#"),
            ("a.+", "a.*"),
        ] {
            let expected =
                FilterError::ForeignWildcard { filter: text.into(), suggestion: suggestion.into() };
            assert_eq!(Filter::parse(text), Err(expected));
            assert!(matches(text, text) && !matches(text, "orders.7.x"), "a binding key of AMQP is literal");
        }

        for text in ["", "c++.#", "image/png.*", "a->b", "a..b"] {
            assert!(Filter::parse(text).is_ok(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn matching_agrees_with_the_reference_implementation(
            f in prop::collection::vec(prop::sample::select(vec!["a", "b", "*", "#"]), 0..7),
            s in prop::collection::vec(prop::sample::select(vec!["a", "b"]), 0..9),
        ) {
            prop_assert_eq!(matches(&f.join("."), &s.join(".")), model(&f, &s));
        }
    }
}
