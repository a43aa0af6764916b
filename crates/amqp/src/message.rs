//! The stored form of a message, which is an encoded `quorate.v1.Message` whichever protocol published it.
//!
//! The properties are kept as they arrived in `amqp_properties`. The options that
//! they set are repeated in their own fields, because a leader reads them there when it replays a topic.

use crate::codec::{Properties, Table, TableBuilder, Value};
use crate::exception::{Exception, ReplyCode};
use crate::publish_options::PublishOptions;
use crate::request::Deliveries;
use crate::topology::STREAM_OFFSET;
use bytes::{BufMut, Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};
use quorate_machine::{AddedHeaders, Counter, Death};
use quorate_topology::exchange_name;
use quorate_types::DEFAULT_EXCHANGE;
use quorate_types::message::{BCC, EXPIRATION_MS_MAX};
use quorate_types::message::{CORRELATION_ID_HEADER, KEY_HEADER, REPLY_TO_HEADER};
use quorate_wire::{MessageView, headers};
use std::fmt::Write;

/// The numbers of the fields of `quorate.v1.Message`.
const ROUTING_KEY: u32 = 1;
const KEY: u32 = 2;
const PAYLOAD: u32 = 4;
const TTL_MS: u32 = 6;
const PRIORITY: u32 = 9;
const AMQP_PROPERTIES: u32 = 10;
const SKELETON: u32 = 12;
const ORIGINAL_EXCHANGE: u32 = 15;

/// The longest header name and message ID that AMQP can represent.
const SHORT_STRING_BYTES_MAX: usize = 255;

/// The length of a header's name, its type tag, and the length of its value.
const HEADER_OVERHEAD_BYTES: usize = 6;

/// Room in a content header frame for its fixed fields, and for the built properties other than the headers.
const OTHER_PROPERTIES_BYTES: usize = 320;

/// The first byte of a skeleton, which is the original encoding of a message from AMQP 1.0.
pub const SKELETON_FORMAT: u8 = 1;

/// Refuses a skeleton that a newer version has written. Without its skeleton, the message would reach its consumers changed.
///
/// # Errors
/// [`ReplyCode::NotImplemented`].
pub fn check_skeleton_format(skeleton: &[u8]) -> Result<(), Exception> {
    match skeleton.first() {
        Some(found) if *found > SKELETON_FORMAT => Err(ReplyCode::NotImplemented.because(format_args!(
            "a newer version of quorate has stored this message of AMQP 1.0 (in format {found}): upgrade this cluster"
        ))),
        _ => Ok(()),
    }
}

/// Appends the first field of a message. Returns the position of the routing key in `stored`.
pub(crate) fn store_routing_key(routing_key: &str, stored: &mut Vec<u8>) -> usize {
    put_length(ROUTING_KEY, routing_key.len() as u64, stored);

    let position = stored.len();
    stored.put_slice(routing_key.as_bytes());
    position
}

/// Appends the address that consumers see. The message is still routed by the key that was stored first, but decoders take the last.
pub(crate) fn store_original_address(exchange: &[u8], routing_key: Option<&str>, stored: &mut Vec<u8>) {
    put_length(ORIGINAL_EXCHANGE, exchange.len() as u64, stored);
    stored.put_slice(exchange);

    if let Some(routing_key) = routing_key {
        store_routing_key(routing_key, stored);
    }
}

/// Appends the original encoding of a message from AMQP 1.0.
pub(crate) fn store_skeleton(skeleton: &[u8], stored: &mut Vec<u8>) {
    if !skeleton.is_empty() {
        put_length(SKELETON, skeleton.len() as u64, stored);
        stored.put_slice(skeleton);
    }
}

/// Appends the remaining fields. The message is complete when the caller has appended the body.
pub(crate) fn store_header(
    properties: &[u8],
    PublishOptions { options, key, .. }: &PublishOptions,
    body_bytes: u64,
    stored: &mut Vec<u8>,
) {
    if !properties.is_empty() {
        put_length(AMQP_PROPERTIES, properties.len() as u64, stored);
        stored.put_slice(properties);
    }

    if !key.is_empty() {
        put_length(KEY, key.len() as u64, stored);
        stored.put_slice(key);
    }

    put_number(TTL_MS, options.ttl_ms, stored);
    put_number(PRIORITY, options.priority.into(), stored);
    put_length(PAYLOAD, body_bytes, stored);
}

fn put_length(field: u32, length: u64, stored: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, stored);
    encode_varint(length, stored);
}

fn put_number(field: u32, number: u64, stored: &mut Vec<u8>) {
    if number != 0 {
        encode_key(field, WireType::Varint, stored);
        encode_varint(number, stored);
    }
}

const DELIVERY_COUNT: &str = "x-delivery-count";
const ACQUIRED_COUNT: &str = "x-acquired-count";

/// A stored message that is about to be sent to a client.
pub struct StoredMessage<'a> {
    bytes: &'a Bytes,
    view: MessageView<'a>,
    /// Newest first. Empty unless the message is a dead letter.
    deaths: &'a [Death],
    counters: [Option<Counter>; 2],
}

