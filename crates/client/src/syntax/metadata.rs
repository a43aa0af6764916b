//! The headers and AMQP properties of a message, such as `tier=gold`, `retries:=3` and `content_type=text/plain`.

use crate::message::Message;
use crate::options::millis;
use bytes::BytesMut;
use quorate_types::message::{KEY_HEADER, Properties, TableBuilder, Value};
use std::str::FromStr;
use std::time::Duration;

/// The longest name of an AMQP header, and the longest text of a property.
const SHORT_STRING_BYTES_MAX: usize = 255;

/// The headers and properties of a message, as an operator types them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Each is `NAME=TEXT`, or `NAME:=JSON` for a number, a boolean, an array or a table.
    pub headers: Vec<String>,
    /// Each is `NAME=VALUE`, with the name of an AMQP property.
    pub properties: Vec<String>,
}

impl Metadata {
    /// The metadata of a message. `None` if it cannot be typed, for example because a header is binary.
    #[must_use]
    pub fn of(message: &Message) -> Option<Self> {
        let amqp_headers = message.amqp_headers().entries().map(|entry| (entry.name, entry.value));
        let own_headers = message.headers.iter().map(|(name, value)| (name.as_bytes(), Value::String(value)));
        let headers = amqp_headers.chain(own_headers).map(|(name, value)| format_header(name, value));

        let values = message.properties().unwrap_or_default().values();
        let properties = values.map(|(name, value)| Some(format!("{name}={}", as_text(&value.to_text()?)?)));

        Some(Self {
            headers: headers.collect::<Option<_>>()?,
            properties: properties.collect::<Option<_>>()?,
        })
    }

    /// Adds the metadata to a message. With a property or a JSON header, the message gets AMQP properties, which then agree
    /// with its key, ID, priority and time to live.
    ///
    /// # Errors
    /// A line is malformed, or names an unknown property.
    pub fn apply(&self, mut message: Message) -> Result<Message, String> {
        let headers = self.headers.iter().map(|line| split(line)).collect::<Result<Vec<_>, _>>()?;

        if self.properties.is_empty() && !headers.iter().any(|(name, _)| name.ends_with(':')) {
            message
                .headers
                .extend(headers.iter().map(|&(name, text)| (name.to_owned(), text.to_owned().into())));
            return Ok(message);
        }

        let table = header_table(&message, &headers)?;
        let ttl_ms = millis(message.ttl).to_string();
        let mut properties = Properties {
            headers: table.table().entries().next().map(|_| table.table()),
            priority: Some(message.priority).filter(|priority| *priority > 0),
            expiration: (!message.ttl.is_zero()).then_some(ttl_ms.as_bytes()),
            ..Properties::default()
        };
        if !message.message_id.is_empty() {
            set_property(&mut properties, "message_id", &message.message_id)?;
        }
        for line in &self.properties {
            let (name, text) = split(line)?;
            set_property(&mut properties, name.trim(), text)?;
        }

        let mut encoded = BytesMut::new();
        properties.encode(&mut encoded);

        let priority = properties.priority.unwrap_or_default();
        let ttl = properties.expiration.map(parse_expiration).transpose()?.unwrap_or_default();
        Ok(Message { amqp_properties: encoded.freeze(), priority, ttl, ..message })
    }
}

fn split(line: &str) -> Result<(&str, &str), String> {
    line.split_once('=').ok_or_else(|| format!("{line:?} is not NAME=VALUE"))
}

/// AMQP consumers see only this table, so it also has the message's key and its own headers.
fn header_table(message: &Message, typed: &[(&str, &str)]) -> Result<TableBuilder, String> {
    let mut table = TableBuilder::default();
    for (name, value) in &message.headers {
        table.push(name, Value::String(value));
    }

    for &(name, text) in typed {
        if name.trim_end_matches(':').len() > SHORT_STRING_BYTES_MAX {
            return Err(format!("the name of a header is longer than {SHORT_STRING_BYTES_MAX} bytes"));
        }
        let Some(name) = name.strip_suffix(':') else {
            table.push(name, Value::String(text.as_bytes()));
            continue;
        };

        let value =
            serde_json::from_str(text).map_err(|error| format!("header {name} is not JSON: {error}"))?;
        let object = serde_json::Map::from_iter([(name.to_owned(), value)]);
        table.copy_from(TableBuilder::from_json(&object).table(), |_| true);
    }

    if !message.key.is_empty() && table.table().get(KEY_HEADER).is_none() {
        table.push(KEY_HEADER, Value::String(&message.key));
    }
    Ok(table)
}

