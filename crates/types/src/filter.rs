//! Subjects, and the filters that select them.
//!
//! A subject is the routing key of a message: words separated by dots. A filter is a pattern over subjects, as in the
//! topic exchange of AMQP 0-9-1 §3.1.3.3: `*` matches exactly one word, and `#` matches zero or more words.

use crate::text;
use smol_str::SmolStr;
use thiserror::Error;

/// Maximum length of a subject or filter. Equal to AMQP's short string, and short enough for a metric label.
const BYTES_MAX: usize = 255;

/// Why a subject or a filter was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FilterError {
    /// The text is longer than the limit.
    #[error("the {kind} is {bytes} bytes long; the limit is {bytes_max}")]
    TooLong {
        /// "subject" or "filter".
        kind: &'static str,
        /// Length of the text in bytes.
        bytes: usize,
        /// Maximum length in bytes.
        bytes_max: usize,
    },
    /// The text contains a control character.
    #[error("the {kind} {text:?} contains a control character: use printable text")]
    ControlCharacter {
        /// "subject" or "filter".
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
pub struct Subject(SmolStr);

impl Subject {
    /// Checks and wraps a subject.
    ///
    /// # Errors
    /// [`FilterError`] when it is too long or has control characters.
    pub fn parse(subject: &str) -> Result<Self, FilterError> {
        Self::check(subject)?;
        Ok(Self(subject.into()))
    }

    /// Validates a subject without copying it.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn check(subject: &str) -> Result<(), FilterError> {
        check("subject", subject)
    }
}

text::checked!(Subject, FilterError);

/// A pattern over subjects, at most 255 bytes. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Filter(SmolStr);

impl Filter {
    /// The filter that matches every subject.
    pub const ALL: &'static str = "#";

    /// Returns the filter [`Self::ALL`].
    pub fn all() -> Self {
        Self(Self::ALL.into())
    }

    /// Checks and wraps a filter.
    ///
    /// # Errors
    /// [`FilterError`] when it is too long, has control characters, or has a wildcard inside a word.
    pub fn parse(filter: &str) -> Result<Self, FilterError> {
        check("filter", filter)?;
        let partial_wildcard = filter.split('.').find(|w| w.len() > 1 && w.contains(['*', '#']));
        if let Some(word) = partial_wildcard {
            return Err(FilterError::PartialWildcard { filter: filter.to_owned(), word: word.to_owned() });
        }
        Ok(Self(filter.into()))
    }

    /// Returns whether the filter is `#`, so that callers can skip matching.
    pub fn matches_all(&self) -> bool {
        &*self.0 == Self::ALL
    }

    /// Returns whether the filter matches `subject`.
    ///
    /// Takes O(words of filter × words of subject) and does not allocate. On a mismatch the search backtracks to the
    /// most recent `#`, which then consumes one more word.
    pub fn matches(&self, subject: &str) -> bool {
        let (mut filter_words, mut subject_words) = (words(&self.0), words(subject));
        // The filter after its most recent `#`, and the subject after the words that this `#` has consumed.
        let mut backtrack = None;
        loop {
            let pattern = filter_words.next();
            if pattern == Some("#") {
                backtrack = Some((filter_words.clone(), subject_words.clone()));
                continue;
            }
            match (pattern, subject_words.next()) {
                (Some(pattern), Some(word)) if pattern == "*" || pattern == word => {}
                (None, None) => return true,
                _ => {
                    let Some((after_hash, unconsumed)) = &mut backtrack else { return false };
                    if unconsumed.next().is_none() {
                        return false;
                    }
                    (filter_words, subject_words) = (after_hash.clone(), unconsumed.clone());
                }
            }
        }
    }
}

text::checked!(Filter, FilterError);

/// The words of a subject or a filter, in order. The empty text has no words.
pub fn words(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split('.').filter(move |_| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(filter: &str, subject: &str) -> bool {
        Filter::parse(filter).unwrap().matches(Subject::parse(subject).unwrap().as_str())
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

    #[test]
    fn invalid_filters_and_subjects_are_refused() {
        assert!(matches!(Filter::parse("orders.a*"), Err(FilterError::PartialWildcard { .. })));
        assert!(matches!(Filter::parse("orders.##"), Err(FilterError::PartialWildcard { .. })));
        assert!(matches!(Filter::parse(&"x".repeat(256)), Err(FilterError::TooLong { .. })));
        assert!(matches!(Subject::parse("a\n"), Err(FilterError::ControlCharacter { .. })));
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