impl<'a> StoredMessage<'a> {
    /// Fails only if the node has a fault, because messages are validated before they are stored.
    pub(crate) fn parse(bytes: &'a Bytes) -> Result<Self, Exception> {
        let view = MessageView::parse(bytes).map_err(|error| ReplyCode::InternalError.because(error))?;
        Ok(Self { bytes, view, deaths: &[], counters: [None; 2] })
    }

    /// Parses the message with this index in `deliveries`.
    ///
    /// # Errors
    /// None, unless the node has a fault.
    pub fn delivered(deliveries: &'a Deliveries, index: usize) -> Result<Self, Exception> {
        let offset = deliveries
            .first_stream_offset
            .map(|first| Counter { name: STREAM_OFFSET, value: first + index as u64 });
        let count =
            deliveries.delivery_count.map(|count| Counter { name: DELIVERY_COUNT, value: count.into() });
        let acquired = count
            .map(|_| Counter { name: ACQUIRED_COUNT, value: deliveries.attempt.saturating_sub(1).into() });
        let counters = [offset.or(count), acquired];

        Ok(Self { deaths: &deliveries.deaths, counters, ..Self::parse(&deliveries.messages[index])? })
    }

    /// Whether the properties are built only from the fields of a gRPC message.
    pub(crate) fn is_native(&self) -> bool {
        self.view.amqp_properties.is_empty() && self.deaths.is_empty()
    }

    /// The original encoding of a message from AMQP 1.0, without its payload. Empty for other messages. It may be invalid.
    pub fn skeleton(&self) -> &'a [u8] {
        self.view.amqp10
    }

    /// Whether an MQTT client has published the message.
    pub fn is_from_mqtt(&self) -> bool {
        !self.view.mqtt.is_empty()
    }

    pub(crate) fn priority(&self) -> u8 {
        u8::try_from(self.view.priority).unwrap_or(u8::MAX)
    }

    /// The exchange that a delivery names, if the message was published or last dead-lettered to `topic`.
    pub fn exchange(&self, topic: &'a str) -> &'a [u8] {
        let original =
            self.view.original_exchange.filter(|_| topic == DEFAULT_EXCHANGE && self.deaths.is_empty());
        original.unwrap_or(exchange_name(topic).as_bytes())
    }

    /// The routing key that a delivery names.
    pub fn routing_key(&self) -> &'a [u8] {
        let replaced = self.deaths.first().and_then(|death| death.next_address.routing_key.as_ref());
        replaced.map_or(self.view.routing_key, |routing_key| routing_key.as_str()).as_bytes()
    }

    /// The payload, which shares the memory of the stored message.
    pub fn body(&self) -> Bytes {
        self.bytes.slice_ref(self.view.payload)
    }

    /// The encoded properties. They are built in `builder` unless they are sent as they were published.
    pub fn properties<'b>(&'b self, builder: &'b mut PropertiesBuilder, frame_max: usize) -> &'b [u8] {
        let PropertiesBuilder { translator, amended } = builder;

        let stored = self.view.amqp_properties;
        let published = if stored.is_empty() { translator.build(self, frame_max) } else { stored };

        // Searching the bytes is faster than decoding the headers of every message.
        let may_have_bcc = published.windows(BCC.len()).any(|bytes| bytes == BCC.as_bytes());
        if self.deaths.is_empty() && self.counters.iter().all(Option::is_none) && !may_have_bcc {
            return published;
        }
        let Ok(properties) = Properties::decode(published) else { return published };

        let MessageView { routing_key, original_exchange, .. } = self.view;
        AddedHeaders { routing_key, original_exchange, deaths: self.deaths, counters: self.counters }
            .encode(properties, frame_max, amended);

        amended
    }
}

/// Memory for the properties of deliveries, which consecutive messages reuse.
#[derive(Debug, Default)]
pub struct PropertiesBuilder {
    translator: Translator,
    amended: BytesMut,
}

/// Encodes properties for messages that were published over gRPC.
#[derive(Debug, Default)]
struct Translator {
    headers: TableBuilder,
    expiration: String,
    encoded: BytesMut,
}

