//! The AMQP properties of a message, as gRPC clients send and see them.
//!
//! A message stores its properties in their AMQP encoding, so that AMQP consumers receive them byte for byte. gRPC
//! clients cannot read that encoding, so the AMQP headers are added to the message's own headers
//! when it is read.

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use quorate_machine::{AddedHeaders, Death};
use quorate_types::message::amqp_properties;
use quorate_types::message::append_further_routing_keys;
use quorate_types::message::{
    BCC, DELAY_HEADER, Properties, TableBuilder, Value, header_text, parse_delay_ms,
};
use quorate_types::{Reason, Refusal, RoutingKey};
use quorate_wire::{self as wire, HEADERS_MAX, MessageView, v1};
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The largest frame that the AMQP server offers.
const FRAME_BYTES_MAX: usize = 128 << 10;

/// AMQP sends the properties in one frame. The frame and the content header take 20 bytes of that.
const PROPERTIES_BYTES_MAX: usize = FRAME_BYTES_MAX - 20;

/// Validates the properties that a gRPC client has sent. AMQP consumers would fail on malformed ones.
///
/// # Errors
/// `INVALID_ARGUMENT` if they are malformed; `MESSAGE_TOO_LARGE` if they do not fit into a frame.
pub fn validate(encoded: &[u8]) -> Result<(), Refusal> {
    if encoded.is_empty() {
        return Ok(());
    }
    if encoded.len() > PROPERTIES_BYTES_MAX {
        let text =
            format!("amqp_properties has {} bytes; the limit is {PROPERTIES_BYTES_MAX}", encoded.len());
        return Err(Refusal::new(Reason::MessageTooLarge, text));
    }

    let malformed = |_| Refusal::invalid("amqp_properties is not a valid list of AMQP 0-9-1 properties");
    let properties = Properties::decode(encoded).map_err(malformed)?;

    let is_number = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    if !properties.expiration.is_none_or(is_number) {
        return Err(Refusal::invalid("the expiration in amqp_properties is not a number of milliseconds"));
    }
    Ok(())
}

/// The property `user_id` of an encoded message. AMQP consumers rely on it to name the publisher.
pub(crate) fn user_id(message: &[u8]) -> Option<&[u8]> {
    amqp_properties(message)?.user_id
}

/// Gives an encoded dead letter the properties that AMQP consumers receive, which include `x-death`.
pub(crate) fn add_deaths(message: &mut Bytes, deaths: &[Death]) {
    let Ok(MessageView { routing_key, original_exchange, amqp_properties, .. }) = MessageView::parse(message)
    else {
        return;
    };
    let Ok(published) = Properties::decode(amqp_properties) else { return };

    let mut encoded = BytesMut::new();
    AddedHeaders { routing_key, original_exchange, deaths, counters: [None; 2] }.encode(
        published,
        FRAME_BYTES_MAX,
        &mut encoded,
    );
    replace_properties(message, encoded.freeze());
}

/// Negates the header `x-delay` of an encoded message whose delay has ended, so that it is not delayed if it is published again.
pub(crate) fn negate_delay(message: &mut Bytes) {
    let delay_ms = header_text(message, DELAY_HEADER).map_or(0, |text| parse_delay_ms(&text));
    let negated = -i64::try_from(delay_ms).unwrap_or(i64::MAX);

    if wire::headers(message).any(|(name, _)| name == DELAY_HEADER)
        && let Some(replaced) = wire::replace_header(message, DELAY_HEADER, &negated.to_string().into())
    {
        *message = replaced;
    }

    let Some(published) = amqp_properties(message) else { return };
    let Some(table) = published.headers.filter(|table| table.get(DELAY_HEADER).is_some()) else { return };
    let mut headers = TableBuilder::default();
    headers.copy_from(table, |name| name != DELAY_HEADER.as_bytes());
    headers.push(DELAY_HEADER, Value::Integer(negated));

    // The new number can take more bytes than the old one.
    let mut encoded = BytesMut::new();
    Properties { headers: Some(headers.table()), ..published }.encode(&mut encoded);
    if encoded.len() <= PROPERTIES_BYTES_MAX {
        replace_properties(message, encoded.freeze());
    }
}

/// Removes `BCC` from both kinds of headers of an encoded message.
pub(crate) fn without_bcc(message: &Bytes) -> Bytes {
    // A message can contain several copies of its properties, of which decoding keeps the last.
    let mut decoded = v1::Message::decode(message.clone()).unwrap_or_default();
    decoded.headers.retain(|header| header.name != BCC);

    if let Ok(published @ Properties { headers: Some(table), .. }) =
        Properties::decode(&decoded.amqp_properties)
    {
        let mut headers = TableBuilder::default();
        headers.copy_from(table, |name| name != BCC.as_bytes());

        let mut encoded = BytesMut::new();
        Properties { headers: Some(headers.table()), ..published }.encode(&mut encoded);
        decoded.amqp_properties = encoded.freeze();
    }
    decoded.encode_to_vec().into()
}

fn replace_properties(message: &mut Bytes, amqp_properties: Bytes) {
    // The last occurrence of a field wins.
    let replacement = v1::Message { amqp_properties, ..v1::Message::default() }.encode_to_vec();
    *message = [&message[..], &replacement[..]].concat().into();
}

