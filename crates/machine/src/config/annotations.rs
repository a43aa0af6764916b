//! [`Annotations`]: text that users attach to a topic or a queue.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A map of text that the state machine stores with a topic or a queue, and never interprets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Annotations(BTreeMap<String, String>);

/// Sets or removes one annotation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnnotationChange {
    /// The key of the annotation.
    pub key: String,
    /// The new value. `None` removes the annotation, if it exists.
    pub value: Option<String>,
}

impl Annotations {
    /// Maximum of [`Self::bytes`] for one topic or queue. The map is one row, and rows should stay this small.
    pub const BYTES_MAX: u64 = 64 << 10;

    /// The bytes that each annotation counts in addition to its text, so that the limits also bound the memory of tiny ones.
    pub const OVERHEAD_BYTES: u64 = 64;

    /// Creates an empty map.
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// The value of an annotation.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    /// Sets an annotation, and replaces its previous value.
    pub fn insert(&mut self, key: impl Into<String>, value: impl Into<String>) {
        self.0.insert(key.into(), value.into());
    }

    /// Iterates over the keys and values, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Whether there are no annotations.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The size that counts against the limits: the keys, the values, and [`Self::OVERHEAD_BYTES`] for each pair.
    pub fn bytes(&self) -> u64 {
        self.iter().map(|(key, value)| (key.len() + value.len()) as u64 + Self::OVERHEAD_BYTES).sum()
    }

    /// A copy to which the changes are applied in order.
    #[must_use]
    pub fn with(&self, changes: &[AnnotationChange]) -> Self {
        let mut changed = self.clone();
        for AnnotationChange { key, value } in changes {
            match value {
                Some(value) => changed.0.insert(key.clone(), value.clone()),
                None => changed.0.remove(key),
            };
        }
        changed
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for Annotations {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        Self(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}
