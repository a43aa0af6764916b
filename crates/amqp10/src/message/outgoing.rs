//! Encodes a stored message for a consumer.

use super::deaths::{self, DEATHS, parse_ttl};
use super::sections::BodyKind;
use super::skeleton::Skeleton;
use super::tables::{push_converted, string_or_binary, timestamp};
use super::{BASIC_TYPE, EXCHANGE, FURTHER_KEYS, ROUTING_KEY, UUID_PREFIX};
use crate::address;
use crate::codec::{Builder, Descriptor, Field, Header, Properties, Section, Value, write_descriptor};
use bytes::{BufMut, Bytes, BytesMut};
use quorate_amqp::codec::{self as amqp091, Entry, Table};
use quorate_amqp::{Deliveries, Exception, PropertiesBuilder, StoredMessage, check_skeleton_format};
use quorate_types::message::{
    CC, CORRELATION_DATA_HEADER, DEATH_HEADER, DELAY_HEADER, ENCODED_BODY_TYPE, is_death_header,
};
use quorate_types::mqtt::{RESPONSE_HEADER, TOPIC as MQTT_EXCHANGE};

/// A message can span frames, so its properties have room for the whole history of a dead letter.
const PROPERTIES_BYTES_MAX: usize = 1 << 20;

/// The headers that queues and links add, apart from the history of a dead letter. They become annotations.
const ADDED_HEADERS: [&[u8]; 6] = [
    b"x-stream-offset",
    b"x-delivery-count",
    b"x-acquired-count",
    b"x-shovelled",
    b"x-shovelled-timestamp",
    b"x-received-from",
];

/// A message in three consecutive parts. The second is the payload, which shares the memory of the stored message.
pub(crate) type Encoded = [Bytes; 3];

/// Encodes consecutive messages, and reuses its memory for them.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    properties: PropertiesBuilder,
    map: Builder,
    head: BytesMut,
}

impl Encoder {
    /// Encodes the message with this index in `deliveries`.
    ///
    /// # Errors
    /// `NotImplemented` if a newer version has stored the message. Any other error is a fault of the node.
    pub(crate) fn encode(&mut self, deliveries: &Deliveries, index: usize) -> Result<Encoded, Exception> {
        let Self { properties, map, head } = self;
        let message = StoredMessage::delivered(deliveries, index)?;
        check_skeleton_format(message.skeleton())?;

        let properties = amqp091::Properties::decode(message.properties(properties, PROPERTIES_BYTES_MAX))
            .unwrap_or_default();
        let headers = properties.headers.unwrap_or_default();
        let payload = message.body();
        let skeleton = Skeleton::parse(message.skeleton(), &payload, properties.user_id);

        // Allocates once for many messages.
        if head.capacity() < HEAD_BYTES {
            head.reserve(HEAD_BYTES * (deliveries.messages.len() - index));
        }
        header_of(&properties, deliveries).write(head);

        map.clear();
        match &skeleton {
            Some(skeleton) => copy_annotations(skeleton.0.annotations, headers, map),
            None => convert_annotations(&properties, message.is_from_mqtt(), map),
        }
        map.insert(Value::symbol(EXCHANGE), Value::String(message.exchange(&deliveries.topic)));
        map.insert(Value::symbol(ROUTING_KEY), Value::String(message.routing_key()));
        Section::MessageAnnotations.write(map.map(), head);

        if let Some(skeleton) = skeleton {
            let [payload, footer] = skeleton.join(payload, head);
            return Ok([head.split().freeze(), payload, footer]);
        }

        map.clear();
        write_properties(&properties, message.is_from_mqtt(), head);
        write_application_properties(headers, map, head);
        begin_body(&properties, &payload, head);
        Ok([head.split().freeze(), payload, Bytes::new()])
    }
}

/// The usual size of the sections that precede a body.
const HEAD_BYTES: usize = 192;

