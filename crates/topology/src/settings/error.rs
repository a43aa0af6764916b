//! The reasons to refuse a setting.

use super::{Family, ObjectType};
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;
use std::fmt;

/// The most bytes of an unknown key that an error repeats.
const KEY_BYTES_MAX: usize = 64;

/// A setting that an object cannot have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub struct SettingError {
    /// The table to which the key belongs.
    pub family: Family,
    /// The key of the setting.
    pub key: SmolStr,
    /// Why it is refused.
    pub problem: Problem,
}

/// The cause of a [`SettingError`]. Variants are encoded by their position, so add new ones at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Problem {
    /// The table has no such key.
    Unknown,
    /// The value has another type, such as a text for a number.
    WrongType,
    /// This number is too small or too large.
    OutOfRange(i64),
    /// The text is not one that the setting accepts.
    Malformed,
    /// Objects of this type do not have the setting, or not with this value.
    NotFor(ObjectType),
    /// Only a policy can have the setting.
    OnlyInPolicies,
    /// The setting cannot be changed after the creation.
    Fixed,
    /// It needs the setting with this key.
    Needs(SmolStr),
    /// It cannot be combined with the setting with this key.
    Excludes(SmolStr),
    /// Its value is lower than that of the setting with this key.
    Below(SmolStr),
    /// An annotation has the name of a setting's argument, and would become that setting in an export.
    NamesSetting,
}

impl Family {
    pub(crate) fn error(self, key: &str, problem: Problem) -> SettingError {
        SettingError { family: self, key: key[..key.floor_char_boundary(KEY_BYTES_MAX)].into(), problem }
    }
}

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { family, key, problem } = self;

        match problem {
            Problem::Unknown => {
                write!(f, "{key:?} is not a setting: `quorate {} create --help` lists them", family.noun())
            }
            Problem::WrongType | Problem::OutOfRange(_) | Problem::Malformed => {
                let expected = family.setting(key).map(|setting| setting.expected());
                write!(f, "{key} must be {}", expected.as_deref().unwrap_or("a text"))
            }
            Problem::NotFor(object) => {
                write!(f, "the type {} does not allow the setting {key}: omit it", object.name())
            }
            Problem::OnlyInPolicies => write!(f, "only a policy can set {key}"),
            Problem::Fixed => write!(f, "{key} cannot be changed after the creation: omit it"),
            Problem::Needs(other) => write!(f, "{key} needs {other}: set both"),
            Problem::Excludes(other) => {
                write!(f, "{key} cannot be combined with {other}: choose one of the two")
            }
            Problem::Below(other) => write!(f, "{key} must be at least {other}"),
            Problem::NamesSetting => write!(f, "{key} has the name of a setting: choose another name"),
        }
    }
}

impl From<SettingError> for quorate_types::Refusal {
    fn from(error: SettingError) -> Self {
        Self::invalid(error)
    }
}
