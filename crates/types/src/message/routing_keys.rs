//! The headers `CC` and `BCC`, which give a message further routing keys (<https://www.rabbitmq.com/docs/sender-selected>).
//!
//! Both headers are stored, because a dead letter is routed by them again. `BCC` is removed from each delivery.

use super::{Table, Value};
use crate::{ROUTING_KEY_SEPARATOR, RoutingKey};

/// The header with further routing keys that consumers see.
pub const CC: &str = "CC";
/// The header with further routing keys that consumers do not see.
pub const BCC: &str = "BCC";

/// Appends the keys in `CC` and `BCC` to a [routing key list](ROUTING_KEY_SEPARATOR). Skips keys that no binding can have.
pub fn append_further_routing_keys(headers: Table<'_>, routing_key_list: &mut String) {
    for key in keys_in(headers, CC).chain(keys_in(headers, BCC)) {
        if let Ok(key) = std::str::from_utf8(key)
            && RoutingKey::check(key).is_ok()
        {
            routing_key_list.push(ROUTING_KEY_SEPARATOR);
            routing_key_list.push_str(key);
        }
    }
}

/// The strings in one of the two headers. Other values are ignored, as in RabbitMQ.
pub fn keys_in<'a>(headers: Table<'a>, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let array = match headers.get(name) {
        Some(Value::Array(array)) => Some(array),
        _ => None,
    };

    array.into_iter().flat_map(|array| array.values()).filter_map(|value| match value {
        Value::String(key) => Some(key),
        _ => None,
    })
}
