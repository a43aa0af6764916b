//! Formats the timestamps in the output of commands, in RFC 3339.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The start of the year 10000. RFC 3339 cannot represent this or any later time.
const RFC_3339_END_MS: u64 = 253_402_300_800_000;

/// Formats milliseconds since 1970 in RFC 3339, with millisecond precision.
pub(super) fn format_millis(ms: u64) -> String {
    format_with(ms, |time| humantime::format_rfc3339_millis(time).to_string())
}

/// Formats milliseconds since 1970 in RFC 3339, with second precision.
pub(super) fn format_seconds(ms: u64) -> String {
    format_with(ms, |time| humantime::format_rfc3339_seconds(time).to_string())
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
}
