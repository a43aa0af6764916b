//! Selectors decide which messages a binding routes: by routing key, and optionally by headers, like RabbitMQ's headers
//! exchange.

use crate::message::{Header, Headers};
use crate::{Filter, routing_keys};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use thiserror::Error;

/// The condition of a binding. A message must match both the routing key filter and the header condition, if any.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Selector {
    /// The filter that the routing key must match.
    pub filter: Filter,
    /// The condition on headers; `None` accepts any headers.
    pub headers: Option<HeaderMatch>,
    /// Tells apart bindings with the same conditions, and has no effect on routing. It is the arguments of an AMQP binding as a
    /// JSON object, or empty if the conditions imply them. At most [`Self::ARGUMENTS_BYTES_MAX`] bytes.
    pub arguments: Box<str>,
}

impl Selector {
    /// The longest [`Self::arguments`]. That is enough for the largest condition on headers.
    pub const ARGUMENTS_BYTES_MAX: usize = 10 << 10;

    /// Returns whether the selector matches every message, so that callers can skip matching.
    pub fn matches_all(&self) -> bool {
        self.headers.is_none() && self.filter.matches_all()
    }

    /// Returns whether a message with this [routing key list](crate::ROUTING_KEY_SEPARATOR) and these headers matches.
    pub fn matches(&self, routing_key_list: &str, headers: &Headers<'_>) -> bool {
        routing_keys(routing_key_list).any(|routing_key| self.filter.matches(routing_key))
            && self.headers.as_ref().is_none_or(|condition| condition.matches(headers))
    }
}

impl From<Filter> for Selector {
    fn from(filter: Filter) -> Self {
        Self { filter, headers: None, arguments: Box::default() }
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.filter.fmt(f)?;
        self.headers.as_ref().map_or(Ok(()), |headers| write!(f, " with {headers}"))
    }
}

/// A condition on headers: a message must have all, or any, of a set of headers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "SerializedHeaderMatch")]
pub struct HeaderMatch {
    rule: MatchRule,
    headers: BTreeSet<Header<'static>>,
}

/// How many headers of a [`HeaderMatch`] a message must have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MatchRule {
    /// Every header.
    #[default]
    All,
    /// At least one header.
    Any,
}

/// Why a header condition is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum HeaderMatchError {
    /// There are too many headers.
    #[error("the selector has {count} headers: give at most {max}")]
    Count {
        /// Number of distinct headers given.
        count: usize,
        /// Maximum number of headers.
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
    /// Maximum distinct headers in one condition. Each is a level of a topic's index.
    pub const HEADERS_MAX: usize = 16;
    /// Maximum length of a name or value, the same as for a filter. Small, because the headers are replicated state.
    pub const BYTES_MAX: usize = 255;

    /// Creates a condition. Without headers, [`MatchRule::All`] matches every message, and [`MatchRule::Any`] matches none.
    ///
    /// # Errors
    /// [`HeaderMatchError`] if there are too many headers, or if a name or value has an invalid length.
    pub fn new<'a>(
        rule: MatchRule,
        headers: impl IntoIterator<Item = Header<'a>>,
    ) -> Result<Self, HeaderMatchError> {
        let headers: BTreeSet<_> = headers.into_iter().map(Header::into_owned).collect();
        if headers.len() > Self::HEADERS_MAX {
            return Err(HeaderMatchError::Count { count: headers.len(), max: Self::HEADERS_MAX });
        }

        let max = Self::BYTES_MAX;
        for Header { name, value } in &headers {
            let value_bytes = value.text().len();
            if !(1..=max).contains(&name.len()) || value_bytes > max {
                return Err(HeaderMatchError::Length { name: name.to_string(), value_bytes, max });
            }
        }

        Ok(Self { rule, headers })
    }

    /// Returns whether a message must have all headers or any of them.
    pub fn rule(&self) -> MatchRule {
        self.rule
    }

    /// Returns the headers in sorted order.
    pub fn headers(&self) -> impl Iterator<Item = &Header<'static>> {
        self.headers.iter()
    }

    fn matches(&self, headers: &Headers<'_>) -> bool {
        match self.rule {
            MatchRule::All => self.headers().all(|header| headers.contains(header)),
            MatchRule::Any => self.headers().any(|header| headers.contains(header)),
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
        self.headers().try_for_each(|header| write!(f, " {header}"))
    }
}

/// A decoded [`HeaderMatch`] that has not been validated yet.
#[derive(Deserialize)]
struct SerializedHeaderMatch {
    rule: MatchRule,
    headers: Vec<Header<'static>>,
}

impl TryFrom<SerializedHeaderMatch> for HeaderMatch {
    type Error = HeaderMatchError;

    fn try_from(decoded: SerializedHeaderMatch) -> Result<Self, HeaderMatchError> {
        Self::new(decoded.rule, decoded.headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Value;

    fn selector(filter: &str, rule: MatchRule, pairs: &[(&str, &str)]) -> Selector {
        let pairs = pairs.iter().map(|(n, v)| Header::string(n, v.as_bytes()));
        let headers = Some(HeaderMatch::new(rule, pairs).unwrap());
        Selector { filter: Filter::parse(filter).unwrap(), headers, arguments: Box::default() }
    }

    fn matches(selector: &Selector, routing_key: &str, headers: &[(&str, &str)]) -> bool {
        selector.matches(
            routing_key,
            &headers.iter().map(|(name, value)| Header::string(name, value.as_bytes())).collect(),
        )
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
    fn routing_key_must_match_as_well_as_headers() {
        let wanted = selector("a.*", MatchRule::Any, &[("k", "")]);
        assert!(matches(&wanted, "a.b", &[("k", "")]));
        assert!(!matches(&wanted, "b", &[("k", "")]));
        assert!(!selector("#", MatchRule::Any, &[("k", "")]).matches_all());
        assert!(Selector::from(Filter::parse("#").unwrap()).matches_all());
    }

    #[test]
    fn number_and_length_of_pairs_are_limited() {
        let values: Vec<[u8; 1]> = (0..17).map(|n| [n]).collect();
        let pairs = |count: usize| values[..count].iter().map(|value| Header::string("k", value));
        assert!(HeaderMatch::new(MatchRule::All, pairs(16)).unwrap().matches(&pairs(16).collect()));
        assert!(matches!(HeaderMatch::new(MatchRule::All, pairs(17)), Err(HeaderMatchError::Count { .. })));

        let long = "x".repeat(256);
        for (name, value) in [("", ""), (long.as_str(), ""), ("k", long.as_str())] {
            let pair = Header::string(name, value.as_bytes());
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
    fn void_matches_any_value_and_a_number_matches_no_string() {
        let number = Header::from_amqp(b"a", Value::Integer(1));
        let condition =
            HeaderMatch::new(MatchRule::All, [number.clone(), Header::from_amqp(b"b", Value::Void)]).unwrap();

        assert!(condition.matches(&Headers::from_iter([number.clone(), Header::string("b", b"other")])));
        assert!(!condition.matches(&Headers::from_iter([number, Header::string("c", b"")])));
        assert!(
            !condition.matches(&Headers::from_iter([Header::string("a", b"1"), Header::string("b", b"")]))
        );
    }

    #[test]
    fn selector_matches_any_routing_key_of_a_list() {
        let selector = Selector::from(Filter::pattern("a.*").unwrap());

        assert!(selector.matches("b\na.x", &Headers::default()));
        assert!(!selector.matches("a\nb.x", &Headers::default()));
    }
}
