//! Reads the named values of a query or of a JSON object. Unknown names are refused, so that a typing mistake has no effect.

use percent_encoding::percent_decode_str;
use quorate_types::Refusal;
use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;

/// The values that have not been taken yet.
pub(crate) struct Parameters {
    values: Map<String, Json>,
    /// Whether numbers and flags are written as strings.
    is_query: bool,
}

impl Parameters {
    pub(crate) fn of_query(query: Option<&str>) -> Result<Self, Refusal> {
        let query = query.unwrap_or_default();
        // The parser would replace invalid bytes, so that different keys become the same.
        percent_decode_str(query).decode_utf8().map_err(|_| must_be("the query", "UTF-8 text"))?;

        let mut values = Map::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if values.insert(name.to_string(), Json::String(value.into_owned())).is_some() {
                return Err(must_be(&name, "given only once"));
            }
        }
        Ok(Self { values, is_query: true })
    }

    /// `name` describes the object in an error.
    pub(crate) fn of_object(name: &str, json: Json) -> Result<Self, Refusal> {
        match json {
            Json::Object(values) => Ok(Self { values, is_query: false }),
            _ => Err(must_be(name, "an object")),
        }
    }

    pub(crate) fn text(&mut self, name: &str) -> Result<Option<String>, Refusal> {
        self.values.remove(name).map(|value| into_text(name, value)).transpose()
    }

    pub(crate) fn number(&mut self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Refusal> {
        let number = match self.values.remove(name) {
            None => return Ok(None),
            Some(Json::String(text)) if self.is_query => text.parse().ok(),
            // JSON has one type of number, so 7.0 is a whole number too. Adding 0 removes the sign of -0.
            Some(value) => value.as_f64().and_then(|number| (number + 0.0).to_string().parse().ok()),
        };

        match number.filter(|number| range.contains(number)) {
            None => {
                Err(must_be(name, format_args!("a whole number from {} to {}", range.start(), range.end())))
            }
            valid => Ok(valid),
        }
    }

    pub(crate) fn flag(&mut self, name: &str) -> Result<Option<bool>, Refusal> {
        let flag = match self.values.remove(name) {
            None => return Ok(None),
            Some(Json::String(text)) if self.is_query => text.parse().ok(),
            Some(value) => value.as_bool(),
        };

        flag.map(Some).ok_or_else(|| must_be(name, "true or false"))
    }

    /// The default is an empty list.
    pub(crate) fn list(&mut self, name: &str) -> Result<Vec<Json>, Refusal> {
        match self.values.remove(name) {
            None => Ok(Vec::new()),
            Some(Json::Array(items)) => Ok(items),
            Some(_) => Err(must_be(name, "a list")),
        }
    }

    /// Takes an object whose values are strings. The default is an empty one.
    pub(crate) fn texts(&mut self, name: &str) -> Result<BTreeMap<String, String>, Refusal> {
        let Some(object) = self.values.remove(name) else { return Ok(BTreeMap::new()) };
        let entries = Self::of_object(name, object)?.values.into_iter();

        entries.map(|(key, value)| into_text(&key, value).map(|text| (key, text))).collect()
    }

    /// Refuses the values that remain.
    pub(crate) fn finish(self) -> Result<(), Refusal> {
        match self.values.keys().next() {
            Some(name) => {
                Err(Refusal::invalid(format_args!("{name:?} is not known here: see /v1/openapi.json")))
            }
            None => Ok(()),
        }
    }
}

pub(crate) fn must_be(name: &str, expected: impl Display) -> Refusal {
    Refusal::invalid(format_args!("{name} must be {expected}"))
}

fn into_text(name: &str, value: Json) -> Result<String, Refusal> {
    match value {
        Json::String(text) => Ok(text),
        _ => Err(must_be(name, "a string")),
    }
}
