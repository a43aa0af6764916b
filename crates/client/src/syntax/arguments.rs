//! The arguments of a queue or an exchange, and the definition of a policy.

use serde_json::{Map, Value as Json};

/// Converts items such as `x-message-ttl=60000` to the text of a JSON object. Blank items are ignored.
///
/// A value is a string unless it is valid JSON, so `"7"` with its quotes is a string too. An item can also be a whole JSON
/// object, as `rabbitmqctl` takes it.
///
/// # Errors
/// If an item has neither form.
pub fn parse_arguments<'a>(items: impl IntoIterator<Item = &'a str>) -> Result<String, String> {
    parse_to_object(items).map(|arguments| Json::from(arguments).to_string())
}

pub(super) fn parse_to_object<'a>(
    items: impl IntoIterator<Item = &'a str>,
) -> Result<Map<String, Json>, String> {
    let mut arguments = Map::new();

    for item in items.into_iter().map(str::trim).filter(|item| !item.is_empty()) {
        if item.starts_with('{') {
            let object: Map<String, Json> =
                serde_json::from_str(item).map_err(|error| format!("invalid JSON: {error}"))?;
            arguments.extend(object);
            continue;
        }

        let Some((name, value)) = item.split_once('=').filter(|(name, _)| !name.is_empty()) else {
            return Err(format!("{item:?} has no value: write NAME=VALUE"));
        };
        arguments.insert(name.trim().to_owned(), parse_value(value.trim()));
    }

    Ok(arguments)
}

/// The inverse of [`parse_arguments`].
pub fn format_arguments(json: &str) -> Vec<String> {
    let arguments: Map<String, Json> = serde_json::from_str(json).unwrap_or_default();

    let items = arguments.iter().map(|(name, value)| match value.as_str() {
        Some(text) if parse_value(text.trim()) == *value && !text.contains(char::is_control) => {
            format!("{name}={text}")
        }
        _ => format!("{name}={value}"),
    });
    items.collect()
}

/// Reads a value as JSON, or as a string if it is not valid JSON.
fn parse_value(text: &str) -> Json {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_keep_their_types_through_a_round_trip() {
        let items = ["a=1", "b=true", "c=reject-publish", "d=", r#"e="7""#, r#"f="x\ny""#];
        let json = parse_arguments(items).unwrap();

        assert_eq!(json, r#"{"a":1,"b":true,"c":"reject-publish","d":"","e":"7","f":"x\ny"}"#);
        assert_eq!(format_arguments(&json), items);
        assert_eq!(parse_arguments([json.as_str(), " "]).unwrap(), json);
    }

    #[test]
    fn argument_without_a_name_or_a_value_is_refused() {
        for item in ["max-length", "=1", r#"{"a":"#] {
            assert!(parse_arguments([item]).is_err(), "{item}");
        }
    }
}
