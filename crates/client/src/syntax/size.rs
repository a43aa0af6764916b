//! Parses and formats sizes such as `10GB`, and formats a subscription's policy for a full backlog.

use quorate_wire::v1;

/// Units of bytes, in powers of 1,000 and of 1,024.
const UNITS: [(&str, u64); 9] = [
    ("", 1),
    ("kB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
];

/// Parses a positive size in bytes, such as `500`, `10kB` or `1GiB`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_entry = UNITS.iter().find(|(name, _)| unit.trim().eq_ignore_ascii_case(name));
    let bytes = unit_entry.and_then(|(_, factor)| number.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
        "expected a whole number of at least 1, with an optional unit: kB, MB, GB, TB, KiB, MiB, GiB or TiB".to_owned()
    })
}

/// Formats a size in the largest unit that needs no rounding.
pub fn format_size(bytes: u64) -> String {
    let exact = UNITS.into_iter().filter(|(_, factor)| bytes.is_multiple_of(*factor));
    let (unit, factor) = exact.max_by_key(|(_, factor)| *factor).unwrap_or(UNITS[0]);
    format!("{}{unit}", bytes / factor)
}

/// Formats the policy for a full backlog, such as `drop-oldest`.
pub fn format_when_full(policy: v1::WhenFull) -> &'static str {
    match policy {
        v1::WhenFull::Unspecified | v1::WhenFull::RejectPublish => "reject-publish",
        v1::WhenFull::DropOldest => "drop-oldest",
        v1::WhenFull::DeadLetterOldest => "dead-letter-oldest",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_a_positive_whole_number_with_a_unit() {
        let read =
            ["500", "10 kB", "1gib", "0", "1.5GB", "many", "99999999TB"].map(|text| parse_size(text).ok());
        assert_eq!(read, [Some(500), Some(10_000), Some(1 << 30), None, None, None, None]);
        assert_eq!([1_500, 10_000_000, 1 << 30].map(format_size), ["1500", "10MB", "1GiB"]);
    }
}
