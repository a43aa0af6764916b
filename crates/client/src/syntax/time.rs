//! Parses and formats durations such as `1h 30m`, and parses points in time.

use quorate_types::Millis;
use std::time::{Duration, UNIX_EPOCH};

/// Each unit with its length in nanoseconds. Days are the largest unit, because months and years vary in length.
const UNITS: [(&str, u128); 7] = [
    ("d", 86_400_000_000_000),
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("ns", 1),
];

/// Formats a duration without rounding, such as `7d` or `1h 30m`.
pub fn format_duration(duration: Duration) -> String {
    let mut remaining_ns = duration.as_nanos();
    let mut parts = Vec::new();
    for (unit, unit_ns) in UNITS {
        if remaining_ns >= unit_ns {
            parts.push(format!("{}{unit}", remaining_ns / unit_ns));
            remaining_ns %= unit_ns;
        }
    }
    if parts.is_empty() { "0s".to_owned() } else { parts.join(" ") }
}

/// Like [`format_duration`], for the milliseconds in which the API gives durations.
pub fn format_duration_ms(ms: u64) -> String {
    format_duration(Duration::from_millis(ms))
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
    humantime::parse_duration(text).map_err(|error| format!("{text:?} is not a duration: {error}"))
}

/// Parses a time in RFC 3339, or in milliseconds since 1970.
pub fn parse_time(text: &str) -> Result<Millis, String> {
    if let Ok(ms) = text.parse() {
        return Ok(Millis::new(ms));
    }
    let time = humantime::parse_rfc3339_weak(text)
        .map_err(|_| format!("{text:?} is neither RFC 3339 (2026-01-31T12:00:00Z) nor milliseconds"))?;
    let since = time.duration_since(UNIX_EPOCH).map_err(|_| format!("{text:?} is before 1970"))?;
    Ok(Millis::new(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_formatted_as_it_is_typed() {
        for text in ["0s", "250ms", "1s 500ms", "1h 30m", "1d", "7d", "400d", "1d 2h 3m 4s 5ms 6us 7ns"] {
            assert_eq!(format_duration(humantime::parse_duration(text).unwrap()), text);
        }
    }

    #[test]
    fn huge_duration_is_refused() {
        assert!(parse_duration("18446744073709551615s 1000000000ns").is_err());
    }

    #[test]
    fn longest_setting_can_be_parsed_again() {
        let longest = Duration::from_millis(u64::MAX);
        assert_eq!(humantime::parse_duration(&format_duration(longest)), Ok(longest));
    }

    #[test]
    fn time_is_parsed_from_rfc_3339_or_milliseconds() {
        assert_eq!(parse_time("1000"), Ok(Millis::new(1000)));
        assert_eq!(parse_time("1970-01-01T00:00:01Z"), Ok(Millis::new(1000)));
        assert!(parse_time("yesterday").is_err());
    }
}
