//! Values as text. People write units, such as `1h` or `10GB`. gRPC carries plain milliseconds and bytes.

use super::{Family, Setting, SettingValue, Settings, ValueKind};
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::units::{SIZE_UNITS, format_duration_ms, format_size};
use std::collections::BTreeMap;
use std::time::Duration;

/// The word that switches a setting off.
const NONE: &str = "none";
/// The word that removes a value, so that a policy or the default applies.
const DEFAULT: &str = "default";

const DAY_SECS: u64 = 24 * 60 * 60;
/// RabbitMQ's units of an age, with their seconds.
const AGE_UNITS: [(char, u64); 6] =
    [('D', DAY_SECS), ('h', 60 * 60), ('m', 60), ('s', 1), ('M', 30 * DAY_SECS), ('Y', 365 * DAY_SECS)];

impl Setting {
    /// Parses a value that a person has typed.
    ///
    /// # Errors
    /// A message for that person.
    pub fn parse(&self, text: &str) -> Result<SettingValue, String> {
        let value = match self.kind {
            _ if text == NONE && self.default == NONE && self.kind != ValueKind::Backoff => self.none.into(),
            ValueKind::Topic if text == DEFAULT_EXCHANGE => "".into(),
            _ if text == self.reset_word() => SettingValue::Unset,
            ValueKind::Time(..) => parse_duration(text)?.into(),
            ValueKind::Size(_) => parse_size(text)?.into(),
            ValueKind::Age if parse_age(text).is_none() => format_age(parse_duration(text)?).as_str().into(),
            _ => self.parse_plain(text),
        };

        self.check(&value).map(|()| value).map_err(|_| format!("expected {}", self.expected()))
    }

    /// The inverse of [`Self::parse`].
    pub fn format(&self, value: &SettingValue) -> String {
        match (self.kind, value.as_count()) {
            _ if [SettingValue::Unset, self.none.into()].contains(value) => NONE.to_owned(),
            (ValueKind::Topic, _) if value.as_text() == Some("") => DEFAULT_EXCHANGE.to_owned(),
            (ValueKind::Time(..), Some(ms)) => format_duration_ms(ms),
            (ValueKind::Size(_), Some(bytes)) => format_size(bytes),
            _ => value.to_string(),
        }
    }

    /// The word that [`Self::parse`] reads as no value. A name can be `default`.
    pub fn reset_word(&self) -> &'static str {
        if matches!(self.kind, ValueKind::Topic | ValueKind::RoutingKey | ValueKind::Name) {
            NONE
        } else {
            DEFAULT
        }
    }

    /// Describes the values that the setting accepts.
    pub fn expected(&self) -> String {
        match self.kind {
            ValueKind::Flag => "true or false".to_owned(),
            ValueKind::Count(i64::MIN, _) => "a whole number".to_owned(),
            ValueKind::Count(min, i64::MAX) => format!("a number of at least {min}"),
            ValueKind::Count(min, max) => format!("a number from {min} to {max}"),
            ValueKind::Size(min) => format!("a number of bytes of at least {min}"),
            ValueKind::Time(min, max) => format!("a time from {min} to {max} milliseconds ({})", format_duration_ms(max.unsigned_abs())),
            ValueKind::Choice(words) => format!("one of {}", words.join(", ")),
            ValueKind::Topic | ValueKind::RoutingKey | ValueKind::Name => "a text of at most 255 bytes without control characters".to_owned(),
            ValueKind::Age => "a positive number with the unit Y, M, D, h, m or s".to_owned(),
            ValueKind::Backoff => "none, fixed:DELAY, linear:STEP:MAX or exponential:FIRST:MAX, with rising delays from 1ms to 7d".to_owned(),
        }
    }

    /// Describes the default, and the types that have another, such as `drop-head; standard: reject-publish`.
    pub fn describe_defaults(&self) -> String {
        self.default_of.iter().fold(self.default.to_owned(), |text, (object, default)| {
            format!("{text}; {}: {default}", object.name())
        })
    }

    /// A malformed number or flag stays a text, which [`Self::check`] refuses.
    pub(super) fn parse_plain(&self, text: &str) -> SettingValue {
        let typed = match self.kind {
            ValueKind::Flag => text.parse().ok().map(SettingValue::Flag),
            ValueKind::Count(..) | ValueKind::Size(_) | ValueKind::Time(..) => {
                text.parse().ok().map(SettingValue::Integer)
            }
            _ => None,
        };
        typed.unwrap_or_else(|| text.into())
    }
}

