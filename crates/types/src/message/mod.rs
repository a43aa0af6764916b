//! The encodings within a stored message, which is a `quorate.v1.Message` that may contain AMQP properties.
//!
//! Every replica routes by the [`Headers`] of a message. So a change to their decoding needs a new version of the state machine.

pub mod field;
mod headers;
mod properties;
pub mod protobuf;
mod routing_keys;
mod table;

pub use headers::{
    CORRELATION_DATA_HEADER, CORRELATION_ID_HEADER, DEATH_HEADER, DELAY_HEADER, Header, HeaderValue, Headers,
    ID_HEADER, ID_TTL_HEADER, KEY_HEADER, REPLY_TO_HEADER, amqp_properties, header_text, is_death_header,
    message_id, own_headers, parse_delay_ms, parse_id_ttl_ms, payload_bytes, visit_ids,
};
pub use properties::{ENCODED_BODY_TYPE, EXPIRATION_MS_MAX, Properties};
pub use routing_keys::{BCC, CC, append_further_routing_keys, keys_in};
pub use table::{Array, ArrayBuilder, Entry, Table, TableBuilder, Value};
