//! The stored form of an MQTT message, which is an encoded `quorate.v1.Message` like any other.
//!
//! Its field `mqtt` keeps the QoS and the properties for MQTT subscribers. `amqp_properties` has their translation for all other
//! clients, and is translated back if one of those has published the message. Both translations follow RabbitMQ, except that
//! the delivery mode does not lower the QoS.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_machine::{MessageOptions, MqttOptions, RetainedChange};
use quorate_types::message::{CORRELATION_DATA_HEADER, EXPIRATION_MS_MAX};
use quorate_types::message::{
    ENCODED_BODY_TYPE, Properties as AmqpProperties, TableBuilder, Value, own_headers,
};
use quorate_types::mqtt::{
    ClientId, Message, Properties, Qos, RESPONSE_HEADER, TOPIC, TopicPath, is_disallowed,
};
use quorate_types::{Millis, NAME_BYTES_MAX, Reason, Refusal, RoutingKey};
use quorate_wire::{MessageView, v1};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The size of all properties of a message. It bounds the memory for decoding them.
const FIELD_BYTES_MAX: usize = 256 << 10;
/// The size of the user properties that become headers. AMQP sends all properties in one frame of up to 128 KiB.
const HEADER_BYTES_MAX: usize = 60_000;
/// The length of a header's name, its type tag, and the length of its value.
const HEADER_OVERHEAD_BYTES: usize = 6;
/// MQTT counts expiry in seconds. A message with a shorter time to live is still sent if the group has leased it in time.
const TTL_MIN: Duration = Duration::from_secs(1);
/// RabbitMQ's content type for a body that is encoded as in AMQP 1.0.
const ENCODED_CONTENT_TYPE: &str = "message/vnd.rabbitmq.amqp";
/// The delivery mode of a message that need not survive a restart.
const TRANSIENT: u8 = 1;

/// A message that is ready to be published.
pub(super) struct StoredMessage {
    pub(super) bytes: Vec<u8>,
    /// The place of the routing key in `bytes`.
    pub(super) routing_key: Range<usize>,
    pub(super) options: MessageOptions,
}

/// A stored message, as MQTT sees it.
pub(crate) struct DecodedMessage {
    /// It has the publisher's QoS and retain flag, and no expiry.
    pub(crate) message: Message,
    /// The client ID of the publisher. Empty for other protocols.
    pub(crate) publisher: String,
    pub(crate) expires_at: Option<Millis>,
}

/// The content of the field `mqtt`.
#[derive(prost::Message)]
struct MqttField {
    #[prost(uint32, tag = "1")]
    qos: u32,
    #[prost(bool, tag = "2")]
    retain: bool,
    #[prost(string, tag = "3")]
    publisher: String,
    #[prost(bool, optional, tag = "4")]
    is_text: Option<bool>,
    #[prost(string, optional, tag = "5")]
    content_type: Option<String>,
    #[prost(string, optional, tag = "6")]
    response_topic: Option<String>,
    #[prost(bytes = "bytes", optional, tag = "7")]
    correlation_data: Option<Bytes>,
    /// Names and values in turn.
    #[prost(string, repeated, tag = "8")]
    user_properties: Vec<String>,
}