impl ValueKind {
    /// The word that stands for a value in a help text.
    pub fn placeholder(self) -> &'static str {
        match self {
            Self::Flag => "BOOL",
            Self::Count(..) => "N",
            Self::Size(_) => "SIZE",
            Self::Time(..) => "DURATION",
            Self::Age => "AGE",
            Self::Choice(_) => "CHOICE",
            Self::Topic => "TOPIC",
            Self::RoutingKey => "KEY",
            Self::Name => "NAME",
            Self::Backoff => "BACKOFF",
        }
    }
}

impl Settings {
    /// Reads the map of a gRPC message, and the keys that it resets.
    pub fn from_texts(family: Family, texts: &BTreeMap<String, String>, reset: &[String]) -> Self {
        let values = texts.iter().map(|(key, text)| {
            (
                key,
                family.setting(key).map_or_else(|| text.as_str().into(), |setting| setting.parse_plain(text)),
            )
        });
        reset.iter().map(|key| (key, SettingValue::Unset)).chain(values).collect()
    }

    /// The map for a gRPC message.
    pub fn to_texts(&self) -> BTreeMap<String, String> {
        let values = self.iter().filter(|(_, value)| **value != SettingValue::Unset);
        values.map(|(key, value)| (key.to_owned(), value.to_string())).collect()
    }

    /// The keys whose values this change removes.
    pub fn reset_keys(&self) -> Vec<String> {
        self.iter()
            .filter(|(_, value)| **value == SettingValue::Unset)
            .map(|(key, _)| key.to_owned())
            .collect()
    }
}

/// Parses a duration, such as `7d` or `1h 30m`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // humantime 2.4 panics if a sum overflows at the last nanosecond. A short text with short numbers cannot reach that.
    if text.len() > 64
        || text
            .split(|character: char| !character.is_ascii_digit() && !character.is_whitespace())
            .any(|number| number.len() > 10)
    {
        return Err("the duration is too long".to_owned());
    }
    // humantime reads `M` as months.
    if text.contains('M') {
        return Err(format!(
            "{text:?} is not a duration: write units in lower case, such as 10m for minutes"
        ));
    }

    humantime::parse_duration(text).map_err(|error| format!("{text:?} is not a duration: {error}"))
}

/// Parses a size in bytes, such as `500`, `10kB` or `1GiB`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = if unit.trim().is_empty() { "B" } else { unit.trim() };

    let unit_entry = SIZE_UNITS.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name));
    let bytes = unit_entry.and_then(|(_, factor)| number.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.ok_or_else(|| {
        "expected a whole number with an optional unit: kB, MB, GB, TB, KiB, MiB, GiB or TiB".to_owned()
    })
}

/// Parses a positive number with one of RabbitMQ's units, such as `7D`.
pub fn parse_age(text: &str) -> Option<Duration> {
    let (digits, unit_secs) =
        AGE_UNITS.iter().find_map(|(unit, secs)| Some((text.strip_suffix(*unit)?, secs)))?;
    // Leading zeros would otherwise allow a text of any length.
    let number: u32 = digits.parse().ok().filter(|number| *number > 0 && digits.len() <= 10)?;
    Some(Duration::from_secs(u64::from(number) * unit_secs))
}

fn format_age(age: Duration) -> String {
    let secs = age.as_secs().saturating_add((age.subsec_nanos() > 0).into());
    let (unit, unit_secs) =
        AGE_UNITS.into_iter().find(|(_, unit_secs)| secs.is_multiple_of(*unit_secs)).unwrap_or(('s', 1));
    format!("{}{unit}", secs / unit_secs)
}
