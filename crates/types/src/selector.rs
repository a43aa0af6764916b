//! Selectors decide which messages a binding routes: by subject, and optionally by headers, like RabbitMQ's headers
//! exchange.

use crate::{Filter, subjects};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use thiserror::Error;

/// The condition of a binding. A message must match both the subject filter and the header condition, if any.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Selector {
    /// The filter that the subject must match.
    pub filter: Filter,
    /// The condition on headers; `None` accepts any headers.
    pub headers: Option<HeaderMatch>,
}

impl Selector {
    /// Returns whether the selector matches every message, so that callers can skip matching.
    pub fn matches_all(&self) -> bool {
        self.headers.is_none() && self.filter.matches_all()
    }

    /// Returns whether a message with this [subject list](crate::SUBJECT_SEPARATOR) and these headers matches.
    pub fn matches<'a>(
        &self,
        subject_list: &str,
        headers: impl Iterator<Item = (&'a str, &'a [u8])>,
    ) -> bool {
        subjects(subject_list).any(|subject| self.filter.matches(subject))
            && self.headers.as_ref().is_none_or(|condition| condition.matches(headers))
    }
}

impl From<Filter> for Selector {
    fn from(filter: Filter) -> Self {
        Self { filter, headers: None }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.filter.fmt(f)?;
        self.headers.as_ref().map_or(Ok(()), |headers| write!(f, " with {headers}"))
    }
}

/// A condition on headers: a message must have all, or any, of a set of name-value pairs and names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "SerializedHeaderMatch")]
pub struct HeaderMatch {
    rule: MatchRule,
    pairs: BTreeSet<(String, Bytes)>,
    /// Headers that match with any value.
    names: BTreeSet<String>,
}

/// How many pairs of a [`HeaderMatch`] a message must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MatchRule {
    /// Every pair.
    #[default]
    All,
    /// At least one pair.
    Any,
}

/// Why a header condition is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HeaderMatchError {
    /// There are no pairs, or too many.
    #[error(
        "the selector has {count} headers: give 1 to {max}, or omit the header condition to select by subject only"
    )]
    Count {
        /// Number of distinct pairs given.
        count: usize,
        /// Maximum number of pairs.
        max: usize,
    },
    /// A name is empty, or a name or value is too long.
    #[error("the header {name:?} has a name of {} bytes and a value of {value_bytes} bytes: a name must have 1 to {max} bytes, a value at most {max}", name.len())]
    Length {
        /// The header's name.
        name: String,
        /// Length of the value in bytes.
        value_bytes: usize,
        /// Maximum length of a name or value in bytes.
        max: usize,
    },
}

impl HeaderMatch {
    /// Maximum distinct pairs in one condition. Small, because every candidate message is compared with all of them.
    pub const PAIRS_MAX: usize = 16;
    /// Maximum length of a name or value, the same as for a filter. Small, because the pairs are replicated state.
    pub const BYTES_MAX: usize = 255;

    /// Creates a condition from name-value pairs.
    ///
    /// # Errors
    /// [`HeaderMatchError`] if there are no pairs or too many, or if a name or value has an invalid length.
    pub fn new(
        rule: MatchRule,
        pairs: impl IntoIterator<Item = (String, Bytes)>,
    ) -> Result<Self, HeaderMatchError> {
        let condition = Self::with_names(rule, pairs, [])?;
        if condition.pairs.is_empty() {
            return Err(HeaderMatchError::Count { count: 0, max: Self::PAIRS_MAX });
        }

        Ok(condition)
    }

    /// Creates a condition from name-value pairs, and from the names of headers that may have any value. Without both,
    /// [`MatchRule::All`] matches every message, and [`MatchRule::Any`] matches none.
    ///
    /// # Errors
    /// [`HeaderMatchError`] if there are too many pairs and names, or if a name or value has an invalid length.
    pub fn with_names(
        rule: MatchRule,
        pairs: impl IntoIterator<Item = (String, Bytes)>,
        names: impl IntoIterator<Item = String>,
    ) -> Result<Self, HeaderMatchError> {
        let pairs: BTreeSet<(String, Bytes)> = pairs.into_iter().collect();
        let names: BTreeSet<String> = names.into_iter().collect();

        let count = pairs.len() + names.len();
        if count > Self::PAIRS_MAX {
            return Err(HeaderMatchError::Count { count, max: Self::PAIRS_MAX });
        }

        let max = Self::BYTES_MAX;
        let sizes = pairs.iter().map(|(name, value)| (name, value.len()));
        for (name, value_bytes) in sizes.chain(names.iter().map(|name| (name, 0))) {
            if !(1..=max).contains(&name.len()) || value_bytes > max {
                return Err(HeaderMatchError::Length { name: name.clone(), value_bytes, max });
            }
        }

        Ok(Self { rule, pairs, names })
    }

    /// Returns the names of the headers that match with any value, in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }

    /// Returns whether a message must have all pairs or any of them.
    pub fn rule(&self) -> MatchRule {
        self.rule
    }

    /// Returns the name-value pairs in sorted order.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        self.pairs.iter().map(|(name, value)| (name.as_str(), value))
    }

    /// Returns whether the headers satisfy the condition. If a name occurs several times, any of its values can match.
    fn matches<'a>(&self, headers: impl Iterator<Item = (&'a str, &'a [u8])>) -> bool {
        // A bit for each pair and each name that was found.
        let all_bits = (1u32 << (self.pairs.len() + self.names.len())) - 1;
        let mut matched_bits = 0u32;

        for (name, value) in headers {
            let by_pair =
                self.pairs.iter().map(|(pair_name, pair_value)| pair_name == name && pair_value == value);
            let by_name = self.names.iter().map(|wanted| wanted == name);

            for (bit, is_match) in by_pair.chain(by_name).enumerate() {
                matched_bits |= u32::from(is_match) << bit;
            }
        }

        match self.rule {
            MatchRule::All => matched_bits == all_bits,
            MatchRule::Any => matched_bits != 0,
        }
    }
}