/// # Errors
/// `MESSAGE_TOO_LARGE` if the properties are too large.
pub(super) fn encode(
    message: &Message,
    packet_id: u16,
    publisher: &ClientId,
) -> Result<StoredMessage, Refusal> {
    let Message { topic, payload, qos, retain, properties } = message;
    let field = MqttField {
        qos: qos.number().into(),
        retain: *retain,
        publisher: publisher.as_str().to_owned(),
        is_text: properties.payload_format.map(|format| format == 1),
        content_type: properties.content_type.clone(),
        response_topic: properties.response_topic.clone(),
        correlation_data: properties.correlation_data.clone(),
        user_properties: properties
            .user_properties
            .iter()
            .flat_map(|(name, value)| [name.clone(), value.clone()])
            .collect(),
    };
    if field.encoded_len() > FIELD_BYTES_MAX {
        let text =
            format!("the properties of the message have more than {FIELD_BYTES_MAX} bytes: use the payload");
        return Err(Refusal::new(Reason::MessageTooLarge, text));
    }

    // The shortest time to live stands for 0, because 0 means no limit.
    let ttl_ms = properties.expiry_secs.map_or(0, |secs| (u64::from(secs) * 1_000).max(1));
    let stored = v1::Message {
        routing_key: topic.routing_key().as_str().to_owned(),
        payload: payload.clone(),
        ttl_ms,
        amqp_properties: to_amqp(message),
        mqtt: field.encode_to_vec().into(),
        ..v1::Message::default()
    };

    let retained = match (retain, payload.is_empty()) {
        (false, _) => RetainedChange::None,
        (true, false) => RetainedChange::Replace,
        (true, true) => RetainedChange::Remove,
    };
    let mut mqtt = MqttOptions { qos: *qos, retained, ..MqttOptions::default() };
    if *qos == Qos::ExactlyOnce {
        let [low, high, ..] =
            crc32c::crc32c_append(crc32c::crc32c(topic.as_str().as_bytes()), payload).to_le_bytes();
        mqtt.checksum = u16::from_le_bytes([low, high]).max(1);
        mqtt.packet_id = packet_id;
    }

    // The routing key is the first field, after its key and its length.
    let start = 1 + prost::length_delimiter_len(stored.routing_key.len());
    Ok(StoredMessage {
        routing_key: start..start + stored.routing_key.len(),
        bytes: stored.encode_to_vec(),
        options: MessageOptions { ttl_ms, mqtt: Some(mqtt), ..MessageOptions::default() },
    })
}

/// Decodes a message of any protocol, and leaves out the properties that no packet could carry. `routing_key` replaces the stored
/// one. `None` if the routing key is no topic name.
pub(crate) fn decode(
    bytes: &Bytes,
    routing_key: Option<&RoutingKey>,
    stored_at: Millis,
) -> Option<DecodedMessage> {
    let view = MessageView::parse(bytes).ok()?;
    let topic =
        TopicPath::of_routing_key(routing_key.map_or(view.routing_key, |routing_key| routing_key.as_str()))?;

    // A gRPC client can put anything into the field.
    let field = Some(view.mqtt).filter(|field| (1..=FIELD_BYTES_MAX).contains(&field.len()));
    let field =
        field.and_then(|field| MqttField::decode(field).ok()).unwrap_or_else(|| from_amqp(bytes, &view));

    let (pairs, _) = field.user_properties.as_chunks::<2>();
    let pairs = pairs.iter().filter(|pair| pair.iter().all(|text| is_encodable(text)));
    let properties = Properties {
        payload_format: field.is_text.map(u8::from),
        expiry_secs: None,
        user_properties: pairs.map(|[name, value]| (name.clone(), value.clone())).collect(),
        content_type: field.content_type.filter(|text| is_encodable(text)),
        response_topic: field.response_topic.filter(|text| is_encodable(text) && !text.contains(['+', '#'])),
        correlation_data: field.correlation_data.filter(|data| data.len() <= usize::from(u16::MAX)),
    };

    let qos = u8::try_from(field.qos).ok().and_then(Qos::from_number).unwrap_or(Qos::AtLeastOnce);
    let due = stored_at.after(Duration::from_millis(view.delay_ms)).max(Millis::new(view.deliver_at_ms));
    Some(DecodedMessage {
        message: Message {
            topic,
            payload: bytes.slice_ref(view.payload),
            qos,
            retain: field.retain,
            properties,
        },
        publisher: field.publisher,
        expires_at: (view.ttl_ms > 0).then(|| due.after(Duration::from_millis(view.ttl_ms).max(TTL_MIN))),
    })
}

/// Whether a text is a valid string of MQTT (§1.5.4).
fn is_encodable(text: &str) -> bool {
    text.len() <= usize::from(u16::MAX) && !text.contains(is_disallowed)
}

