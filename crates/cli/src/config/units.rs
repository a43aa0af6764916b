//! Settings with a unit, such as `64MiB` or `10s`. A number without a unit counts bytes or milliseconds.

use quorate_client::syntax::{format_duration_ms, format_size, parse_duration, parse_size_or_zero};
use serde::{Deserialize, Serialize};
use std::str::FromStr;
use std::time::Duration;

/// A size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "FileValue", into = "String")]
pub(crate) struct ByteSize(pub(crate) u64);

/// A duration in whole milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "FileValue", into = "String")]
pub(crate) struct Milliseconds(pub(crate) u64);

/// A size or a duration in the configuration file.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a whole number, or a text with a unit such as \"64MiB\" or \"10s\"")]
enum FileValue {
    Number(u64),
    Text(String),
}

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_size_or_zero(text).map(Self)
    }
}

impl TryFrom<FileValue> for ByteSize {
    type Error = String;

    fn try_from(value: FileValue) -> Result<Self, String> {
        match value {
            FileValue::Number(bytes) => Ok(Self(bytes)),
            FileValue::Text(text) => text.parse(),
        }
    }
}

impl From<ByteSize> for String {
    fn from(size: ByteSize) -> Self {
        format_size(size.0)
    }
}

impl FromStr for Milliseconds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(ms) = text.parse() {
            return Ok(Self(ms));
        }

        let duration = parse_duration(text)?;
        let ms = u64::try_from(duration.as_millis()).map_err(|_| format!("{text:?} is too long"))?;
        if Duration::from_millis(ms) != duration {
            return Err(format!("{text:?} is not a whole number of milliseconds"));
        }
        Ok(Self(ms))
    }
}

impl TryFrom<FileValue> for Milliseconds {
    type Error = String;

    fn try_from(value: FileValue) -> Result<Self, String> {
        match value {
            FileValue::Number(ms) => Ok(Self(ms)),
            FileValue::Text(text) => text.parse(),
        }
    }
}

impl From<Milliseconds> for String {
    fn from(Milliseconds(ms): Milliseconds) -> Self {
        let text = format_duration_ms(ms);

        // Millions of years can be read back only as a number.
        if parse_duration(&text).is_ok() { text } else { ms.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_printed_value_can_be_read_back() {
        for number in [0, 1, 1_500, 64 << 20, u64::MAX] {
            assert_eq!(String::from(ByteSize(number)).parse(), Ok(ByteSize(number)));
            assert_eq!(String::from(Milliseconds(number)).parse(), Ok(Milliseconds(number)));
        }
    }

    #[test]
    fn wrong_unit_is_refused() {
        assert!("10s".parse::<ByteSize>().is_err());
        assert!("64MiB".parse::<Milliseconds>().is_err());
        assert!("500us".parse::<Milliseconds>().is_err());
    }
}
