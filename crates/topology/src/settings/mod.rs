//! The values of settings, and their forms as arguments and as text.

mod arguments;
mod error;
mod setting;
mod text;
mod value;

pub use arguments::Arguments;
pub(crate) use arguments::problem_with_annotation;
pub use error::{Problem, SettingError};
pub use setting::{Combine, Compare, Family, Form, ObjectType, Reach, Setting, ValueKind};
pub use text::{parse_age, parse_duration, parse_size};
pub use value::SettingValue;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smol_str::SmolStr;
use std::collections::BTreeMap;

/// Values for some settings of a topic or a queue, by key. Each row of the [table](crate::table) has a method:
/// `Settings::new().max_length(1_000).overflow("drop-head")`.
///
/// The values are checked when they are applied. The map can also hold *annotations*: notes that Quorate does not interpret.
// A sorted list needs much less memory than a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(Vec<(SmolStr, SettingValue)>);

impl Settings {
    /// The key of an annotation is this prefix, followed by its name.
    pub const ANNOTATION_PREFIX: &str = "annotations.";
    /// Maximum of [`Self::annotation_bytes`] for one topic or queue. They share one row, and rows should stay this small.
    pub const ANNOTATION_BYTES_MAX: u64 = 64 << 10;
    /// The bytes that each entry counts in addition to its text, so that the limits also bound the memory of tiny ones.
    pub const OVERHEAD_BYTES: u64 = 64;

    /// No values, so that every setting has its default.
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    /// Sets a value by its key.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl Into<SettingValue>) -> Self {
        self.insert(key, value.into());
        self
    }

    /// In a change of settings, gives a setting its default again.
    #[must_use]
    pub fn reset(self, setting: &Setting) -> Self {
        self.with(setting.key, SettingValue::Unset)
    }

    /// Sets an annotation. In a change of settings, `None` removes it.
    #[must_use]
    pub fn annotation(self, name: &str, text: Option<&str>) -> Self {
        self.with(&format!("{}{name}", Self::ANNOTATION_PREFIX), text)
    }

    /// Like [`Self::with`], in place.
    pub fn insert(&mut self, key: &str, value: SettingValue) {
        match self.search(key) {
            Ok(index) => self.0[index].1 = value,
            Err(index) => self.0.insert(index, (key.into(), value)),
        }
    }

    /// The value of a setting, without its default.
    pub fn get(&self, setting: &Setting) -> Option<&SettingValue> {
        self.by_key(setting.key)
    }

    /// The value of a setting whose values are texts, without its default.
    pub fn text(&self, setting: &Setting) -> Option<&str> {
        self.get(setting)?.as_text()
    }

    /// Iterates over the keys and values, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &SettingValue)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value))
    }

    /// Iterates over the names and texts of the annotations.
    pub fn annotations(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(Self::ANNOTATION_PREFIX)?, value.as_text()?)))
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The size of the annotations, as the limits count it.
    pub fn annotation_bytes(&self) -> u64 {
        self.annotations().map(|(name, text)| (name.len() + text.len()) as u64 + Self::OVERHEAD_BYTES).sum()
    }

    /// The approximate memory of all entries.
    pub fn memory_bytes(&self) -> u64 {
        self.iter()
            .map(|(key, value)| {
                (key.len() + value.as_text().map_or(0, str::len)) as u64 + Self::OVERHEAD_BYTES
            })
            .sum()
    }

    /// A copy with only the entries whose keys are accepted.
    #[must_use]
    pub fn filtered(&self, mut accepts: impl FnMut(&str) -> bool) -> Self {
        Self(self.0.iter().filter(|(key, _)| accepts(key)).cloned().collect())
    }

    /// A copy without the annotations.
    #[must_use]
    pub fn without_annotations(&self) -> Self {
        self.filtered(|key| !key.starts_with(Self::ANNOTATION_PREFIX))
    }

    /// A copy to which the changes are applied.
    #[must_use]
    pub fn changed_by(&self, changes: &Self) -> Self {
        let mut changed: Self = self.0.iter().chain(&changes.0).cloned().collect();
        changed.0.retain(|(_, value)| *value != SettingValue::Unset);
        changed.0.shrink_to_fit();
        changed
    }

    /// The changes that turn these settings into `new`.
    #[must_use]
    pub fn changes_to(&self, new: &Self) -> Self {
        let keys = self.iter().chain(new.iter()).map(|(key, _)| key);
        let differing = keys.filter(|key| self.by_key(key) != new.by_key(key));
        differing.map(|key| (key, new.by_key(key).cloned().into())).collect()
    }

    fn by_key(&self, key: &str) -> Option<&SettingValue> {
        self.search(key).ok().map(|index| &self.0[index].1)
    }

    fn search(&self, key: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.as_str().cmp(key))
    }
}

/// Of several values for one key, the last one counts.
impl<K: Into<SmolStr>> FromIterator<(K, SettingValue)> for Settings {
    fn from_iter<I: IntoIterator<Item = (K, SettingValue)>>(entries: I) -> Self {
        let mut sorted = BTreeMap::new();
        sorted.extend(entries.into_iter().map(|(key, value)| (key.into(), value)));
        Self(sorted.into_iter().collect())
    }
}

impl Serialize for Settings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.iter())
    }
}

impl<'de> Deserialize<'de> for Settings {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(BTreeMap::deserialize(deserializer)?.into_iter().collect()))
    }
}
