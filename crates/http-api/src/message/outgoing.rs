//! A message that a client wants to publish.

use super::metadata::{CONTENT_TYPE, MESSAGE_ID, Metadata, PROPERTIES, text_of};
use crate::parameters::{Parameters, must_be};
use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_amqp::IncomingMessage;
use quorate_amqp::codec::{Properties, TableBuilder, Value};
use quorate_broker::amqp_properties;
use quorate_machine::{KeyHash, MessageOptions};
use quorate_topology::PublishRules;
use quorate_types::message::{EXPIRATION_MS_MAX, KEY_HEADER};
use quorate_types::{NAME_BYTES_MAX, Refusal, RoutingKey, TopicName};
use quorate_wire::{self as wire, HEADERS_MAX, v1};
use serde::Deserialize;
use serde_json::Value as Json;

const DELAY_MS_MAX: u64 = MessageOptions::DELAY_MAX.as_secs() * 1_000;

/// A message and its options.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) topic: TopicName,
    pub(crate) routing_key: RoutingKey,
    /// Whether to refuse the message if it reaches no queue. `None` if the request does not say.
    pub(crate) mandatory: Option<bool>,
    pub(crate) idempotency_key: Option<String>,
    key: Option<String>,
    delay_ms: u64,
    ttl_ms: Option<u64>,
    priority: Option<u8>,
    metadata: Metadata,
    payload: Bytes,
}

/// A message in the form in which a virtual host stores it.
pub(crate) struct Stored {
    /// An encoded `quorate.v1.Message`.
    pub(crate) bytes: Bytes,
    pub(crate) options: MessageOptions,
}

/// The attributes that identify a CloudEvent.
#[derive(Deserialize)]
struct EventIdentity {
    source: String,
    id: String,
}

impl Outgoing {
    /// The message whose payload is the body of a request.
    pub(crate) fn from_request(
        topic: TopicName,
        query: Option<&str>,
        headers: &HeaderMap,
        payload: Bytes,
    ) -> Result<Self, Refusal> {
        Ok(Self {
            idempotency_key: headers
                .get("idempotency-key")
                .map(text_of)
                .map(check_idempotency_key)
                .transpose()?,
            metadata: Metadata::from_http(headers),
            payload,
            ..Self::with_options(topic, Parameters::of_query(query)?)?
        })
    }

    /// The message that an object in the body of a settle describes.
    pub(crate) fn from_json(json: Json) -> Result<Self, Refusal> {
        let mut fields = Parameters::of_object("a message", json)?;
        let topic = wire::topic(&fields.text("topic")?.unwrap_or_default())?;

        let payload: Bytes = match (fields.text("payload")?, fields.text("payload_base64")?) {
            (text, None) => text.unwrap_or_default().into(),
            (None, Some(encoded)) => {
                STANDARD.decode(encoded).map_err(|_| must_be("payload_base64", "Base64 with padding"))?.into()
            }
            (Some(_), Some(_)) => return Err(Refusal::invalid("give either payload or payload_base64")),
        };

        let metadata =
            Metadata { properties: fields.texts("properties")?, headers: fields.texts("headers")? };
        let idempotency_key = fields.text("idempotency_key")?.map(check_idempotency_key).transpose()?;
        Ok(Self { idempotency_key, metadata, payload, ..Self::with_options(topic, fields)? })
    }

    /// An empty message with the options that a query and an object have in common.
    fn with_options(topic: TopicName, mut parameters: Parameters) -> Result<Self, Refusal> {
        let message = Self {
            topic,
            routing_key: wire::routing_key(&parameters.text("routing_key")?.unwrap_or_default())?,
            mandatory: parameters.flag("mandatory")?,
            key: parameters.text("key")?.filter(|key| !key.is_empty()),
            delay_ms: parameters.number("delay_ms", 0..=DELAY_MS_MAX)?.unwrap_or(0),
            ttl_ms: parameters.number("ttl_ms", 1..=EXPIRATION_MS_MAX)?,
            priority: parameters
                .number("priority", 0..=u8::MAX.into())?
                .and_then(|number| number.try_into().ok()),
            idempotency_key: None,
            metadata: Metadata::default(),
            payload: Bytes::new(),
        };

        parameters.finish()?;
        Ok(message)
    }

