//! The output of a subscription's backlog limit: the maximum number and size of its unsettled messages.

use quorate_client::syntax::{format_rounded_size, format_size, format_when_full};
use quorate_client::v1;
use serde_json::{Value, json};

/// Formats the limit on one line. `backlog_bytes` is the current size of the backlog.
pub(super) fn format_limit(limit: Option<&v1::BacklogLimit>, backlog_bytes: Option<u64>) -> String {
    let limit = limit.filter(|limit| limit.messages_max.or(limit.bytes_max).is_some());
    let Some(limit) = limit else { return "no limit".to_owned() };

    let messages = limit.messages_max.map(|max| format!("{max} messages"));
    let bytes_text = limit.bytes_max.map(|max| {
        format!("{} of {}", format_rounded_size(backlog_bytes.unwrap_or_default()), format_size(max))
    });
    let parts: Vec<String> = messages.into_iter().chain(bytes_text).collect();
    let counted = if limit.excludes_leased { " waiting" } else { "" };
    format!("{}{counted}, then {}", parts.join(" and "), format_when_full(limit.when_full()))
}

pub(super) fn document(limit: Option<&v1::BacklogLimit>) -> Value {
    let Some(limit) = limit else { return Value::Null };
    json!({
        "messages_max": limit.messages_max,
        "bytes_max": limit.bytes_max,
        "when_full": format_when_full(limit.when_full()),
        "excludes_leased": limit.excludes_leased,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_formatted_as_text_and_json() {
        let limit = |(messages_max, bytes_max), when_full: v1::WhenFull| v1::BacklogLimit {
            messages_max,
            bytes_max,
            when_full: when_full.into(),
            excludes_leased: false,
        };
        let both = limit((Some(10), Some(2_000)), v1::WhenFull::DropOldest);
        assert_eq!(format_limit(Some(&both), Some(7)), "10 messages and 7 B of 2kB, then drop-oldest");
        let one = limit((Some(10), None), v1::WhenFull::RejectPublish);
        assert_eq!(format_limit(Some(&one), None), "10 messages, then reject-publish");
        assert_eq!(format_limit(None, None), "no limit");
        assert_eq!(document(Some(&both))["when_full"], "drop-oldest");
    }
}
