//! Parses and formats timestamps and durations.

use quorate_types::Millis;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The start of the year 10000. RFC 3339 cannot represent this or any later time.
const RFC_3339_END_MS: u64 = 253_402_300_800_000;

/// Parses a time in RFC 3339, or in milliseconds since 1970.
pub(super) fn parse(text: &str) -> Result<Millis, String> {
    if let Ok(ms) = text.parse() {
        return Ok(Millis::new(ms));
    }
    let time = humantime::parse_rfc3339_weak(text)
        .map_err(|_| format!("{text:?} is neither RFC 3339 (2026-01-31T12:00:00Z) nor milliseconds"))?;
    let since = time.duration_since(UNIX_EPOCH).map_err(|_| format!("{text:?} is before 1970"))?;
    Ok(Millis::new(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

/// Formats milliseconds since 1970 in RFC 3339, with millisecond precision.
pub(super) fn format_millis(ms: u64) -> String {
    format_with(ms, |time| humantime::format_rfc3339_millis(time).to_string())
}

/// Formats milliseconds since 1970 in RFC 3339, with second precision.
pub(super) fn format_seconds(ms: u64) -> String {
    format_with(ms, |time| humantime::format_rfc3339_seconds(time).to_string())
}

/// Formats a duration in milliseconds with units, such as `1m 30s`.
pub(super) fn format_duration(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

fn format_with(ms: u64, text: impl FnOnce(SystemTime) -> String) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(ms)).filter(|_| ms < RFC_3339_END_MS);
    time.map_or_else(|| format!("{ms} ms"), text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_timestamp_can_be_formatted() {
        assert_eq!(format_seconds(1_000), "1970-01-01T00:00:01Z");
        assert_eq!(format_millis(1_000), "1970-01-01T00:00:01.000Z");
        assert_eq!(format_millis(RFC_3339_END_MS - 1), "9999-12-31T23:59:59.999Z");
        for ms in [RFC_3339_END_MS, u64::MAX] {
            assert_eq!([format_seconds(ms), format_millis(ms)], [format!("{ms} ms"), format!("{ms} ms")]);
        }
    }

    #[test]
    fn time_is_parsed_from_rfc_3339_or_milliseconds() {
        assert_eq!(parse("1000"), Ok(Millis::new(1000)));
        assert_eq!(parse("1970-01-01T00:00:01Z"), Ok(Millis::new(1000)));
        assert!(parse("yesterday").is_err());
    }
}
