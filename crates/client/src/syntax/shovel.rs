//! The definition of a shovel, from the options of a command or the fields of a form.

use super::arguments::parse_to_object;
use quorate_wire::local_uri;
use serde_json::Value as Json;

/// Returns the JSON definition of a shovel of `virtual_host`.
///
/// `texts` are keys whose values are always strings, such as `src-queue`. `others` are further items for [`super::parse_arguments`].
/// An end without a URI is in `virtual_host`.
///
/// # Errors
/// If one of `others` is invalid. The message does not quote it, because it could contain a password.
pub fn shovel_definition<'a>(
    virtual_host: &str,
    texts: impl IntoIterator<Item = (&'a str, &'a str)>,
    others: impl IntoIterator<Item = &'a str>,
) -> Result<String, String> {
    let mut definition = parse_to_object(others)
        .map_err(|_| "write each further key as NAME=VALUE, or all of them as one JSON object")?;

    definition.extend(texts.into_iter().map(|(key, value)| (key.to_owned(), value.into())));

    for key in ["src-uri", "dest-uri"] {
        definition.entry(key).or_insert_with(|| local_uri(virtual_host).into());
    }

    Ok(Json::from(definition).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_without_a_uri_is_local_and_a_name_stays_a_string() {
        let texts = [("src-queue", "7"), ("dest-uri", "amqp://far")];

        assert_eq!(
            shovel_definition("/", texts, ["reconnect-delay=5"]).unwrap(),
            r#"{"dest-uri":"amqp://far","reconnect-delay":5,"src-queue":"7","src-uri":"amqp:///%2F"}"#
        );
    }

    #[test]
    fn error_does_not_quote_a_password() {
        let error = shovel_definition("/", [], ["amqp://ann:hunter2@far"]).unwrap_err();

        assert!(!error.contains("hunter2"), "{error}");
    }
}