/// Encodes the AMQP properties. They leave out what AMQP cannot represent, such as a second value of a name.
fn to_amqp(message: &Message) -> Bytes {
    let properties = &message.properties;
    let mut table = TableBuilder::default();

    if let Some(topic) = properties.response_topic.as_deref().and_then(|text| TopicPath::parse(text).ok()) {
        table.push(RESPONSE_HEADER, Value::String(topic.routing_key().as_str().as_bytes()));
    }

    let correlation_data = properties.correlation_data.as_deref();
    let correlation_id =
        correlation_data.filter(|data| data.len() <= NAME_BYTES_MAX && str::from_utf8(data).is_ok());
    if let Some(data) = correlation_data.filter(|_| correlation_id.is_none()) {
        table.push(CORRELATION_DATA_HEADER, Value::String(data));
    }

    let mut names = BTreeSet::from([RESPONSE_HEADER, CORRELATION_DATA_HEADER]);
    let mut bytes_left = HEADER_BYTES_MAX;
    for (name, value) in properties.user_properties.iter().filter(|(name, _)| name.len() <= NAME_BYTES_MAX) {
        if let Some(rest) = bytes_left.checked_sub(HEADER_OVERHEAD_BYTES + name.len() + value.len())
            && names.insert(name.as_str())
        {
            table.push(name, Value::String(value.as_bytes()));
            bytes_left = rest;
        }
    }

    let expiration =
        properties.expiry_secs.map(|secs| (u64::from(secs) * 1_000).min(EXPIRATION_MS_MAX).to_string());
    let amqp = AmqpProperties {
        content_type: properties
            .content_type
            .as_deref()
            .map(str::as_bytes)
            .filter(|text| text.len() <= NAME_BYTES_MAX),
        headers: Some(table.table()).filter(|table| table.entries().next().is_some()),
        delivery_mode: Some(if message.qos == Qos::AtMostOnce {
            TRANSIENT
        } else {
            AmqpProperties::PERSISTENT
        }),
        correlation_id,
        expiration: expiration.as_deref().map(str::as_bytes),
        ..AmqpProperties::default()
    };

    let mut encoded = BytesMut::new();
    amqp.encode(&mut encoded);
    encoded.freeze()
}

/// Translates a message of another protocol. It has QoS 1 whatever its delivery mode, because its publisher may have a confirm.
fn from_amqp(bytes: &[u8], view: &MessageView<'_>) -> MqttField {
    let amqp = AmqpProperties::decode(view.amqp_properties).unwrap_or_default();

    let mut field = MqttField {
        qos: Qos::AtLeastOnce.number().into(),
        content_type: amqp.content_type.and_then(printable),
        correlation_data: amqp.correlation_id.map(Bytes::copy_from_slice),
        ..MqttField::default()
    };

    if !view.amqp10.is_empty() {
        field.response_topic = amqp.reply_to.and_then(topic_of_address);
        if amqp.message_type == Some(ENCODED_BODY_TYPE.as_bytes()) {
            field.content_type = Some(ENCODED_CONTENT_TYPE.to_owned());
        }
    }

    let own_names: BTreeSet<&[u8]> = own_headers(bytes).map(|(name, _)| name.as_bytes()).collect();
    for (name, value) in own_headers(bytes) {
        field.add_header(name.as_bytes(), value);
    }

    for entry in amqp.headers.into_iter().flat_map(|table| table.entries()) {
        let is_simple = !matches!(entry.value, Value::Array(_) | Value::Table(_));
        // RabbitMQ keeps a null only if it comes from AMQP 1.0.
        let text = entry.value.to_text().or_else(|| (!view.amqp10.is_empty()).then(Default::default));
        if let Some(text) = text.filter(|_| is_simple && !own_names.contains(entry.name)) {
            field.add_header(entry.name, &text);
        }
    }
    field
}

/// The topic name in an address of AMQP 1.0, if that names the exchange of MQTT.
fn topic_of_address(address: &[u8]) -> Option<String> {
    let key = address.strip_prefix(b"/exchanges/")?.strip_prefix(TOPIC.as_bytes())?.strip_prefix(b"/")?;
    let key = percent_encoding::percent_decode(key).decode_utf8().ok()?;

    TopicPath::of_routing_key(&key).map(|topic| topic.as_str().to_owned())
}

impl MqttField {
    fn add_header(&mut self, name: &[u8], value: &[u8]) {
        if name == RESPONSE_HEADER.as_bytes() {
            let topic = str::from_utf8(value).ok().and_then(TopicPath::of_routing_key);
            self.response_topic = topic.map(|topic| topic.as_str().to_owned());
        } else if name == CORRELATION_DATA_HEADER.as_bytes() {
            self.correlation_data = Some(Bytes::copy_from_slice(value));
        } else if let (Some(name), Some(value)) = (printable(name), printable(value)) {
            self.user_properties.extend([name, value]);
        }
    }
}

/// Some clients close their connection if a string has a control character.
fn printable(bytes: &[u8]) -> Option<String> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains(is_disallowed)).map(str::to_owned)
}

#[cfg(test)]
#[path = "stored_tests.rs"]
mod tests;