fn header_of(properties: &amqp091::Properties<'_>, deliveries: &Deliveries) -> Header<'static> {
    Header {
        durable: properties.delivery_mode == Some(amqp091::Properties::PERSISTENT),
        priority: properties.priority,
        ttl: properties.expiration.and_then(parse_ttl),
        first_acquirer: deliveries.attempt == 1 && deliveries.deaths.is_empty(),
        delivery_count: Value::Uint(deliveries.delivery_count.unwrap_or(0)),
    }
}

fn is_added(name: &[u8]) -> bool {
    is_death_header(name) || ADDED_HEADERS.contains(&name)
}

/// Appends the publisher's annotations, and the headers that the broker has set since.
fn copy_annotations(original: Value<'_>, headers: Table<'_>, map: &mut Builder) {
    let delay = headers.get(DELAY_HEADER);

    for (key, value) in original.entries() {
        match (key.as_str().unwrap_or_default(), delay) {
            // The header is negated when the delay has ended.
            (DELAY_HEADER, Some(amqp091::Value::Integer(negated @ ..0))) => {
                map.insert(key, Value::Long(negated))
            }
            (EXCHANGE | ROUTING_KEY | DEATHS, _) => continue,
            (name, _) if is_added(name.as_bytes()) => continue,
            _ => map.insert(key, value),
        };
    }

    headers.entries().filter(|header| is_added(header.name)).for_each(|header| annotate(header, map));
}

/// Appends the annotations of a message of another protocol.
fn convert_annotations(properties: &amqp091::Properties<'_>, is_from_mqtt: bool, map: &mut Builder) {
    if let Some(message_type) = properties.message_type {
        map.insert(Value::symbol(BASIC_TYPE), string_or_binary(message_type));
    }

    for header in properties.headers.unwrap_or_default().entries() {
        match str::from_utf8(header.name).unwrap_or_default() {
            CC if matches!(header.value, amqp091::Value::Array(_)) => {
                annotate(Entry { name: FURTHER_KEYS.as_bytes(), ..header }, map);
            }
            EXCHANGE | ROUTING_KEY => {}
            RESPONSE_HEADER | CORRELATION_DATA_HEADER if is_from_mqtt => {}
            name if name.starts_with("x-") && name.is_ascii() => annotate(header, map),
            _ => {}
        }
    }
}

fn annotate(header: Entry<'_>, map: &mut Builder) {
    match header.value {
        amqp091::Value::Array(history) if header.name == DEATH_HEADER.as_bytes() => {
            map.insert(Value::symbol(DEATHS), deaths::to_annotation(history).array());
        }
        _ => push_converted(header, map.push(Value::Symbol(header.name))),
    }
}

fn write_properties(properties: &amqp091::Properties<'_>, is_from_mqtt: bool, head: &mut BytesMut) {
    let mqtt_header = |name| match properties.headers?.get(name)? {
        amqp091::Value::String(bytes) if is_from_mqtt => Some(bytes),
        _ => None,
    };
    let response_topic = mqtt_header(RESPONSE_HEADER).map(|key| address::of_exchange(MQTT_EXCHANGE, key));
    let reply_to = properties.reply_to.map(address::of_queue).or(response_topic);
    let correlation_id = properties.correlation_id.or_else(|| mqtt_header(CORRELATION_DATA_HEADER));

    let message_uuid = properties.message_id.and_then(parse_uuid);
    let correlation_uuid = correlation_id.and_then(parse_uuid);
    let correlation_id = correlation_id.map(if is_from_mqtt { Value::Binary } else { string_or_binary });
    let symbol = |text| <[u8]>::is_ascii(text).then_some(Value::Symbol(text));

    let converted = Properties {
        message_id: message_uuid
            .as_ref()
            .map(Value::Uuid)
            .or(properties.message_id.map(string_or_binary))
            .unwrap_or_default(),
        user_id: properties.user_id.map(Value::Binary).unwrap_or_default(),
        reply_to: reply_to.as_deref().map(Value::string).unwrap_or_default(),
        correlation_id: correlation_uuid.as_ref().map(Value::Uuid).or(correlation_id).unwrap_or_default(),
        content_type: properties.content_type.and_then(symbol).unwrap_or_default(),
        content_encoding: properties.content_encoding.and_then(symbol).unwrap_or_default(),
        creation_time: properties.timestamp.map(timestamp).unwrap_or_default(),
        group_id: properties
            .app_id
            .and_then(|id| str::from_utf8(id).ok())
            .map(Value::string)
            .unwrap_or_default(),
        ..Properties::default()
    };
    if converted != Properties::default() {
        converted.write(head);
    }
}

/// Application properties may have only simple values.
fn write_application_properties(headers: Table<'_>, map: &mut Builder, head: &mut BytesMut) {
    for header in headers.entries() {
        let is_simple = !matches!(header.value, amqp091::Value::Array(_) | amqp091::Value::Table(_));

        if is_simple && !header.name.starts_with(b"x-") && str::from_utf8(header.name).is_ok() {
            push_converted(header, map.push(Value::String(header.name)));
        }
    }

    if !map.is_empty() {
        Section::ApplicationProperties.write(map.map(), head);
    }
}

/// Makes the payload a data section, unless it already is an encoded body.
fn begin_body(properties: &amqp091::Properties<'_>, payload: &[u8], head: &mut BytesMut) {
    /// The format code of a binary value whose length has four bytes.
    const LONG_BINARY: u8 = 0xb0;

    if properties.message_type != Some(ENCODED_BODY_TYPE.as_bytes()) || BodyKind::of(payload).is_err() {
        write_descriptor(Descriptor::Code(Section::Data as u64), head);
        head.put_u8(LONG_BINARY);
        head.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
    }
}

fn parse_uuid(id: &[u8]) -> Option<[u8; 16]> {
    let text = str::from_utf8(id.strip_prefix(UUID_PREFIX.as_bytes())?).ok()?;
    let has_form = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && !text.starts_with('+');

    u128::from_str_radix(&text.replace('-', ""), 16).ok().filter(|_| has_form).map(u128::to_be_bytes)
}
