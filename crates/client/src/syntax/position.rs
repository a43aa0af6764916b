//! Parses the start position of a binding, and the target of a seek.

use super::parse_time;
use crate::options::Start;

/// Parses `latest`, `earliest`, `offset:N` or `time:T`.
pub fn parse_start(text: &str) -> Result<Start, String> {
    match text.split_once(':') {
        None if text == "latest" => Ok(Start::Latest),
        None if text == "earliest" => Ok(Start::Earliest),
        Some(("offset", offset)) => offset
            .parse()
            .map(Start::Offset)
            .map_err(|_| format!("invalid offset {offset:?}: expected offset:N")),
        Some(("time", at)) => parse_time(at).map(Start::Time),
        _ => Err(format!("{text:?} is not one of latest, earliest, offset:N, time:2026-01-31T12:00:00Z")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Millis;

    #[test]
    fn start_is_a_keyword_an_offset_or_a_time() {
        assert_eq!(parse_start("latest"), Ok(Start::Latest));
        assert_eq!(parse_start("earliest"), Ok(Start::Earliest));
        assert_eq!(parse_start("offset:17"), Ok(Start::Offset(17)));
        assert_eq!(parse_start("time:1500000000000"), Ok(Start::Time(Millis::new(1_500_000_000_000))));
        assert_eq!(parse_start("time:1970-01-01T00:00:02Z"), Ok(Start::Time(Millis::new(2_000))));
        for wrong in ["", "first", "offset", "offset:-1", "time:yesterday", "earliest:1"] {
            assert!(parse_start(wrong).is_err(), "{wrong}");
        }
    }
}
