//! Formats durations and sizes for people. Settings are formatted exactly, so that they can be typed again. Measurements
//! are rounded.

use std::time::Duration;

/// The units of size, each with its number of bytes.
pub const SIZE_UNITS: [(&str, u64); 9] = [
    ("B", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Each unit with its length in nanoseconds. Days are the largest unit, because months and years vary in length.
const TIME_UNITS: [(&str, u128); 7] = [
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

    for (unit, unit_ns) in TIME_UNITS {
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

/// Formats a measured time, rounded down to whole seconds and to its two largest units, such as `4m 12s`.
pub fn format_rounded_ms(ms: u64) -> String {
    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;

    let precision_ms = match ms {
        0..HOUR_MS => 1_000,
        HOUR_MS..DAY_MS => 60_000,
        DAY_MS.. => HOUR_MS,
    };
    format_duration_ms(ms - ms % precision_ms)
}

/// Formats a size in the largest unit that needs no rounding, such as `64MiB`.
pub fn format_size(bytes: u64) -> String {
    let exact =
        SIZE_UNITS.into_iter().filter(|(_, factor)| bytes >= *factor && bytes.is_multiple_of(*factor));
    let (unit, factor) = exact.max_by_key(|(_, factor)| *factor).unwrap_or(SIZE_UNITS[0]);

    format!("{}{unit}", bytes / factor)
}

/// Formats a measured size with up to three significant digits, such as `40.3 GB`.
pub fn format_rounded_size(bytes: u64) -> String {
    format_scaled(bytes, &["B", "kB", "MB", "GB", "TB", "PB"])
}

/// Formats a number with up to three significant digits. Each unit is 1,000 times the one before it.
pub fn format_scaled(number: u64, units: &[&str]) -> String {
    let mut value = number as f64;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        value /= 1_000.0;
        unit += 1;
    }

    let factor = match value {
        ..10.0 => 100.0,
        10.0..100.0 => 10.0,
        _ => 1.0,
    };
    format!("{} {}", (value * factor).round() / factor, units.get(unit).unwrap_or(&""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_exact() {
        assert_eq!([0, 1_500, 10_000_000, 1 << 30].map(format_size), ["0B", "1500B", "10MB", "1GiB"]);
        assert_eq!([500, 90_061_000].map(format_duration_ms), ["500ms", "1d 1h 1m 1s"]);
    }

    #[test]
    fn measurements_are_rounded() {
        assert_eq!([7, 999_600, 40_338_000_000].map(format_rounded_size), ["7 B", "1 MB", "40.3 GB"]);
        assert_eq!(
            [999, 252_300, 3_601_000, 90_061_000].map(format_rounded_ms),
            ["0s", "4m 12s", "1h", "1d 1h"]
        );
    }
}
