//! Reads the keys of a definition. An error names the key but never its value, which may be a secret.

use quorate_types::{NAME_BYTES_MAX, Refusal};
use serde_json::{Map, Value as Json};
use std::fmt::Display;
use std::ops::RangeInclusive;

/// The keys of a JSON object that were not read yet. A key with the value `null` counts as missing.
pub(crate) struct Fields(Map<String, Json>);

impl Fields {
    pub(crate) fn new(json: &Json) -> Result<Self, Refusal> {
        let mut object =
            json.as_object().ok_or_else(|| Refusal::invalid("a definition must be a JSON object"))?.clone();
        object.retain(|_, value| !value.is_null());
        Ok(Self(object))
    }

    /// Treats the key `old` as `new`, unless both exist.
    pub(crate) fn rename(&mut self, old: &str, new: &str) {
        if let Some(value) = self.0.remove(old) {
            self.0.entry(new).or_insert(value);
        }
    }

    pub(crate) fn take(&mut self, key: &str) -> Option<Json> {
        self.0.remove(key)
    }

    pub(crate) fn text(&mut self, key: &str) -> Result<Option<String>, Refusal> {
        match self.take(key) {
            None => Ok(None),
            Some(Json::String(text)) => Ok(Some(text)),
            Some(_) => Err(invalid(key, "must be a string")),
        }
    }

    /// A text that AMQP can carry as a name or a routing key.
    pub(crate) fn name(&mut self, key: &str) -> Result<Option<String>, Refusal> {
        match self.text(key)? {
            Some(name) if name.len() > NAME_BYTES_MAX || name.contains(char::is_control) => Err(invalid(
                key,
                format_args!("must have at most {NAME_BYTES_MAX} bytes, and no control character"),
            )),
            name => Ok(name),
        }
    }

    /// One text, or a list of them. Empty if the key is missing.
    pub(crate) fn texts(&mut self, key: &str) -> Result<Vec<String>, Refusal> {
        let values = match self.take(key) {
            Some(Json::Array(values)) => values,
            value => Vec::from_iter(value),
        };

        let texts: Option<_> = values.iter().map(|value| value.as_str().map(str::to_owned)).collect();
        texts.ok_or_else(|| invalid(key, "must be a string or a list of strings"))
    }

    /// `false` if the key is missing.
    pub(crate) fn flag(&mut self, key: &str) -> Result<bool, Refusal> {
        self.take(key)
            .map_or(Ok(false), |value| value.as_bool().ok_or_else(|| invalid(key, "must be true or false")))
    }

    pub(crate) fn number(&mut self, key: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Refusal> {
        let Some(value) = self.take(key) else { return Ok(None) };

        match value.as_u64().filter(|number| range.contains(number)) {
            None => Err(invalid(
                key,
                format_args!("must be a whole number from {} to {}", range.start(), range.end()),
            )),
            number => Ok(number),
        }
    }

    /// Empty if the key is missing. RabbitMQ exports an empty object as an empty list.
    pub(crate) fn object(&mut self, key: &str) -> Result<Map<String, Json>, Refusal> {
        match self.take(key) {
            None => Ok(Map::new()),
            Some(Json::Array(list)) if list.is_empty() => Ok(Map::new()),
            Some(Json::Object(object)) => Ok(object),
            Some(_) => Err(invalid(key, "must be an object")),
        }
    }

    /// Refuses the keys that were not read, because they may be misspelt.
    pub(crate) fn finish(self) -> Result<(), Refusal> {
        let Some(key) = self.0.keys().next() else { return Ok(()) };
        let key = super::redact(key);

        Err(Refusal::invalid(format_args!(
            "unknown key {:?}",
            &key[..key.floor_char_boundary(NAME_BYTES_MAX)]
        )))
    }
}

/// The refusal for the value of a key.
pub(crate) fn invalid(key: &str, problem: impl Display) -> Refusal {
    Refusal::invalid(format_args!("{key} {problem}"))
}