fn set_property<'a>(properties: &mut Properties<'a>, name: &str, text: &'a str) -> Result<(), String> {
    match name {
        "delivery_mode" => properties.delivery_mode = Some(parse_number(name, text)?),
        "priority" => properties.priority = Some(parse_number(name, text)?),
        "timestamp" => properties.timestamp = Some(parse_number(name, text)?),
        _ if text.len() > SHORT_STRING_BYTES_MAX => {
            return Err(format!("property {name} is longer than {SHORT_STRING_BYTES_MAX} bytes"));
        }
        _ => {
            let texts = properties.texts_mut();
            let names = texts.iter().map(|(known, _)| *known).collect::<Vec<_>>().join(", ");

            let Some((_, property)) = texts.into_iter().find(|(known, _)| *known == name) else {
                return Err(format!(
                    "{name:?} is not an AMQP property: use {names}, delivery_mode, priority or timestamp"
                ));
            };
            *property = Some(text.as_bytes());
        }
    }
    Ok(())
}

fn parse_number<N: FromStr>(name: &str, text: &str) -> Result<N, String> {
    text.trim().parse().map_err(|_| format!("{text:?} is not a valid number for property {name}"))
}

/// A time to live of 0 means none, so AMQP's 0 becomes the shortest time.
fn parse_expiration(text: &[u8]) -> Result<Duration, String> {
    parse_number("expiration", &String::from_utf8_lossy(text)).map(|ms: u64| Duration::from_millis(ms.max(1)))
}

fn format_header(name: &[u8], value: Value<'_>) -> Option<String> {
    let name = as_text(name).filter(|name| !name.contains('=') && !name.ends_with(':'))?;

    match value {
        Value::String(text) => Some(format!("{name}={}", as_text(text)?)),
        other => survives_json(other).then(|| format!("{name}:={}", other.to_json())),
    }
}

fn survives_json(value: Value<'_>) -> bool {
    match value {
        Value::Timestamp(_) | Value::Decimal { .. } => false,
        Value::Void | Value::Bool(_) | Value::Integer(_) => true,
        Value::Float(number) => number.is_finite(),
        Value::String(text) => as_text(text).is_some(),
        Value::Array(array) => array.values().all(survives_json),
        Value::Table(table) => table.entries().all(|entry| survives_json(entry.value)),
    }
}

/// An argument of a command cannot contain a zero byte.
fn as_text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(headers: &[&str], properties: &[&str]) -> Metadata {
        let owned = |lines: &[&str]| lines.iter().map(|line| (*line).to_owned()).collect();
        Metadata { headers: owned(headers), properties: owned(properties) }
    }

    #[test]
    fn metadata_round_trips_and_sets_the_options_of_the_message() {
        let typed =
            metadata(&["a=b=c", "n:=[1,true]"], &["content_type=text/plain", "expiration=900", "priority=4"]);

        let message = typed.apply(Message::new("")).unwrap();

        assert_eq!((message.priority, message.ttl), (4, Duration::from_millis(900)));
        assert_eq!(Metadata::of(&message), Some(typed));
    }

    #[test]
    fn text_headers_alone_need_no_amqp_properties() {
        assert_eq!(metadata(&["a=1"], &[]).apply(Message::new("")), Ok(Message::new("").header("a", "1")));
    }

    #[test]
    fn malformed_line_is_refused() {
        let long = format!("app_id={}", "x".repeat(256));
        for property in ["content_type", "colour=red", "priority=256", "expiration=soon", &long] {
            assert!(metadata(&[], &[property]).apply(Message::new("")).is_err(), "{property}");
        }
        assert!(metadata(&["n:=oops"], &[]).apply(Message::new("")).is_err());
    }
}
