//! The value of one setting.

use crate::Backoff;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use smol_str::SmolStr;
use std::fmt;
use std::time::Duration;

/// The value of a setting, with the type and the unit of RabbitMQ's argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettingValue {
    /// A switch.
    Flag(bool),
    /// A count, a size in bytes, or a time in milliseconds.
    Integer(i64),
    /// A name, or one of several choices.
    Text(SmolStr),
    /// In a change of settings, removes the value.
    Unset,
}

impl SettingValue {
    /// `None` unless the value is a text.
    pub fn as_text(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    /// `None` unless the value is an integer that is not negative.
    pub fn as_count(&self) -> Option<u64> {
        if let Self::Integer(number) = self { u64::try_from(*number).ok() } else { None }
    }

    /// `None` for a type that no setting has, such as a list.
    pub fn from_json(json: &Json) -> Option<Self> {
        match json {
            Json::Null => Some(Self::Unset),
            Json::Bool(is_set) => Some(Self::Flag(*is_set)),
            Json::String(text) => Some(text.as_str().into()),
            other => other.as_i64().map(Self::Integer),
        }
    }

    /// The inverse of [`Self::from_json`].
    pub fn to_json(&self) -> Json {
        match self {
            Self::Flag(is_set) => (*is_set).into(),
            Self::Integer(number) => (*number).into(),
            Self::Text(text) => text.as_str().into(),
            Self::Unset => Json::Null,
        }
    }
}

/// Writes the value without a unit, as gRPC carries it.
impl fmt::Display for SettingValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(is_set) => is_set.fmt(f),
            Self::Integer(number) => number.fmt(f),
            Self::Text(text) => text.fmt(f),
            Self::Unset => Ok(()),
        }
    }
}

impl From<bool> for SettingValue {
    fn from(is_set: bool) -> Self {
        Self::Flag(is_set)
    }
}

impl From<i64> for SettingValue {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}

impl From<u64> for SettingValue {
    fn from(number: u64) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }
}

impl From<Duration> for SettingValue {
    fn from(time: Duration) -> Self {
        Self::Integer(time.as_millis().try_into().unwrap_or(i64::MAX))
    }
}

impl From<&str> for SettingValue {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<Backoff> for SettingValue {
    fn from(backoff: Backoff) -> Self {
        Self::Text(backoff.to_string().into())
    }
}

impl<T: Into<Self>> From<Option<T>> for SettingValue {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Unset, Into::into)
    }
}