/// Appends the AMQP headers of an encoded message to its own headers, up to [`HEADERS_MAX`] in total.
///
/// A name that the message's own headers already have is skipped. A message that a gRPC client consumes and publishes
/// again therefore does not collect copies of its headers.
pub(crate) fn append_headers(message: &mut Bytes) {
    let Some(table) = amqp_properties(message).and_then(|properties| properties.headers) else { return };

    let own_names: BTreeSet<&str> = wire::headers(message).map(|(name, _)| name).collect();
    let room = HEADERS_MAX.saturating_sub(wire::headers(message).count());

    let mut added = Vec::new();
    for entry in table.entries() {
        if added.len() == room {
            break;
        }
        let name = String::from_utf8_lossy(entry.name);
        if !own_names.contains(&*name) {
            let value = entry.value.to_text().unwrap_or_default().into_owned().into();
            added.push(v1::Header { name: name.into_owned(), value });
        }
    }

    if !added.is_empty() {
        *message = wire::add_headers(message, added);
    }
}

/// The routing key of a message, followed by the keys in its AMQP headers `CC` and `BCC`, as a routing key list.
pub(crate) fn routing_key_list<'a>(view: &MessageView<'a>) -> Cow<'a, str> {
    // The default exchange accepts any routing key, and routes an invalid one like the empty key.
    let routing_key = if RoutingKey::check(view.routing_key).is_ok() { view.routing_key } else { "" };

    let mut further_routing_keys = String::new();
    if let Ok(Properties { headers: Some(headers), .. }) = Properties::decode(view.amqp_properties) {
        append_further_routing_keys(headers, &mut further_routing_keys);
    }

    if further_routing_keys.is_empty() {
        routing_key.into()
    } else {
        format!("{routing_key}{further_routing_keys}").into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;

    fn encode(properties: Properties<'_>) -> Bytes {
        let mut buffer = BytesMut::new();
        properties.encode(&mut buffer);
        buffer.freeze()
    }

    fn message_with(table: &TableBuilder, own_headers: Vec<v1::Header>) -> Bytes {
        let amqp_properties = encode(Properties { headers: Some(table.table()), ..Properties::default() });
        v1::Message { amqp_properties, headers: own_headers, ..v1::Message::default() }.encode_to_vec().into()
    }

    #[test]
    fn headers_of_all_types_are_decoded_and_the_properties_stay() {
        let mut nested = TableBuilder::default();
        nested.push("count", Value::Integer(2));
        let mut table = TableBuilder::default();
        table.push("text", Value::String(b"\xFFa")).push("number", Value::Integer(-7));
        table.push("flag", Value::Bool(true)).push("void", Value::Void);
        table.push("table", Value::Table(nested.table()));
        let stored = message_with(&table, Vec::new());

        let mut message = stored.clone();
        append_headers(&mut message);

        let expected: [(&str, &[u8]); 5] = [
            ("text", b"\xFFa"),
            ("number", b"-7"),
            ("flag", b"true"),
            ("void", b""),
            ("table", br#"{"count":2}"#),
        ];
        assert_eq!(wire::headers(&message).collect::<Vec<_>>(), expected);
        assert_eq!(amqp_properties(&message), amqp_properties(&stored));
    }

    #[test]
    fn own_header_replaces_the_amqp_header_with_its_name() {
        let mut table = TableBuilder::default();
        table.push("region", Value::String(b"eu")).push("tier", Value::String(b"gold"));
        let own = v1::Header { name: "region".to_owned(), value: Bytes::from_static(b"us") };
        let mut message = message_with(&table, vec![own]);

        append_headers(&mut message);
        append_headers(&mut message);

        let expected: [(&str, &[u8]); 2] = [("region", b"us"), ("tier", b"gold")];
        assert_eq!(wire::headers(&message).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn delay_is_negated_in_both_kinds_of_headers() {
        let mut table = TableBuilder::default();
        table.push(DELAY_HEADER, Value::Integer(500)).push("other", Value::Integer(1));
        let own = v1::Header { name: DELAY_HEADER.to_owned(), value: Bytes::from_static(b"500") };
        let mut message = message_with(&table, vec![own]);

        negate_delay(&mut message);

        let table = amqp_properties(&message).unwrap().headers.unwrap();
        assert_eq!(
            [DELAY_HEADER, "other"].map(|name| table.get(name)),
            [-500, 1].map(Value::Integer).map(Some)
        );
        assert_eq!(wire::headers(&message).collect::<Vec<_>>(), [(DELAY_HEADER, &b"-500"[..])]);
    }

    #[test]
    fn decoded_headers_stay_within_the_limit() {
        let mut table = TableBuilder::default();
        for _ in 0..2 * HEADERS_MAX {
            table.push("name", Value::Void);
        }
        let mut message = message_with(&table, vec![v1::Header::default(); 10]);

        append_headers(&mut message);

        assert_eq!(wire::headers(&message).count(), HEADERS_MAX);
    }

    #[test]
    fn properties_that_amqp_would_refuse_are_refused() {
        let reason = |encoded: &[u8]| validate(encoded).err().map(|refusal| refusal.reason);
        let expiring = |text| encode(Properties { expiration: Some(text), ..Properties::default() });
        let mut table = TableBuilder::default();
        table.push("large", Value::String(&vec![0; PROPERTIES_BYTES_MAX]));
        let large = encode(Properties { headers: Some(table.table()), ..Properties::default() });

        assert_eq!(reason(b""), None);
        assert_eq!(reason(&expiring(b"60000")), None);
        assert_eq!(reason(&expiring(b"soon")), Some(Reason::InvalidArgument));
        assert_eq!(reason(b"\x80\x00"), Some(Reason::InvalidArgument));
        assert_eq!(reason(&large), Some(Reason::MessageTooLarge));
    }
}
