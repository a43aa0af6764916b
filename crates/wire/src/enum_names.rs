//! Writes the enum fields of generated types as words, such as `exact`, in a definitions file. prost stores them as numbers.

/// Defines a module for `#[serde(with = …)]` from an enum and the common prefix of its values.
macro_rules! enum_names {
    ($($module:ident: $enum:ident $prefix:literal,)*) => {$(
        pub(crate) mod $module {
            use crate::v1::$enum;
            use serde::{Deserialize, Deserializer, Serializer, de::Error};

            pub(crate) fn serialize<S: Serializer>(number: &i32, serializer: S) -> Result<S::Ok, S::Error> {
                let name = $enum::try_from(*number).unwrap_or_default().as_str_name();

                serializer.serialize_str(&name.trim_start_matches($prefix).to_lowercase())
            }

            pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
                let word = String::deserialize(deserializer)?;
                let value = $enum::from_str_name(&format!("{}{}", $prefix, word.to_uppercase()));

                value.map(i32::from).ok_or_else(|| Error::custom(format!("unknown {} {word:?}", stringify!($module))))
            }
        }
    )*};
}

enum_names! {
    filter_kind: FilterKind "FILTER_KIND_",
    rule: MatchRule "MATCH_RULE_",
}

/// Writes the value of a header as text if it is UTF-8, and otherwise as a list of bytes.
pub(crate) mod value {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        match std::str::from_utf8(bytes) {
            Ok(text) => serializer.serialize_str(text),
            Err(_) => serializer.serialize_bytes(bytes),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        Bytes::deserialize(deserializer)
    }
}
