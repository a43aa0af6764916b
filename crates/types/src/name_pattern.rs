//! The set of topic and queue names that a grant applies to.

use crate::Filter;
use serde::{Deserialize, Serialize};

/// The usual ways to write a regular expression that matches every name.
const MATCH_ALL: [&str; 4] = [".*", "^.*", ".*$", "^.*$"];

/// A set of names. This type only holds the text: the node compiles regular expressions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamePattern {
    /// The names that match a filter. Names are treated as words separated by dots.
    Filter(Filter),
    /// The names in which a regular expression finds a match. As in RabbitMQ, the expression is not anchored, and the
    /// empty expression matches no name.
    Regex(String),
}

impl NamePattern {
    /// The pattern that matches every name.
    pub fn all() -> Self {
        Self::Filter(Filter::match_all())
    }

    /// Returns whether the pattern is `#` or `.*`. Other patterns return false, even if they match every name.
    pub fn matches_all(&self) -> bool {
        match self {
            Self::Filter(filter) => filter.matches_all(),
            Self::Regex(regex) => Self::is_match_all(regex),
        }
    }

    /// Like [`Self::matches_all`], for the text of a regular expression.
    pub fn is_match_all(regex: &str) -> bool {
        MATCH_ALL.contains(&regex)
    }

    /// Returns whether the pattern is the empty regular expression, which matches no name.
    pub fn matches_none(&self) -> bool {
        matches!(self, Self::Regex(regex) if regex.is_empty())
    }
}
