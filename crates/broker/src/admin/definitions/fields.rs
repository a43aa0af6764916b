//! Reads the fields of JSON objects as tolerantly as RabbitMQ does. An error names a field but never its value, which could be a
//! password.

use quorate_types::Refusal;
use quorate_wire::text_file;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};

/// Limits the memory of a parsed text. It is enough for about 120,000 queues and bindings.
const PARSED_BYTES_MAX: usize = 256 << 20;

/// Parses a JSON object.
///
/// # Errors
/// `INVALID_ARGUMENT` with the line and column of the first mistake, or if the text has too many objects.
pub fn decode_json(text: &[u8]) -> Result<Json, Refusal> {
    let json = decode_json_value(text)?;

    if json.is_object() { Ok(json) } else { Err(Refusal::invalid("the JSON text must be an object")) }
}

/// Like [`decode_json`], for a value of any type.
pub fn decode_json_value(text: &[u8]) -> Result<Json, Refusal> {
    if estimate_parsed_bytes(text) > PARSED_BYTES_MAX {
        return Err(Refusal::invalid("the JSON text has too many objects: split it into several files"));
    }

    let text =
        text_file::read_from(text).map_err(|error| Refusal::invalid(format!("invalid JSON: {error}")))?;
    serde_json::from_str(&text).map_err(|error| Refusal::invalid(format!("invalid JSON: {error}")))
}

/// Estimates the memory that [`decode_json`] needs apart from strings. The smallest object takes one node of a `BTreeMap`, which
/// is ninety times the size of its text.
pub fn estimate_parsed_bytes(text: &[u8]) -> usize {
    let cost = |byte: &u8| match byte {
        b'{' => 700,
        b'[' | b',' => 128,
        _ => 0,
    };

    text.iter().map(cost).sum()
}

/// The fields of an object. A field that is `null` counts as missing, and any value other than an object has no fields.
#[derive(Clone, Copy)]
pub struct Fields<'a>(pub &'a Json);

impl<'a> Fields<'a> {
    /// The value of a field, if it is set.
    pub fn get(self, name: &str) -> Option<&'a Json> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    /// The fields of a nested object. It has none if it is missing.
    pub fn nested(self, name: &str) -> Self {
        Self(&self.0[name])
    }

    /// A text for a report. Empty if the field is missing or has another type.
    pub fn label(self, name: &str) -> &'a str {
        self.0[name].as_str().unwrap_or_default()
    }

    /// A required string. Like the other accessors, it fails with `INVALID_ARGUMENT` for another type.
    pub fn text(self, name: &str) -> Result<&'a str, Refusal> {
        self.optional_text(name)?.ok_or_else(|| Refusal::invalid(format!("the field {name} is missing")))
    }

    /// An optional string.
    pub fn optional_text(self, name: &str) -> Result<Option<&'a str>, Refusal> {
        self.convert(name, "a string", Json::as_str)
    }

    /// An optional boolean.
    pub fn flag(self, name: &str) -> Result<Option<bool>, Refusal> {
        self.convert(name, "true or false", |value| value.as_bool().or_else(|| value.as_str()?.parse().ok()))
    }

    /// An optional integer, which must fit into `T`.
    pub fn integer<T: TryFrom<i128>>(self, name: &str) -> Result<Option<T>, Refusal> {
        self.convert(name, "an integer within its range", |value| {
            let number = match value {
                Json::Number(number) => number.as_i128()?,
                other => other.as_str()?.parse().ok()?,
            };
            number.try_into().ok()
        })
    }

    /// An object. Erlang writes an empty one as `[]`.
    pub fn map(self, name: &str) -> Result<Map<String, Json>, Refusal> {
        let map = self.convert(name, "an object", |value| {
            value.as_object().cloned().or_else(|| value.as_array()?.is_empty().then(Map::new))
        })?;

        Ok(map.unwrap_or_default())
    }

    /// A list of objects. Empty if the field is missing.
    pub(crate) fn list(self, name: &str) -> Result<Vec<Self>, Refusal> {
        let list = self.convert(name, "a list", |value| match value {
            Json::Array(items) => Some(items.iter().map(Self).collect()),
            other => other.as_object()?.is_empty().then(Vec::new),
        })?;

        Ok(list.unwrap_or_default())
    }

    /// A list of strings, or one string with commas.
    pub(crate) fn words(self, name: &str) -> Result<Option<Vec<String>>, Refusal> {
        let words: Option<Vec<&str>> = self.convert(name, "a list of strings", |value| match value {
            Json::String(text) => Some(text.split(',').collect()),
            other => other.as_array()?.iter().map(Json::as_str).collect(),
        })?;

        Ok(words.map(|words| {
            words.into_iter().map(str::trim).filter(|word| !word.is_empty()).map(str::to_owned).collect()
        }))
    }

    /// Converts an object of Quorate's own format, without its field `vhost`. Its errors can quote values.
    pub(crate) fn deserialize<T: DeserializeOwned>(self) -> Result<T, Refusal> {
        let mut json = if self.0.is_null() { Map::new().into() } else { self.0.clone() };
        if let Some(object) = json.as_object_mut() {
            object.remove("vhost");
        }

        serde_json::from_value(json).map_err(Refusal::invalid)
    }

    fn convert<T>(
        self,
        name: &str,
        expected: &str,
        convert: impl FnOnce(&'a Json) -> Option<T>,
    ) -> Result<Option<T>, Refusal> {
        let Some(value) = self.get(name) else { return Ok(None) };

        convert(value)
            .map(Some)
            .ok_or_else(|| Refusal::invalid(format!("the field {name} must be {expected}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_with_too_many_small_objects_is_refused() {
        let text = |objects| format!(r#"{{"list":[{}0]}}"#, r#"{"a":0},"#.repeat(objects));

        assert!(decode_json(text(30_000).as_bytes()).is_ok());
        assert!(decode_json(text(500_000).as_bytes()).is_err());
    }
}
