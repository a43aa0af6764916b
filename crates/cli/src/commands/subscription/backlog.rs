//! Parses and formats a subscription's backlog limit: the maximum number and size of its unsettled messages.

use clap::ValueEnum;
use quorate_client::syntax::format_when_full;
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

/// Formats the limit on one line. `backlog_bytes` is the current size of the backlog.
pub(super) fn format_limit(limit: Option<&v1::BacklogLimit>, backlog_bytes: Option<u64>) -> String {
    let Some(limit) = limit else { return "no limit".to_owned() };
    let messages = limit.messages_max.map(|max| format!("{max} messages"));
    let bytes_text =
        limit.bytes_max.map(|max| format!("{} of {max} bytes", backlog_bytes.unwrap_or_default()));
    let parts: Vec<String> = messages.into_iter().chain(bytes_text).collect();
    format!("{}, then {}", parts.join(" and "), format_when_full(limit.when_full()))
}

pub(super) fn document(limit: Option<&v1::BacklogLimit>) -> Value {
    let Some(limit) = limit else { return Value::Null };
    json!({ "messages_max": limit.messages_max, "bytes_max": limit.bytes_max, "when_full": format_when_full(limit.when_full()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_formatted_as_text_and_json() {
        let limit = |(messages_max, bytes_max), when_full: WhenFull| v1::BacklogLimit {
            messages_max,
            bytes_max,
            when_full: when_full.to_proto().into(),
        };
        let both = limit((Some(10), Some(2_000)), WhenFull::DropOldest);
        assert_eq!(format_limit(Some(&both), Some(7)), "10 messages and 7 of 2000 bytes, then drop-oldest");
        let one = limit((Some(10), None), WhenFull::RejectPublish);
        assert_eq!(format_limit(Some(&one), None), "10 messages, then reject-publish");
        assert_eq!(format_limit(None, None), "no limit");
        assert_eq!(document(Some(&both))["when_full"], "drop-oldest");
    }
}
