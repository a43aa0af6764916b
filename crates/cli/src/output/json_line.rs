//! Converts between a message and one line of JSON, for `quorate export` and `quorate import`.
//!
//! A payload, key or header value is written as a string if it is valid UTF-8. Otherwise it is written in base64, in a
//! field with the suffix `_base64`. A line must not have both forms, such as `payload` and `payload_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_client::{Message, StoredMessage};
use quorate_types::Millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use thiserror::Error;

/// Maximum length of a line. The largest publish (18 MiB) fits even if JSON needs six characters for every byte.
pub(crate) const LINE_BYTES_MAX: usize = 128 << 20;

/// Why a line cannot be decoded.
#[derive(Debug, Error)]
pub(crate) enum LineError {
    /// The file has another encoding.
    #[error("not valid UTF-8: save the file as UTF-8")]
    Encoding,
    /// The line is not the JSON form of a message.
    #[error("not a valid JSON message: {0}")]
    Json(#[from] serde_json::Error),
    /// This field is not valid Base64.
    #[error("{0} is not valid base64")]
    Base64(&'static str),
    /// This field is given both as text and in Base64.
    #[error("{0} is given both as text and as base64; remove one of them")]
    TextAndBase64(&'static str),
}

/// The JSON form of a message. Topic and offset are only informative: an import ignores them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    topic: Option<String>,
    offset: Option<u64>,
    time_ms: Option<u64>,
    #[serde(default)]
    routing_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<Header>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    message_id: String,
    #[serde(default, skip_serializing_if = "is_zero")]
    ttl_ms: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    deliver_at_ms: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    delay_ms: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    priority: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    amqp_properties_base64: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Header {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Encodes a message as a line, without a line feed.
pub(crate) fn encode(topic: &str, stored: StoredMessage) -> Result<Vec<u8>, LineError> {
    let StoredMessage { offset, timestamp, message } = stored;
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let header = |(name, value): (String, Bytes)| {
        let (value, value_base64) = encode_bytes(&value);
        Header { name, value, value_base64 }
    };
    let (key, key_base64) = if message.key.is_empty() { (None, None) } else { encode_bytes(&message.key) };
    let (payload, payload_base64) = encode_bytes(&message.payload);
    let amqp_properties = Some(&message.amqp_properties).filter(|bytes| !bytes.is_empty());

    Ok(serde_json::to_vec(&Line {
        topic: Some(topic.to_owned()),
        offset: Some(offset),
        time_ms: Some(timestamp.get()),
        routing_key: message.routing_key,
        key,
        key_base64,
        headers: message.headers.into_iter().map(header).collect(),
        payload,
        payload_base64,
        message_id: message.message_id,
        ttl_ms: ms(message.ttl),
        deliver_at_ms: message.deliver_at.get(),
        delay_ms: ms(message.delay),
        priority: message.priority,
        amqp_properties_base64: amqp_properties.map(|bytes| STANDARD.encode(bytes)),
    })?)
}

/// Decodes a line into a message.
///
/// # Errors
/// [`LineError`] if the line is not a valid message.
pub(crate) fn decode(line: &[u8]) -> Result<Message, LineError> {
    let line: Line = serde_json::from_str(str::from_utf8(line).map_err(|_| LineError::Encoding)?)?;
    let header = |Header { name, value, value_base64 }| {
        decode_bytes("a header's value", value, value_base64).map(|value| (name, value))
    };
    let message = Message {
        routing_key: line.routing_key,
        key: decode_bytes("key", line.key, line.key_base64)?,
        headers: line.headers.into_iter().map(header).collect::<Result<_, _>>()?,
        payload: decode_bytes("payload", line.payload, line.payload_base64)?,
        message_id: line.message_id,
        ttl: Duration::from_millis(line.ttl_ms),
        deliver_at: Millis::new(line.deliver_at_ms),
        delay: Duration::from_millis(line.delay_ms),
        priority: line.priority,
        amqp_properties: decode_bytes("amqp_properties_base64", None, line.amqp_properties_base64)?,
    };
    Ok(match line.time_ms {
        Some(stored_at) => message.copy_of_stored(Millis::new(stored_at)),
        None => message,
    })
}

fn encode_bytes(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(bytes))),
    }
}

fn decode_bytes(
    field: &'static str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Bytes, LineError> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(LineError::TextAndBase64(field)),
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => Ok(STANDARD.decode(base64).map_err(|_| LineError::Base64(field))?.into()),
        (None, None) => Ok(Bytes::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message() -> Message {
        Message::new(vec![0xff, 0x00])
            .routing_key("a.b")
            .key("k")
            .header("text", "t")
            .header("bytes", vec![0xfe])
            .header("empty", "")
            .message_id("id")
            .ttl(Duration::from_secs(5))
            .deliver_at(Millis::new(1 << 41))
            .delay(Duration::from_millis(7))
            .priority(9)
    }

    #[test]
    fn message_round_trips() {
        let stored = |message| StoredMessage { offset: 9, timestamp: Millis::new(8), message };
        let from_amqp = Message { amqp_properties: Bytes::from_static(b"\x10\x00\x02"), ..message() };
        for message in [
            message(),
            from_amqp,
            Message::new("text"),
            Message::default(),
            Message::new("x").key(vec![0xff]),
        ] {
            let line = encode("t", stored(message.clone())).unwrap();
            assert!(!line.contains(&b'\n'));
            assert_eq!(decode(&line).unwrap(), message.copy_of_stored(Millis::new(8)));
        }
    }

    /// Between them, the two messages have every field of a line.
    fn exported() -> [Message; 2] {
        let from_amqp = Message { amqp_properties: Bytes::from_static(b"\x10\x00\x02"), ..message() };

        [from_amqp, Message::new("text").key(vec![0xff])]
    }

    quorate_fuzz::frozen_format!(
        export_lines,
        write: || {
            let stored = |message| StoredMessage { offset: 9, timestamp: Millis::new(8), message };
            exported().map(|message| encode("orders", stored(message)).unwrap()).join(&b'\n')
        },
        read: |bytes| {
            let imported = bytes.split(|byte| *byte == b'\n').map(|line| decode(line).unwrap());
            assert_eq!(Vec::from_iter(imported), exported().map(|message| message.copy_of_stored(Millis::new(8))));
        },
    );

    #[test]
    fn lines_without_the_optional_fields_are_decoded() {
        let line = br#"{"topic":"t","offset":3,"time_ms":5,"routing_key":"a","key":"k","headers":[{"name":"h","value":"v"}],"payload_base64":"/wA="}"#;
        let message = Message::new(vec![0xff, 0]).routing_key("a").key("k").header("h", "v");
        assert_eq!(decode(line).unwrap(), message);
        assert_eq!(decode(br#"{"payload":"by hand"}"#).unwrap(), Message::new("by hand"));
    }

    #[test]
    fn invalid_line_is_rejected_with_a_reason() {
        let why = |line: &str| decode(line.as_bytes()).unwrap_err().to_string();
        assert!(why("nothing").contains("not a valid JSON message"));
        assert!(why(r#"{"payloads":"x"}"#).contains("payloads"));
        assert!(why(r#"{"payload_base64":"%"}"#).contains("base64"));
        assert!(why(r#"{"payload":"x","payload_base64":"eA=="}"#).contains("payload"));
        assert!(why(r#"{"priority":300}"#).contains("300"));
    }
}
