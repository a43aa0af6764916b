//! Extracts a message's delivery options, such as key, priority, TTL and delay, for the state machine, which never
//! reads messages itself. Used when a message is published, and when a backfill scans stored messages for a new
//! binding.

use quorate_machine::{KeyHash, MessageOptions};
use quorate_types::Millis;
use quorate_types::message::{ID_HEADER, ID_TTL_HEADER, header_text, parse_id_ttl_ms};
use quorate_wire::MessageView;

/// Returns the options for publishing a message, or for routing it after a delay: the routing options, the message ID, and whether
/// the message is a tombstone. `view` must be that of the encoded `message`.
pub fn publish_options(message: &[u8], view: &MessageView<'_>) -> MessageOptions {
    let has_headers = view.header_count > 0 || !view.amqp_properties.is_empty();
    let header = |name| has_headers.then(|| header_text(message, name)).flatten();
    let id_header = header(ID_HEADER).filter(|id| !id.is_empty());

    MessageOptions {
        message_id: KeyHash::of(id_header.as_deref().unwrap_or(view.message_id.as_bytes())),
        is_id_from_header: id_header.is_some(),
        id_ttl_ms: id_header.and_then(|_| header(ID_TTL_HEADER)).map_or(0, |text| parse_id_ttl_ms(&text)),
        tombstone: !view.key.is_empty() && view.payload.is_empty(),
        ..routing_options(view)
    }
}

/// Returns the options that apply whenever a message is routed to a queue.
pub(crate) fn routing_options(view: &MessageView<'_>) -> MessageOptions {
    MessageOptions {
        key: KeyHash::of(view.key),
        priority: u8::try_from(view.priority).unwrap_or(MessageOptions::PRIORITY_MAX),
        ttl_ms: view.ttl_ms,
        deliver_at: Millis::new(view.deliver_at_ms),
        delay_ms: view.delay_ms,
        ..MessageOptions::default()
    }
}
