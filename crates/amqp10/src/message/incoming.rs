//! Converts a published message to its stored form.

use super::deaths::{self, DEATHS};
use super::sections::{BodyKind, Sections};
use super::skeleton::{Split, split};
use super::tables::{OwnedTable, SHORT_STRING_BYTES_MAX};
use super::{BASIC_TYPE, EXCHANGE, FURTHER_KEYS, ROUTING_KEY, UUID_PREFIX};
use crate::address::{QUEUES, unescape};
use crate::codec::Value;
use crate::fault::{DECODE_ERROR, Fault, INVALID_FIELD};
use bytes::BytesMut;
use quorate_amqp::codec::{Properties, Table};
use quorate_amqp::protocol::{Context, Message, PROPERTIES_BYTES_MAX};
use quorate_types::message::{BCC, CC, CORRELATION_DATA_HEADER, DEATH_HEADER, ENCODED_BODY_TYPE};
use std::borrow::Cow;

/// Checks a published message, and appends its stored form to `message`.
pub(crate) fn convert(
    sections: &Sections<'_>,
    message: &mut Message,
    context: &mut Context,
) -> Result<(), Fault> {
    let Split { skeleton, payload, kind } = split(sections).map_err(|_| {
        Fault::new(DECODE_ERROR, "the message has no body, or a malformed or misplaced section")
    })?;
    check_size(skeleton.len())?;

    let original = &sections.properties;
    let mut headers = headers_of(sections)?;
    let message_id = convert_id(original.message_id, "x-message-id", &mut headers);
    let correlation_id = convert_id(original.correlation_id, CORRELATION_DATA_HEADER, &mut headers);
    let reply_to = short_string(original.reply_to).and_then(convert_reply_to);
    let expiration = sections.header.ttl.map(|ttl| ttl.to_string());

    let properties = Properties {
        content_type: short_string(original.content_type),
        content_encoding: short_string(original.content_encoding),
        headers: Some(headers.table()).filter(|table| *table != Table::default()),
        delivery_mode: sections.header.durable.then_some(Properties::PERSISTENT),
        priority: sections.header.priority,
        correlation_id: correlation_id.as_deref(),
        reply_to: reply_to.as_deref().map(str::as_bytes),
        expiration: expiration.as_deref().map(str::as_bytes),
        message_id: message_id.as_deref(),
        timestamp: match original.creation_time {
            Value::Timestamp(millis) => u64::try_from(millis / 1_000).ok(),
            _ => None,
        },
        message_type: match kind {
            BodyKind::Encoded => Some(ENCODED_BODY_TYPE.as_bytes()),
            BodyKind::Data => short_string(sections.annotations.get(BASIC_TYPE)),
        },
        user_id: user_id(sections)?,
        app_id: short_string(original.group_id),
        cluster_id: None,
    };

    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    check_size(encoded.len())?;

    let options = message.apply_properties(properties, payload.len() as u64, context)?;
    message.store_skeleton(&skeleton);
    message.store_content(&encoded, &options, &payload);
    context.activity.count_body(payload.len() as u64);
    Ok(())
}

/// A frame of AMQP 0-9-1 must have room for the properties, and on the channel of a link for the skeleton.
fn check_size(bytes: usize) -> Result<(), Fault> {
    if bytes > PROPERTIES_BYTES_MAX {
        return Err(Fault::too_large("properties", bytes, PROPERTIES_BYTES_MAX));
    }

    Ok(())
}

fn user_id<'a>(sections: &Sections<'a>) -> Result<Option<&'a [u8]>, Fault> {
    let user_id =
        sections.user_id().ok().filter(|name| name.is_none_or(|name| name.len() <= SHORT_STRING_BYTES_MAX));

    user_id.ok_or_else(|| {
        Fault::new(INVALID_FIELD, "the property 'user-id' must be binary, with at most 255 bytes")
    })
}

/// The headers are the annotations whose names begin with `x-`, and the application properties.
fn headers_of(sections: &Sections<'_>) -> Result<OwnedTable, Fault> {
    let mut headers = OwnedTable::default();

    for (key, value) in sections.annotations.entries() {
        match (key.as_str().unwrap_or_default(), value) {
            (FURTHER_KEYS, Value::List(keys)) if keys.values().all(|key| matches!(key, Value::String(_))) => {
                headers.push(CC.as_bytes(), value);
            }
            (FURTHER_KEYS, _) => {
                return Err(Fault::new(INVALID_FIELD, "the annotation 'x-cc' must be a list of strings"));
            }
            (DEATHS, Value::Array(history)) => {
                headers.push(DEATH_HEADER.as_bytes(), deaths::to_header(history).list())
            }
            (DEATHS | DEATH_HEADER | EXCHANGE | ROUTING_KEY, _) => {}
            (name, _) if name.starts_with("x-") && !name.starts_with("x-basic-") => {
                headers.push(name.as_bytes(), value)
            }
            _ => {}
        }
    }

    for (key, value) in sections.application_properties.entries() {
        // As headers, these two would route the message.
        if let Some(name) = key.as_str().filter(|name| ![CC, BCC].contains(name)) {
            headers.push(name.as_bytes(), value);
        }
    }
    Ok(headers)
}

/// Converts a message ID or a correlation ID. An ID that is no short string becomes the header with this name.
fn convert_id<'a>(id: Value<'a>, header: &str, headers: &mut OwnedTable) -> Option<Cow<'a, [u8]>> {
    match id {
        Value::Uuid(uuid) => {
            let digits = format!("{:032x}", u128::from_be_bytes(*uuid));
            let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|group| &digits[group]);

            return Some(format!("{UUID_PREFIX}{}", groups.join("-")).into_bytes().into());
        }
        Value::Ulong(number) => return Some(number.to_string().into_bytes().into()),
        Value::String(text) if text.len() <= SHORT_STRING_BYTES_MAX => return Some(text.into()),
        Value::String(_) => headers.push(header.as_bytes(), id),
        Value::Binary(bytes) => headers.push_bytes(header, bytes),
        _ => {}
    }

    None
}

/// The address of a queue becomes its name, to which a client of AMQP 0-9-1 can reply. Any other address stays as it is.
fn convert_reply_to(address: &[u8]) -> Option<Cow<'_, str>> {
    let address = str::from_utf8(address).ok()?;

    address.strip_prefix(QUEUES).map_or(Some(address.into()), unescape)
}

fn short_string(value: Value<'_>) -> Option<&[u8]> {
    value.as_text().filter(|text| text.len() <= SHORT_STRING_BYTES_MAX)
}
