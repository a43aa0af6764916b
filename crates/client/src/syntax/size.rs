//! Parses sizes such as `10GB`, and formats a queue's policy for a full backlog.

use quorate_types::units::SIZE_UNITS;
use quorate_wire::v1;

/// Parses a positive size in bytes, such as `500`, `10kB` or `1GiB`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    match parse_size_or_zero(text)? {
        0 => Err("the size must be at least 1".to_owned()),
        bytes => Ok(bytes),
    }
}

/// Like [`parse_size`], but also accepts 0.
pub fn parse_size_or_zero(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit = if unit.trim().is_empty() { "B" } else { unit.trim() };

    let unit_entry = SIZE_UNITS.iter().find(|(name, _)| unit.eq_ignore_ascii_case(name));
    let bytes = unit_entry.and_then(|(_, factor)| number.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.ok_or_else(|| {
        "expected a whole number with an optional unit: kB, MB, GB, TB, KiB, MiB, GiB or TiB".to_owned()
    })
}

/// Formats the policy for a full backlog, such as `drop-oldest`.
pub fn format_when_full(policy: v1::WhenFull) -> &'static str {
    match policy {
        v1::WhenFull::Unspecified | v1::WhenFull::RejectPublish => "reject-publish",
        v1::WhenFull::DropOldest => "drop-oldest",
        v1::WhenFull::DeadLetterOldest => "dead-letter-oldest",
        v1::WhenFull::DeadLetterNewest => "dead-letter-newest",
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
        assert_eq!(parse_size_or_zero("0B"), Ok(0));
    }
}
