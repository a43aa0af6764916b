//! A message as a row of a table, and the headers that Quorate adds to messages.

use crate::view::{Now, Url, preview};
use crate::visit::Visit;
use quorate_client::{Message, StoredMessage};
use quorate_types::FailureText;

/// The columns that all lists of messages have. `payload` is only a preview.
pub(super) struct MessageRow {
    /// Such as `orders@17`.
    pub(super) label: String,
    pub(super) url: Url,
    pub(super) routing_key: String,
    pub(super) payload: String,
    /// The consumer's explanation, if the message is a dead letter.
    pub(super) failure: Option<String>,
}

impl MessageRow {
    pub(super) fn new(visit: &Visit, topic: &str, stored: &StoredMessage) -> Self {
        Self {
            label: format!("{topic}@{}", stored.offset),
            url: visit.link_to_message(topic, stored.offset),
            routing_key: stored.message.routing_key.clone(),
            payload: preview(&stored.message.payload),
            failure: added_header(&stored.message, "dead-letter-failure")
                .and_then(FailureText::sanitize)
                .map(|text| text.to_string()),
        }
    }
}

/// The headers that Quorate adds start with this.
pub(super) const HEADER_PREFIX: &str = "quorate-";

/// Returns the header `quorate-NAME`. Quorate appends its headers after the publisher's, so the last one counts.
pub(crate) fn added_header<'a>(message: &'a Message, name: &str) -> Option<&'a str> {
    let (_, value) =
        message.headers.iter().rfind(|(header, _)| header.strip_prefix(HEADER_PREFIX) == Some(name))?;
    std::str::from_utf8(value).ok()
}

/// When a scheduled message is due. `None` if it is not scheduled, or already due.
pub(super) fn scheduled_for_ms(stored: &StoredMessage, now: Now) -> Option<u64> {
    let due = stored.timestamp.after(stored.message.delay).max(stored.message.deliver_at).get();
    (due > now.0.max(stored.timestamp.get())).then_some(due)
}