impl Translator {
    /// Leaves out a header or an ID that AMQP cannot represent. Properties cannot span frames, and a client drops its
    /// connection after an oversized frame, so it would never get past the message.
    fn build(&mut self, message: &StoredMessage<'_>, frame_max: usize) -> &[u8] {
        let MessageView { key, message_id, header_count, ttl_ms, priority, .. } = message.view;
        let key_header = (!key.is_empty()).then_some((KEY_HEADER, key));

        self.headers.clear();
        let mut room = frame_max - OTHER_PROPERTIES_BYTES;
        for (name, value) in headers(message.bytes).chain(key_header) {
            let copies = if [REPLY_TO_HEADER, CORRELATION_ID_HEADER].contains(&name) { 2 } else { 1 };
            let bytes = copies * (HEADER_OVERHEAD_BYTES + name.len() + value.len());

            if name.len() <= SHORT_STRING_BYTES_MAX && bytes <= room {
                self.headers.push(name, Value::String(value));
                room -= bytes;
            }
        }

        self.expiration.clear();
        let has_expiration =
            ttl_ms > 0 && write!(self.expiration, "{}", ttl_ms.min(EXPIRATION_MS_MAX)).is_ok();
        let has_message_id = (1..=SHORT_STRING_BYTES_MAX).contains(&message_id.len());

        let properties = Properties {
            headers: (header_count > 0 || !key.is_empty()).then(|| self.headers.table()),
            delivery_mode: Some(Properties::PERSISTENT),
            priority: u8::try_from(priority).ok().filter(|priority| *priority > 0),
            expiration: has_expiration.then_some(self.expiration.as_bytes()),
            message_id: has_message_id.then_some(message_id.as_bytes()),
            ..reply_properties(self.headers.table())
        };

        self.encoded.clear();
        properties.encode(&mut self.encoded);
        &self.encoded
    }
}

/// The properties by which AMQP clients answer a request from gRPC, and recognize a reply from there. They repeat two headers.
pub(crate) fn reply_properties(headers: Table<'_>) -> Properties<'_> {
    let [reply_to, correlation_id] =
        [REPLY_TO_HEADER, CORRELATION_ID_HEADER].map(|name| match headers.get(name) {
            Some(Value::String(value)) if value.len() <= SHORT_STRING_BYTES_MAX => Some(value),
            _ => None,
        });

    Properties { reply_to, correlation_id, ..Properties::default() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;
    use quorate_machine::MessageOptions;
    use quorate_wire::v1;

    #[test]
    fn stored_form_is_a_protobuf_message() {
        let options = MessageOptions { ttl_ms: 300, priority: 200, ..MessageOptions::default() };
        let options = PublishOptions { options, key: b"k".to_vec(), ..PublishOptions::default() };
        let mut stored = Vec::new();

        let position = store_routing_key("a.b", &mut stored);
        store_header(b"\x00\x00", &options, 4, &mut stored);
        stored.extend_from_slice(b"body");

        let expected = v1::Message {
            routing_key: "a.b".to_owned(),
            payload: Bytes::from_static(b"body"),
            key: Bytes::from_static(b"k"),
            ttl_ms: 300,
            priority: 200,
            amqp_properties: Bytes::from_static(b"\x00\x00"),
            ..v1::Message::default()
        };
        assert_eq!(v1::Message::decode(&stored[..]), Ok(expected));
        assert_eq!(&stored[position..][..3], b"a.b");
    }

    #[test]
    fn message_from_grpc_gets_properties_from_its_fields() {
        let header = |name: String| v1::Header { name, value: Bytes::from_static(b"\xFF") };
        let too_large = v1::Header { name: "large".to_owned(), value: vec![0; 4_096].into() };
        let message = v1::Message {
            key: Bytes::from_static(b"7"),
            headers: vec![too_large, header("trace".to_owned()), header("n".repeat(256))],
            message_id: "id".to_owned(),
            ttl_ms: 500,
            ..v1::Message::default()
        };
        let bytes = Bytes::from(message.encode_to_vec());

        let encoded = StoredMessage::parse(&bytes)
            .unwrap()
            .properties(&mut PropertiesBuilder::default(), 4_096)
            .to_vec();

        let mut table = TableBuilder::default();
        table.push("trace", Value::String(b"\xFF")).push("x-key", Value::String(b"7"));
        let expected = Properties {
            headers: Some(table.table()),
            delivery_mode: Some(2),
            expiration: Some(b"500"),
            message_id: Some(b"id"),
            ..Properties::default()
        };
        assert_eq!(Properties::decode(&encoded), Ok(expected));
    }

    #[test]
    fn dead_letter_with_large_headers_still_fits_into_a_frame() {
        const FRAME_MAX: usize = 4_096;
        let mut headers = TableBuilder::default();
        headers.push("trace", Value::String(&[b'x'; 3_500]));
        let mut published = BytesMut::new();
        Properties { headers: Some(headers.table()), ..Properties::default() }.encode(&mut published);
        let mut stored = Vec::new();
        store_header(&published, &PublishOptions::default(), 0, &mut stored);
        let stored = Bytes::from(stored);

        let topic = quorate_types::TopicName::parse("t").unwrap();
        let reason = quorate_machine::DeathReason::Expired;
        let deaths = vec![Death::new("q".parse().unwrap(), reason, topic.clone(), topic); 20];
        let message = StoredMessage { deaths: &deaths, ..StoredMessage::parse(&stored).unwrap() };
        let mut builder = PropertiesBuilder::default();
        let sent = message.properties(&mut builder, FRAME_MAX);

        assert!(sent.len() + 20 <= FRAME_MAX);
        let headers = Properties::decode(sent).unwrap().headers.unwrap();
        assert!(headers.get("trace").is_some() && headers.get("x-death").is_some());
    }
}