    /// Encodes the message for an exchange with these rules.
    pub(crate) fn encode(&self, rules: PublishRules) -> Result<Stored, Refusal> {
        let headers = self.header_table()?;
        let expiration = self.ttl_ms.map(|ms| ms.to_string());
        let properties = self.with_properties(Properties {
            headers: Some(headers.table()),
            delivery_mode: Some(Properties::PERSISTENT),
            priority: self.priority,
            expiration: expiration.as_deref().map(str::as_bytes),
            ..Properties::default()
        })?;

        let mut encoded = BytesMut::new();
        properties.encode(&mut encoded);
        amqp_properties::validate(&encoded)?;

        let routing_key = self.routing_key.as_str().as_bytes();
        let incoming = IncomingMessage { routing_key, properties, body_bytes: self.payload.len() as u64 };
        let derived = incoming.options(rules).map_err(|exception| Refusal::invalid(exception.text))?;

        let id = self.idempotency_key.clone().or_else(|| self.event_id());
        let own_id = id.as_ref().filter(|_| !derived.options.is_id_from_header);
        let message_id = own_id.map_or(derived.options.message_id, |id| KeyHash::of(id.as_bytes()));
        let options = MessageOptions { message_id, delay_ms: self.delay_ms, ..derived.options };

        let message = v1::Message {
            routing_key: self.routing_key.as_str().to_owned(),
            key: derived.key.into(),
            payload: self.payload.clone(),
            message_id: id.unwrap_or_default(),
            ttl_ms: options.ttl_ms,
            delay_ms: options.delay_ms,
            priority: options.priority.into(),
            amqp_properties: encoded.freeze(),
            ..v1::Message::default()
        };
        Ok(Stored { bytes: message.encode_to_vec().into(), options })
    }

    fn header_table(&self) -> Result<TableBuilder, Refusal> {
        let headers = &self.metadata.headers;
        if headers.len() > HEADERS_MAX {
            return Err(Refusal::invalid(format_args!("a message can have at most {HEADERS_MAX} headers")));
        }

        let mut table = TableBuilder::default();
        for (name, value) in headers.iter().filter(|(name, _)| self.key.is_none() || *name != KEY_HEADER) {
            check_length("the name of a header", name)?;
            table.push(name, Value::String(value.as_bytes()));
        }
        if let Some(key) = &self.key {
            table.push(KEY_HEADER, Value::String(key.as_bytes()));
        }
        Ok(table)
    }

    fn with_properties<'a>(&'a self, mut properties: Properties<'a>) -> Result<Properties<'a>, Refusal> {
        let given = &self.metadata.properties;
        for (name, value) in given {
            if !PROPERTIES.iter().any(|(known, _)| known == name) {
                return Err(Refusal::invalid(format_args!(
                    "{name:?} is not a property: send it as a header"
                )));
            }
            check_length(name, value)?;
        }

        for (name, property) in properties.texts_mut() {
            let default = self.idempotency_key.as_ref().filter(|_| name == MESSAGE_ID);
            if let Some(value) = given.get(name).or(default) {
                *property = Some(value.as_bytes());
            }
        }
        Ok(properties)
    }

    /// The message ID of a CloudEvent in the binary or the structured mode. Its source cannot contain a space.
    fn event_id(&self) -> Option<String> {
        let Metadata { properties, headers } = &self.metadata;

        if properties.get(CONTENT_TYPE).is_some_and(|kind| kind.starts_with("application/cloudevents+json")) {
            let EventIdentity { source, id } = serde_json::from_slice(&self.payload).ok()?;
            return Some(format!("{source} {id}"));
        }
        Some(format!("{} {}", headers.get("ce-source")?, headers.get("ce-id")?))
    }
}

fn check_idempotency_key(key: String) -> Result<String, Refusal> {
    if (1..=NAME_BYTES_MAX).contains(&key.len()) && key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(key);
    }
    Err(must_be("an idempotency key", format_args!("1 to {NAME_BYTES_MAX} ASCII characters without spaces")))
}

/// AMQP stores names and properties as short strings.
fn check_length(name: &str, text: &str) -> Result<(), Refusal> {
    if text.len() > NAME_BYTES_MAX {
        return Err(must_be(name, format_args!("at most {NAME_BYTES_MAX} bytes long")));
    }
    Ok(())
}