impl fmt::Display for HeaderMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = match self.rule {
            MatchRule::All => "all",
            MatchRule::Any => "any",
        };
        write!(f, "{rule} of")?;
        self.pairs.iter().try_for_each(|(name, value)| write!(f, " {name}={}", value.escape_ascii()))?;
        self.names.iter().try_for_each(|name| write!(f, " {name}"))
    }
}

/// A decoded [`HeaderMatch`] that has not been validated yet.
#[derive(Deserialize)]
struct SerializedHeaderMatch {
    rule: MatchRule,
    pairs: Vec<(String, Bytes)>,
    names: Vec<String>,
}

impl TryFrom<SerializedHeaderMatch> for HeaderMatch {
    type Error = HeaderMatchError;

    fn try_from(decoded: SerializedHeaderMatch) -> Result<Self, HeaderMatchError> {
        Self::with_names(decoded.rule, decoded.pairs, decoded.names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selector(filter: &str, rule: MatchRule, pairs: &[(&str, &str)]) -> Selector {
        let pairs = pairs.iter().map(|(n, v)| ((*n).to_owned(), Bytes::copy_from_slice(v.as_bytes())));
        let headers = Some(HeaderMatch::new(rule, pairs).unwrap());
        Selector { filter: Filter::parse(filter).unwrap(), headers }
    }

    fn matches(selector: &Selector, subject: &str, headers: &[(&str, &str)]) -> bool {
        selector.matches(subject, headers.iter().map(|(name, value)| (*name, value.as_bytes())))
    }

    #[test]
    fn all_requires_every_pair_and_any_requires_one() {
        let pairs = [("kind", "order"), ("land", "at")];
        let (all, any) = (selector("#", MatchRule::All, &pairs), selector("#", MatchRule::Any, &pairs));
        let both = [("land", "at"), ("other", "x"), ("kind", "order")];
        assert!(matches(&all, "a", &both) && matches(&any, "a", &both));
        assert!(!matches(&all, "a", &both[..2]) && matches(&any, "a", &both[..2]));
        let wrong = [("kind", "at"), ("land", "order"), ("Kind", "order"), ("land", "a")];
        assert!(!matches(&all, "a", &wrong) && !matches(&any, "a", &wrong));
        assert!(!matches(&all, "a", &[]) && !matches(&any, "a", &[]));
    }

    #[test]
    fn every_value_of_a_repeated_header_can_match() {
        let both = selector("#", MatchRule::All, &[("tag", "a"), ("tag", "b")]);
        assert!(matches(&both, "", &[("tag", "b"), ("tag", "c"), ("tag", "a")]));
        assert!(!matches(&both, "", &[("tag", "a"), ("tag", "a")]));
    }

    #[test]
    fn subject_must_match_as_well_as_headers() {
        let wanted = selector("a.*", MatchRule::Any, &[("k", "")]);
        assert!(matches(&wanted, "a.b", &[("k", "")]));
        assert!(!matches(&wanted, "b", &[("k", "")]));
        assert!(!selector("#", MatchRule::Any, &[("k", "")]).matches_all());
        assert!(Selector::from(Filter::parse("#").unwrap()).matches_all());
    }

    #[test]
    fn number_and_length_of_pairs_are_limited() {
        let pairs = |count: usize| (0..count).map(|n| (n.to_string(), Bytes::new()));
        let sixteen = HeaderMatch::new(MatchRule::All, pairs(16)).unwrap();
        assert!(
            sixteen.matches(pairs(16).map(|(n, _)| n).collect::<Vec<_>>().iter().map(|n| (&**n, &b""[..])))
        );
        assert!(matches!(HeaderMatch::new(MatchRule::All, pairs(17)), Err(HeaderMatchError::Count { .. })));
        assert!(matches!(HeaderMatch::new(MatchRule::All, pairs(0)), Err(HeaderMatchError::Count { .. })));
        let long = "x".repeat(256);
        for (name, value) in [("", ""), (long.as_str(), ""), ("k", long.as_str())] {
            let pair = (name.to_owned(), Bytes::copy_from_slice(value.as_bytes()));
            let refused = HeaderMatch::new(MatchRule::Any, [pair]);
            assert!(matches!(refused, Err(HeaderMatchError::Length { .. })));
        }
    }

    #[test]
    fn display_shows_filter_and_headers() {
        let shown = selector("a.#", MatchRule::Any, &[("k", "v"), ("j", "w\n")]).to_string();
        assert_eq!(shown, "a.# with any of j=w\\n k=v");
    }

    #[test]
    fn name_matches_a_header_with_any_value() {
        let pair = ("a".to_owned(), Bytes::from_static(b"1"));
        let condition = HeaderMatch::with_names(MatchRule::All, [pair], ["b".to_owned()]).unwrap();

        assert!(condition.matches([("a", &b"1"[..]), ("b", b"other")].into_iter()));
        assert!(!condition.matches([("a", &b"1"[..]), ("c", b"")].into_iter()));
    }

    #[test]
    fn selector_matches_any_subject_of_a_list() {
        let selector = Selector::from(Filter::pattern("a.*").unwrap());

        assert!(selector.matches("b\na.x", std::iter::empty()));
        assert!(!selector.matches("a\nb.x", std::iter::empty()));
    }
}
