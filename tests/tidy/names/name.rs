//! One line of a list of names.

use anyhow::{Context, Error, Result};
use std::fmt;
use std::str::FromStr;

/// A name on which programs can rely, such as `option: quorate consume --count`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub kind: String,
    /// The owner, if there is one, followed by the name itself.
    pub text: String,
}

impl Name {
    pub fn new(kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self { kind: kind.into(), text: text.into() }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.kind, self.text)
    }
}

impl FromStr for Name {
    type Err = Error;

    fn from_str(line: &str) -> Result<Self> {
        let (kind, text) = line.split_once(": ").with_context(|| format!("{line:?} has no kind"))?;

        Ok(Self::new(kind, text))
    }
}

/// Formats names for the tests of the extractors.
pub fn sorted_lines(names: impl IntoIterator<Item = Name>) -> Vec<String> {
    let mut lines: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    lines.sort();
    lines
}
