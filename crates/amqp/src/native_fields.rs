//! Turns the properties that were built for a gRPC message back into its fields, so that a link does not change the message.

use crate::codec::{Properties, Value};
use crate::message::reply_properties;
use bytes::Bytes;
use prost::Message as _;
use quorate_types::message::KEY_HEADER;
use quorate_wire::{HEADERS_MAX, v1};

/// The encoded headers and ID of a `quorate.v1.Message`. The key, the priority and the time to live are stored with the options of every
/// message. `None` if these fields cannot hold the properties, for example because a link has added some.
pub(crate) fn native_fields(properties: Properties<'_>) -> Option<Vec<u8>> {
    let Properties { headers, priority, expiration, message_id, .. } = properties;
    let delivery_mode = Some(Properties::PERSISTENT);
    let derived = reply_properties(headers.unwrap_or_default());
    if properties != (Properties { headers, delivery_mode, priority, expiration, message_id, ..derived }) {
        return None;
    }

    let message_id = std::str::from_utf8(message_id.unwrap_or_default()).ok()?.to_owned();
    let mut message = v1::Message { message_id, ..v1::Message::default() };

    for entry in headers.unwrap_or_default().entries().filter(|entry| entry.name != KEY_HEADER.as_bytes()) {
        let Value::String(value) = entry.value else { return None };
        if message.headers.len() == HEADERS_MAX {
            return None;
        }

        let name = std::str::from_utf8(entry.name).ok()?.to_owned();
        message.headers.push(v1::Header { name, value: Bytes::copy_from_slice(value) });
    }
    Some(message.encode_to_vec())
}
