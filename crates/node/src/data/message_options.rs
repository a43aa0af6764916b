//! Extracts a message's delivery options, such as key, priority, TTL and delay, for the state machine, which never
//! reads messages itself. Used when a message is published, and when a backfill scans stored messages for a new
//! binding.

use quorate_machine::{KeyHash, MessageOptions};
use quorate_types::{Millis, Refusal};
use quorate_wire::MessageView;

/// Returns the options for publishing a message: the routing options, the message ID, and whether the message is a
/// *tombstone* (a key without a payload, which deletes the key from a compacted topic).
///
/// # Errors
/// As [`routing_options`].
pub(crate) fn publish_options(view: &MessageView<'_>) -> Result<MessageOptions, Refusal> {
    let message_id = KeyHash::of(view.message_id.as_bytes());
    let tombstone = !view.key.is_empty() && view.payload.is_empty();
    Ok(MessageOptions { message_id, tombstone, ..routing_options(view)? })
}

/// Returns the options that apply whenever a message is routed to a subscription.
///
/// # Errors
/// `INVALID_ARGUMENT` if the priority is out of range. The state machine validates the other options, because those
/// checks need the log time.
pub(crate) fn routing_options(view: &MessageView<'_>) -> Result<MessageOptions, Refusal> {
    let (max, asked) = (MessageOptions::PRIORITY_MAX, view.priority);
    let priority = u8::try_from(asked)
        .ok()
        .filter(|priority| *priority <= max)
        .ok_or_else(|| Refusal::invalid(format!("the priority is {asked}; the highest is {max}")))?;
    Ok(MessageOptions {
        key: KeyHash::of(view.key),
        priority,
        ttl_ms: view.ttl_ms,
        deliver_at: Millis::new(view.deliver_at_ms),
        delay_ms: view.delay_ms,
        ..MessageOptions::default()
    })
}
