//! The optional arguments of a declaration, and the annotations that store a declaration.

use super::{EffectivePolicy, Resource};
use crate::codec::{Table, Value};
use crate::exception::Exception;
use quorate_machine::Annotations;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

pub(super) const ARGUMENTS_KEY: &str = "amqp.arguments";
pub(super) const DURABLE_KEY: &str = "amqp.durable";

/// All arguments of a queue or an exchange, including unknown ones. They are kept as JSON, in which integers of different
/// widths are equal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arguments(pub Map<String, Json>);

impl Arguments {
    pub(super) fn from_table(table: Table<'_>) -> Self {
        match Value::Table(table).to_json() {
            Json::Object(arguments) => Self(arguments),
            _ => Self::default(),
        }
    }

    /// The arguments of the declaration, combined with the arguments from policies.
    pub fn in_effect(annotations: &Annotations) -> Self {
        EffectivePolicy::stored(annotations)
            .map_or_else(|| Self::from_annotations(annotations), |policy| policy.arguments)
    }

    /// The arguments of the declaration. An administrator can change annotations, so invalid JSON counts as no arguments.
    pub fn from_annotations(annotations: &Annotations) -> Self {
        let parsed = annotations.get(ARGUMENTS_KEY).and_then(|json| serde_json::from_str(json).ok());
        Self(parsed.unwrap_or_default())
    }

    /// The annotation that stores the arguments, or `None` without arguments.
    pub(super) fn annotation(&self) -> Option<(String, String)> {
        (!self.0.is_empty()).then(|| (ARGUMENTS_KEY.to_owned(), Json::Object(self.0.clone()).to_string()))
    }

    pub(super) fn get(&self, name: &str) -> Option<&Json> {
        self.0.get(name)
    }

    /// Checks that the named arguments are the same in the existing resource.
    pub(super) fn check_equal(
        &self,
        current: &Self,
        names: &[&str],
        resource: Resource<'_>,
    ) -> Result<(), Exception> {
        for name in names {
            match (self.get(name), current.get(name)) {
                (None, None) => {}
                (Some(received), Some(current)) if received == current => {}
                (Some(received), Some(current)) => {
                    return Err(resource.inequivalent(name, quote(received), quote(current)));
                }
                (received, current) => {
                    return Err(resource.inequivalent(name, describe(received), describe(current)));
                }
            }
        }
        Ok(())
    }
}

/// Whether the topic or queue with these annotations was declared over AMQP.
pub fn is_declared(annotations: &Annotations) -> bool {
    annotations.get(DURABLE_KEY).or(annotations.get(ARGUMENTS_KEY)).is_some()
}

/// The flag `durable` of the exchange or queue with these annotations.
pub fn is_durable(annotations: &Annotations) -> bool {
    stored_flag(annotations, DURABLE_KEY).unwrap_or(true)
}

/// The annotation that stores a flag.
pub(super) fn flag_annotation(key: &str, value: bool) -> (String, String) {
    (key.to_owned(), value.to_string())
}

/// The value of a stored flag, or `None` if the annotation is missing.
pub(super) fn stored_flag(annotations: &Annotations, key: &str) -> Option<bool> {
    annotations.get(key)?.parse().ok()
}

fn quote(value: &Json) -> String {
    match value {
        Json::String(text) => format!("'{text}'"),
        other => format!("'{other}'"),
    }
}

fn describe(value: Option<&Json>) -> String {
    let Some(value) = value else { return "none".to_owned() };

    let type_name = match value {
        Json::Null => "void",
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_f64() => "double",
        Json::Number(_) => "signedint",
        Json::String(_) => "longstr",
        Json::Array(_) => "array",
        Json::Object(_) => "table",
    };
    format!("the value {} of type '{type_name}'", quote(value))
}
