//! A message that is delivered to a pull or to a webhook.

use super::metadata::{MESSAGE_ID, Metadata, PROPERTIES};
use axum::http::HeaderMap;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_amqp::codec::Properties;
use quorate_broker::DeliveryRun;
use quorate_types::Refusal;
use quorate_types::message::KEY_HEADER;
use quorate_wire as wire;
use serde_json::{Value as Json, json};

/// The key has a field of its own, and the two others are instructions for routing.
const HIDDEN_HEADERS: [&str; 3] = [KEY_HEADER, "CC", "BCC"];

/// One delivery of a message. In all of its texts, bytes that are not UTF-8 are replaced.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// The position of the message in its queue.
    pub position: u64,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    /// The key. Empty if the message has none.
    pub key: String,
    /// The body.
    pub payload: Bytes,
    topic: String,
    routing_key: String,
    timestamp_ms: u64,
    metadata: Metadata,
}

impl Received {
    /// The messages of a run that was read in [`quorate_broker::MessageForm::Grpc`].
    ///
    /// # Errors
    /// Only if the node has a fault, because messages are validated before they are stored.
    pub fn from_run(run: &DeliveryRun) -> Result<Vec<Self>, Refusal> {
        let messages = (run.first_position..).zip(&run.messages.run.messages).map(|(position, stored)| {
            Ok(Self {
                position,
                attempt: run.attempt,
                topic: run.messages.addressed_topic().to_owned(),
                timestamp_ms: run.messages.run.timestamp_ms,
                ..Self::decode(stored)?
            })
        });

        messages.collect()
    }

    /// Reads the parts that the publisher has sent.
    pub(crate) fn decode(stored: &Bytes) -> Result<Self, Refusal> {
        let view = wire::message_view(stored)?;
        let mut metadata = Metadata::default();

        // Of several headers with one name the last one stays, because the broker appends its own.
        for (name, value) in wire::headers(stored).filter(|(name, _)| !HIDDEN_HEADERS.contains(name)) {
            metadata.headers.insert(name.to_owned(), text_of(value));
        }

        if view.amqp_properties.is_empty() && !view.message_id.is_empty() {
            metadata.properties.insert(MESSAGE_ID.to_owned(), view.message_id.to_owned());
        }
        for (name, value) in Properties::decode(view.amqp_properties).unwrap_or_default().texts_mut() {
            if let Some(value) = value.filter(|_| PROPERTIES.iter().any(|(known, _)| *known == name)) {
                metadata.properties.insert(name.to_owned(), text_of(value));
            }
        }

        Ok(Self {
            routing_key: view.routing_key.to_owned(),
            key: text_of(view.key),
            payload: stored.slice_ref(view.payload),
            metadata,
            ..Self::default()
        })
    }

    /// The headers of an HTTP request whose body is the payload. They take at most about 6 KiB.
    pub fn http_headers(&self) -> HeaderMap {
        let attempt = self.attempt.to_string();
        let mut facts = vec![
            ("quorate-topic", self.topic.as_str()),
            ("quorate-routing-key", self.routing_key.as_str()),
            ("quorate-attempt", attempt.as_str()),
            ("quorate-key", self.key.as_str()),
        ];
        facts.retain(|(_, value)| !value.is_empty());

        self.metadata.to_http(&facts)
    }

    /// The message as a pull returns it.
    pub(crate) fn to_json(&self, lease: &str) -> Json {
        let mut json = json!({
            "lease": lease,
            "attempt": self.attempt,
            "topic": self.topic,
            "routing_key": self.routing_key,
            "key": self.key,
            "timestamp_ms": self.timestamp_ms,
            "properties": self.metadata.properties,
            "headers": self.metadata.headers,
        });

        // JSON needs six bytes for most control characters.
        let is_binary =
            self.payload.iter().any(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
        match std::str::from_utf8(&self.payload) {
            Ok(text) if !is_binary => json["payload"] = text.into(),
            _ => json["payload_base64"] = STANDARD.encode(&self.payload).into(),
        }
        json
    }
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
