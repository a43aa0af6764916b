//! Parses points in time.

use quorate_types::Millis;
use std::ops::Range;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The numbers that are accepted as milliseconds since 1970: the years 2001 to 2286. A current time in seconds or in
/// microseconds is outside this range.
const PLAUSIBLE_MS: Range<u64> = 1_000_000_000_000..10_000_000_000_000;

/// Parses a time in RFC 3339, or in milliseconds since 1970.
///
/// # Errors
/// If the time has no offset from UTC or is before 1970, or if the number cannot be a time in this era.
pub fn parse_time(text: &str) -> Result<Millis, String> {
    if let Ok(ms) = text.parse() {
        if !PLAUSIBLE_MS.contains(&ms) {
            return Err(format!("{ms} is not a recent time in milliseconds since 1970, which has 13 digits"));
        }
        return Ok(Millis::new(ms));
    }

    let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| {
        format!(
            "{text:?} is not a time with a zone, such as 2026-01-31T12:00:00Z or 2026-01-31T14:00:00+02:00"
        )
    })?;

    let ms = time.unix_timestamp_nanos().div_euclid(1_000_000);
    u64::try_from(ms).map(Millis::new).map_err(|_| format!("{text:?} is before 1970"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::syntax::{format_duration, parse_duration};
    use std::time::Duration;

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
    fn time_is_the_same_in_every_zone() {
        for text in [
            "1769860800000",
            "2026-01-31T12:00:00Z",
            "2026-01-31 12:00:00Z",
            "2026-01-31T14:00:00+02:00",
            "2026-01-31T14:00:00.000+02:00",
            "2026-01-31T04:00:00.000999-08:00",
        ] {
            assert_eq!(parse_time(text), Ok(Millis::new(1_769_860_800_000)), "{text}");
        }
    }

    #[test]
    fn time_without_a_zone_or_in_another_unit_is_refused() {
        for text in
            ["yesterday", "2026-01-31T12:00:00", "1769860800", "1769860800000000", "1969-12-31T23:59:59Z"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
