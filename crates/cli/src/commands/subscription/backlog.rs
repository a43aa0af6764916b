//! Parses and formats a subscription's backlog limit: the maximum number and size of its unsettled messages.

use clap::ValueEnum;
use quorate_client::v1;
use serde_json::{Value, json};

/// The policy for a full backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum WhenFull {
    /// Refuse new publishes.
    RejectPublish,
    /// Drop the oldest messages.
    DropOldest,
    /// Turn the oldest messages into dead letters.
    DeadLetterOldest,
}

impl WhenFull {
    pub(super) fn to_proto(self) -> v1::WhenFull {
        match self {
            Self::RejectPublish => v1::WhenFull::RejectPublish,
            Self::DropOldest => v1::WhenFull::DropOldest,
            Self::DeadLetterOldest => v1::WhenFull::DeadLetterOldest,
        }
    }
}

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
pub(in crate::commands) fn parse_size(text: &str) -> Result<u64, String> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let unit_entry = UNITS.iter().find(|(name, _)| unit.trim().eq_ignore_ascii_case(name));
    let bytes = unit_entry.and_then(|(_, factor)| number.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.filter(|bytes| *bytes > 0).ok_or_else(|| {
        "expected a whole number of at least 1, with an optional unit: kB, MB, GB, TB, KiB, MiB, GiB or TiB".to_owned()
    })
}

fn policy_name(limit: &v1::BacklogLimit) -> &'static str {
    match limit.when_full() {
        v1::WhenFull::Unspecified | v1::WhenFull::RejectPublish => "reject-publish",
        v1::WhenFull::DropOldest => "drop-oldest",
        v1::WhenFull::DeadLetterOldest => "dead-letter-oldest",
    }
}

/// Formats the limit on one line. `backlog_bytes` is the current size of the backlog.
pub(super) fn format_limit(limit: Option<&v1::BacklogLimit>, backlog_bytes: Option<u64>) -> String {
    let Some(limit) = limit else { return "no limit".to_owned() };
    let messages = limit.messages_max.map(|max| format!("{max} messages"));
    let bytes_text =
        limit.bytes_max.map(|max| format!("{} of {max} bytes", backlog_bytes.unwrap_or_default()));
    let parts: Vec<String> = messages.into_iter().chain(bytes_text).collect();
    format!("{}, then {}", parts.join(" and "), policy_name(limit))
}

pub(super) fn document(limit: Option<&v1::BacklogLimit>) -> Value {
    let Some(limit) = limit else { return Value::Null };
    json!({ "messages_max": limit.messages_max, "bytes_max": limit.bytes_max, "when_full": policy_name(limit) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_parsed_and_formatted() {
        let limit = |(messages_max, bytes_max), when_full: WhenFull| v1::BacklogLimit {
            messages_max,
            bytes_max,
            when_full: when_full.to_proto().into(),
        };
        let both = limit((Some(10), Some(parse_size("2kB").unwrap())), WhenFull::DropOldest);
        assert_eq!(format_limit(Some(&both), Some(7)), "10 messages and 7 of 2000 bytes, then drop-oldest");
        let one = limit((Some(10), None), WhenFull::RejectPublish);
        assert_eq!(format_limit(Some(&one), None), "10 messages, then reject-publish");
        assert_eq!(format_limit(None, None), "no limit");
        assert_eq!(document(Some(&both))["when_full"], "drop-oldest");
        let read =
            ["500", "10 kB", "1gib", "0", "1.5GB", "many", "99999999TB"].map(|text| parse_size(text).ok());
        assert_eq!(read, [Some(500), Some(10_000), Some(1 << 30), None, None, None, None]);
    }
}
