//! Extracts a message's delivery options, such as key, priority, TTL and delay, for the state machine, which never
//! reads messages itself. Used when a message is published, and when a backfill scans stored messages for a new
//! binding.

use quorate_machine::{KeyHash, MessageOptions};
use quorate_types::Millis;
use quorate_types::message::{ID_HEADER, ID_TTL_HEADER, Properties, parse_id_ttl_ms};
use quorate_wire::MessageView;

/// Returns the options for publishing a message: the routing options, the message ID, and whether the message
/// is a tombstone.
pub fn publish_options(view: &MessageView<'_>) -> MessageOptions {
    let message_id = KeyHash::of(view.message_id.as_bytes());
    let tombstone = !view.key.is_empty() && view.payload.is_empty();
    MessageOptions { message_id, tombstone, ..routing_options(view) }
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

/// Returns the options of a message that a topic has delayed. It reaches its queues only now, so they still need its ID.
pub(crate) fn options_after_delay(view: &MessageView<'_>) -> MessageOptions {
    let options = publish_options(view);
    let headers = Properties::decode(view.amqp_properties).ok().and_then(|properties| properties.headers);
    let [id, id_ttl] = [ID_HEADER, ID_TTL_HEADER].map(|name| headers?.get(name)?.to_text());

    MessageOptions {
        message_id: id.map_or(options.message_id, |id| KeyHash::of(&id)),
        id_ttl_ms: id_ttl.map_or(0, |text| parse_id_ttl_ms(&text)),
        ..options
    }
}
