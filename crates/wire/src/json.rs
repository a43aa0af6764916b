//! The JSON form of enum and bytes fields, in a definitions file and in the output of the command line.
//!
//! `build.rs` derives `Serialize` for the messages of the API, and assigns these functions to their fields.

use bytes::Bytes;
use serde::de::{DeserializeOwned, IntoDeserializer};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Writes a value of the enum `E`, which prost stores as a number, as a word such as `exact`.
pub(crate) fn serialize_enum<E, S>(number: &i32, serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Default + Serialize,
    S: Serializer,
{
    E::try_from(*number).unwrap_or_default().serialize(serializer)
}

/// Like [`serialize_enum`], for a repeated field.
pub(crate) fn serialize_enums<E, S>(numbers: &[i32], serializer: S) -> Result<S::Ok, S::Error>
where
    E: TryFrom<i32> + Default + Serialize,
    S: Serializer,
{
    serializer.collect_seq(numbers.iter().map(|number| E::try_from(*number).unwrap_or_default()))
}

/// Reads the word of [`serialize_enum`], in upper or lower case.
pub(crate) fn deserialize_enum<'de, E, D>(deserializer: D) -> Result<i32, D::Error>
where
    E: DeserializeOwned + Into<i32>,
    D: Deserializer<'de>,
{
    let word = String::deserialize(deserializer)?.to_lowercase();

    E::deserialize(word.into_deserializer()).map(E::into)
}

/// Writes bytes as text if they are UTF-8, and otherwise as a list of numbers.
pub(crate) fn serialize_bytes<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => serializer.serialize_bytes(bytes),
    }
}

/// Like [`serialize_bytes`], for an optional field.
pub(crate) fn serialize_optional_bytes<S: Serializer>(
    bytes: &Option<Bytes>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match bytes {
        Some(bytes) => serialize_bytes(bytes, serializer),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use crate::v1;
    use serde_json::json;

    #[test]
    fn binding_round_trips_with_words_for_enums_and_text_for_bytes() {
        let written = json!({
            "topic": "orders",
            "queue": "vip",
            "filter": "",
            "filter_kind": "exact",
            "headers": {
                "rule": "any",
                "headers": [{ "name": "text", "value": "gold" }, { "name": "binary", "value": [255, 0] }],
                "names": [],
                "json_headers": [],
            },
            "arguments": "",
        });

        let binding: v1::Binding = serde_json::from_value(written.clone()).unwrap();
        assert_eq!(binding.filter_kind(), v1::FilterKind::Exact);
        assert_eq!(json!(binding), written);
    }

    #[test]
    fn oneof_has_its_name_and_absent_field_is_null() {
        let quota = v1::Quota {
            scope: Some(v1::quota::Scope::User("ann".to_owned())),
            messages_per_second: Some(5),
            ..Default::default()
        };

        let expected = json!({
            "scope": { "user": "ann" },
            "messages_per_second": 5,
            "bytes_per_second": null,
            "streams_max": null,
        });
        assert_eq!(json!(quota), expected);
    }

    #[test]
    fn password_is_never_written() {
        let password = Some("sesame".to_owned());
        let create = v1::CreateUserRequest { password: password.clone(), ..Default::default() };
        let update = v1::UpdateUserRequest { password, ..Default::default() };

        assert!(!json!([create, update]).to_string().contains("sesame"));
    }
}
