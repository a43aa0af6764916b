//! Formats messages as text and as JSON, and parses headers from the command line.

use crate::output::insert_bytes_field;
use quorate_client::Message;
use serde_json::{Map, Value, json};

/// Returns the payload followed by a line feed.
pub(crate) fn raw_line(message: &Message) -> Vec<u8> {
    let mut line = message.payload.to_vec();
    line.push(b'\n');
    line
}

/// Formats a message as text: topic and offset, subject, key and dead-letter reason if it has them, and payload.
pub(crate) fn message_line(topic: &str, offset: u64, message: &Message) -> String {
    let subject = if message.subject.is_empty() { "-" } else { &message.subject };
    let mut line = format!("{topic}@{offset}  {subject}  ");
    if !message.key.is_empty() {
        line += &format!("key={}  ", String::from_utf8_lossy(&message.key));
    }
    // The cluster appends its headers after the publisher's headers.
    if let Some((_, reason)) = message.headers.iter().rfind(|(name, _)| name == "quorate-dead-letter-reason")
    {
        line += &format!("dead-letter={}  ", String::from_utf8_lossy(reason));
    }
    line + &String::from_utf8_lossy(&message.payload)
}

/// Returns the JSON output for a stored message.
pub(crate) fn message_document(
    topic: &str,
    offset: u64,
    timestamp_ms: u64,
    message: &Message,
) -> Map<String, Value> {
    let mut document = Map::new();
    document.insert("topic".to_owned(), topic.into());
    document.insert("offset".to_owned(), offset.into());
    document.insert("timestamp_ms".to_owned(), timestamp_ms.into());
    insert_content(&mut document, message);
    document
}

/// Adds the subject, key, id, headers and payload of a message to a JSON object.
pub(crate) fn insert_content(document: &mut Map<String, Value>, message: &Message) {
    document.insert("subject".to_owned(), message.subject.clone().into());
    insert_bytes_field(document, "key", &message.key);
    if !message.message_id.is_empty() {
        document.insert("message_id".to_owned(), message.message_id.clone().into());
    }
    if !message.headers.is_empty() {
        let headers = message.headers.iter().map(|(name, value)| {
            let mut header = Map::new();
            header.insert("name".to_owned(), json!(name));
            insert_bytes_field(&mut header, "value", value);
            Value::Object(header)
        });
        document.insert("headers".to_owned(), headers.collect());
    }
    insert_bytes_field(document, "payload", &message.payload);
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
        let message = Message::new("a book").subject("7.paid").header("h", "v");
        assert_eq!(message_line("orders", 3, &message), "orders@3  7.paid  a book");
        let document = Value::Object(message_document("orders", 3, 5, &message));
        assert_eq!(document["payload"], "a book");
        assert_eq!(document["headers"], json!([{ "name": "h", "value": "v" }]));
    }

    #[test]
    fn header_is_split_at_the_first_equals_sign() {
        assert_eq!(parse_header("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert!(parse_header("nothing").is_err());
    }
}
