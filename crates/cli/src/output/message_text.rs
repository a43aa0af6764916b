//! Formats messages as text and as JSON, and parses headers from the command line.

use super::terminal::escape_line;
use quorate_client::{Message, StoredMessage};
use quorate_types::Millis;
use serde::Serialize;
use serde_json::{Map, Value};

/// [`readable_payload`] cuts text after this many bytes, and binary data after this many.
const TEXT_BYTES_MAX: usize = 1_000;
const BINARY_BYTES_MAX: usize = 32;

/// Formats the start of a payload for a person, in one line. Binary data is written in hexadecimal.
pub(crate) fn readable_payload(payload: &[u8]) -> String {
    let size = payload.len();

    match str::from_utf8(payload) {
        Ok(text) if size <= TEXT_BYTES_MAX => escape_line(text),
        Ok(text) => {
            format!("{}... ({size} bytes)", escape_line(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]))
        }
        Err(_) if size <= BINARY_BYTES_MAX => format!("{} (binary, {size} bytes)", hex::encode(payload)),
        Err(_) => format!("{}... (binary, {size} bytes)", hex::encode(&payload[..BINARY_BYTES_MAX])),
    }
}

/// Returns the payload followed by a line feed.
pub(crate) fn raw_line(message: &Message) -> Vec<u8> {
    [&message.payload[..], b"\n"].concat()
}

/// Formats a message as text: `topic@offset`, the routing key or `-`, the key and dead-letter reason if any, and the
/// payload.
pub(crate) fn message_line(topic: &str, offset: u64, message: &Message) -> String {
    let routing_key = if message.routing_key.is_empty() { "-" } else { &message.routing_key };
    let mut line = format!("{topic}@{offset}  {routing_key}  ");
    if !message.key.is_empty() {
        line += &format!("key={}  ", String::from_utf8_lossy(&message.key));
    }
    // The cluster appends its headers after the publisher's headers.
    if let Some((_, reason)) = message.headers.iter().rfind(|(name, _)| name == "quorate-dead-letter-reason")
    {
        line += &format!("dead-letter={}  ", String::from_utf8_lossy(reason));
    }
    if let Some((_, failure)) =
        message.headers.iter().rfind(|(name, _)| name == "quorate-dead-letter-failure")
    {
        line += &format!("failure={:?}  ", String::from_utf8_lossy(failure));
    }
    line + &String::from_utf8_lossy(&message.payload)
}

/// The JSON output for a stored message.
#[derive(Serialize)]
pub(crate) struct MessageDocument<'a> {
    topic: &'a str,
    offset: u64,
    timestamp_ms: Millis,
    #[serde(flatten)]
    content: ContentDocument<'a>,
}

impl<'a> MessageDocument<'a> {
    pub(crate) fn new(topic: &'a str, stored: &'a StoredMessage) -> Self {
        let content = ContentDocument::new(&stored.message);
        Self { topic, offset: stored.offset, timestamp_ms: stored.timestamp, content }
    }
}

/// The JSON output for the content of a message. Bytes that are not UTF-8 are in a field with the suffix `_hex`.
#[derive(Serialize)]
pub(crate) struct ContentDocument<'a> {
    routing_key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    message_id: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<Header<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_hex: Option<String>,
}

#[derive(Serialize)]
struct Header<'a> {
    name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl<'a> ContentDocument<'a> {
    pub(crate) fn new(message: &'a Message) -> Self {
        let headers = message.headers.iter().map(|(name, value)| Header {
            name,
            value: str::from_utf8(value).ok(),
            value_hex: hex_if_binary(value),
        });

        Self {
            routing_key: &message.routing_key,
            key: str::from_utf8(&message.key).ok(),
            key_hex: hex_if_binary(&message.key),
            message_id: &message.message_id,
            headers: headers.collect(),
            properties: message.properties().map(|properties| properties.to_json()),
            payload: str::from_utf8(&message.payload).ok(),
            payload_hex: hex_if_binary(&message.payload),
        }
    }
}

fn hex_if_binary(bytes: &[u8]) -> Option<String> {
    str::from_utf8(bytes).is_err().then(|| hex::encode(bytes))
}

/// Parses the value of `--header`.
pub(crate) fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn message_is_formatted_as_text_and_json() {
        let message = Message::new("a book").routing_key("7.paid").header("h", "v");
        assert_eq!(message_line("orders", 3, &message), "orders@3  7.paid  a book");
        let stored = StoredMessage { offset: 3, timestamp: Millis::new(5), message };
        let expected = json!({
            "topic": "orders",
            "offset": 3,
            "timestamp_ms": 5,
            "routing_key": "7.paid",
            "key": "",
            "headers": [{ "name": "h", "value": "v" }],
            "payload": "a book",
        });
        assert_eq!(json!(MessageDocument::new("orders", &stored)), expected);
    }

    #[test]
    fn binary_bytes_are_written_as_hexadecimal() {
        let message = Message::new(vec![0xff, 0x00]).key("abc");

        let expected = json!({ "routing_key": "", "key": "abc", "payload_hex": "ff00" });
        assert_eq!(json!(ContentDocument::new(&message)), expected);
    }

    #[test]
    fn readable_payload_is_one_short_line() {
        assert_eq!(readable_payload(b"a\nb"), "a\\nb");
        assert_eq!(readable_payload(b"\xff\x00"), "ff00 (binary, 2 bytes)");
        assert_eq!(readable_payload("€".repeat(500).as_bytes()), "€".repeat(333) + "... (1500 bytes)");
        assert_eq!(readable_payload(&[0xff; 33]), "ff".repeat(32) + "... (binary, 33 bytes)");
    }

    #[test]
    fn header_is_split_at_the_first_equals_sign() {
        assert_eq!(parse_header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(parse_header("nothing").is_err());
    }
}
