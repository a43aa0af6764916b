//! Removes the secrets from a definition. The rules do not depend on its kind, so they also hold for an invalid one.

use serde_json::Value as Json;

/// The value of a key is hidden if the key contains one of these words.
const SECRET_WORDS: [&str; 3] = ["secret", "password", "headers"];
/// Marks a value that is incomplete. A definition with this mark cannot be stored.
pub(super) const HIDDEN: &str = "(hidden)";

/// Keeps only the scheme, the host and the port of a URI, and the virtual host of an AMQP URI. Other texts stay as they are.
pub(crate) fn redact(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else { return text.to_owned() };
    let (authority, after) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));

    // The authority may have ended early, at a slash within the password.
    if after.contains('@') {
        return format!("{scheme}://");
    }

    // The path of a webhook is often a secret.
    let path = after.split(['?', '#']).next().filter(|_| matches!(scheme, "amqp" | "amqps"));
    format!("{scheme}://{}{}", authority.rsplit('@').next().unwrap_or_default(), path.unwrap_or_default())
}

pub(crate) fn redact_json(json: &mut Json) {
    match json {
        Json::String(text) => {
            let public = redact(text);
            if public.trim_end_matches('/') != text.trim_end_matches('/') {
                *text = format!("{public}#{HIDDEN}");
            }
        }
        Json::Array(values) => values.iter_mut().for_each(redact_json),
        Json::Object(object) => {
            for (key, value) in object {
                if !value.is_boolean() && SECRET_WORDS.iter().any(|word| key.contains(word)) {
                    *value = HIDDEN.into();
                }
                redact_json(value);
            }
        }
        Json::Null | Json::Bool(_) | Json::Number(_) => {}
    }
}
