//! Formats messages as text and as JSON, and parses headers from the command line.

use crate::output::insert_bytes_field;
use quorate_client::{Message, StoredMessage};
use serde_json::{Value, json};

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

/// Returns the JSON output for a stored message.
pub(crate) fn message_document(topic: &str, stored: &StoredMessage) -> Value {
    let mut document = content_document(&stored.message);
    document["topic"] = topic.into();
    document["offset"] = stored.offset.into();
    document["timestamp_ms"] = stored.timestamp.get().into();
    document
}

/// Returns the routing key, key, id, headers, AMQP properties and payload of a message as a JSON object.
pub(crate) fn content_document(message: &Message) -> Value {
    let mut document = json!({ "routing_key": message.routing_key });
    insert_bytes_field(&mut document, "key", &message.key);
    if !message.message_id.is_empty() {
        document["message_id"] = message.message_id.as_str().into();
    }
    if !message.headers.is_empty() {
        let headers = message.headers.iter().map(|(name, value)| {
            let mut header = json!({ "name": name });
            insert_bytes_field(&mut header, "value", value);
            header
        });
        document["headers"] = headers.collect();
    }
    if let Some(properties) = message.properties() {
        document["properties"] = properties.to_json().into();
    }
    insert_bytes_field(&mut document, "payload", &message.payload);
    document
}

/// Parses the value of `--header`.
pub(crate) fn parse_header(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("{text:?} is not NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_formatted_as_text_and_json() {
        let message = Message::new("a book").routing_key("7.paid").header("h", "v");
        assert_eq!(message_line("orders", 3, &message), "orders@3  7.paid  a book");
        let stored = StoredMessage { offset: 3, timestamp: quorate_types::Millis::new(5), message };
        let document = message_document("orders", &stored);
        assert_eq!(document["payload"], "a book");
        assert_eq!(document["headers"], json!([{ "name": "h", "value": "v" }]));
    }

    #[test]
    fn header_is_split_at_the_first_equals_sign() {
        assert_eq!(parse_header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(parse_header("nothing").is_err());
    }
}
