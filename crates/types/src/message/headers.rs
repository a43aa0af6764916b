//! Reads the headers of a stored message, with their types.

use super::protobuf::Fields;
use super::{Properties, Value};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;

/// The numbers of the fields of `quorate.v1.Message`.
const ROUTING_KEY: u64 = 1;
const HEADERS: u64 = 3;
const PAYLOAD: u64 = 4;
const MESSAGE_ID: u64 = 5;
const AMQP_PROPERTIES: u64 = 10;

/// The header with the time for which a delayed exchange holds a message.
pub const DELAY_HEADER: &str = "x-delay";

/// The header by which exchanges and queues recognize the duplicates of an AMQP message.
pub const ID_HEADER: &str = "x-deduplication-header";

/// The header that shortens the time for which a topic remembers one ID, as in RabbitMQ's deduplication plugin.
pub const ID_TTL_HEADER: &str = "x-cache-ttl";

/// The header with the key of an AMQP message, in both directions.
pub const KEY_HEADER: &str = "x-key";

/// The header of a gRPC message that stands for the AMQP property `reply_to`.
pub const REPLY_TO_HEADER: &str = "reply-to";

/// The header of a gRPC message that stands for the AMQP property `correlation_id`.
pub const CORRELATION_ID_HEADER: &str = "correlation-id";

/// The AMQP header with MQTT correlation data that is too long for the property `correlation_id`, or is not text.
pub const CORRELATION_DATA_HEADER: &str = "x-correlation-id";

const CLOUD_EVENT_ID_HEADER: &str = "ce-id";

/// The header that lists where and why an AMQP message was dead-lettered.
pub const DEATH_HEADER: &str = "x-death";

/// Whether a dead letter gets this header from the server, which replaces the publisher's.
pub fn is_death_header(name: &[u8]) -> bool {
    name == DEATH_HEADER.as_bytes()
        || name.starts_with(b"x-first-death-")
        || name.starts_with(b"x-last-death-")
}

/// Converting this many bytes of an array or a table takes about as long as reading one header.
const NESTED_BYTES_PER_HEADER: usize = 16;

/// A header that a message has, or that a binding requires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Header<'a> {
    /// The name, which is case-sensitive.
    pub name: Cow<'a, str>,
    /// The value.
    pub value: HeaderValue<'a>,
}

/// The value of a [`Header`]. As in RabbitMQ, the number 1 differs from the string "1", and the width of a number is irrelevant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HeaderValue<'a> {
    /// Stands for every value.
    Any,
    /// A string, which need not be UTF-8. gRPC clients send no other type.
    String(Cow<'a, [u8]>),
    /// Any other AMQP value, written as compact JSON.
    Json(Cow<'a, [u8]>),
}

/// All headers of a message. Each name also occurs with [`HeaderValue::Any`], so that matching is only a lookup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Headers<'a> {
    /// Sorted, and without duplicates.
    sorted: Vec<Header<'a>>,
    cost: usize,
}

impl<'a> Header<'a> {
    /// A header whose value is a string.
    pub fn string(name: &'a str, value: &'a [u8]) -> Self {
        Self { name: name.into(), value: HeaderValue::String(value.into()) }
    }

    /// A header from an AMQP table. A void value becomes [`HeaderValue::Any`].
    pub fn from_amqp(name: &'a [u8], value: Value<'a>) -> Self {
        let value = match value {
            Value::String(bytes) => HeaderValue::String(bytes.into()),
            other => other.to_text().map_or(HeaderValue::Any, HeaderValue::Json),
        };

        Self { name: String::from_utf8_lossy(name), value }
    }

    pub(crate) fn into_owned(self) -> Header<'static> {
        let value = match self.value {
            HeaderValue::Any => HeaderValue::Any,
            HeaderValue::String(text) => HeaderValue::String(text.into_owned().into()),
            HeaderValue::Json(text) => HeaderValue::Json(text.into_owned().into()),
        };

        Header { name: self.name.into_owned().into(), value }
    }
}

impl fmt::Display for Header<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            HeaderValue::Any => f.write_str(&self.name),
            HeaderValue::String(text) => write!(f, "{}={}", self.name, text.escape_ascii()),
            HeaderValue::Json(text) => write!(f, "{}:={}", self.name, text.escape_ascii()),
        }
    }
}

impl HeaderValue<'_> {
    /// The value as gRPC clients see it.
    pub fn text(&self) -> &[u8] {
        match self {
            Self::Any => &[],
            Self::String(text) | Self::Json(text) => text,
        }
    }
}

impl<'a> Headers<'a> {
    /// Reads the message's own headers and those in its AMQP properties. Never panics, and ignores malformed parts.
    ///
    /// A message has both kinds if a gRPC client has received it and published it again. If that client has changed a header, the
    /// AMQP header with that name no longer counts.
    pub fn of(message: &'a [u8]) -> Self {
        let own: Self = own_headers(message).map(|(name, value)| Header::string(name, value)).collect();
        let Some(table) = amqp_properties(message).and_then(|properties| properties.headers) else {
            return own;
        };

        let mut cost = own.cost;
        let mut amqp = Vec::new();
        for entry in table.entries() {
            cost += 1 + entry.value.nested_bytes() / NESTED_BYTES_PER_HEADER;

            let header = Header::from_amqp(entry.name, entry.value);
            if own.get(&header.name).is_none()
                || own.contains(&Header::string(&header.name, header.value.text()))
            {
                amqp.push(header);
            }
        }

        Self { cost, ..own.sorted.into_iter().chain(amqp).collect() }
    }

    /// Whether the message has this header. If a name occurs several times, each of its values counts.
    pub fn contains(&self, header: &Header<'_>) -> bool {
        self.sorted.binary_search(header).is_ok()
    }

    /// The text of the header with this name. Of several values, it is the one that sorts first.
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let index = self.sorted.binary_search(&Header { name: name.into(), value: HeaderValue::Any }).ok()?;
        self.sorted.get(index + 1).filter(|next| next.name == name).map(|next| next.value.text())
    }

    /// The headers in sorted order.
    pub fn as_slice(&self) -> &[Header<'a>] {
        &self.sorted
    }

    /// The work of reading the headers, as a number of plain headers.
    pub fn cost(&self) -> u64 {
        self.cost as u64
    }
}

impl<'a> FromIterator<Header<'a>> for Headers<'a> {
    fn from_iter<I: IntoIterator<Item = Header<'a>>>(headers: I) -> Self {
        let mut sorted = Vec::new();
        for header in headers {
            sorted.extend([Header { name: header.name.clone(), value: HeaderValue::Any }, header]);
        }
        let cost = sorted.len() / 2;

        sorted.sort_unstable();
        sorted.dedup();
        Self { sorted, cost }
    }
}

/// Calls `visit` with each message ID and correlation ID of a message, whichever protocol has published it. There are at most six.
/// Returns the routing key, which the same pass finds.
pub fn visit_ids(message: &[u8], mut visit: impl FnMut(&[u8])) -> &[u8] {
    let mut routing_key = &[][..];
    let mut own_id = None;
    let mut encoded_properties = None;
    let mut has_headers = false;

    for field in Fields::new(message).map_while(Result::ok) {
        match field.number {
            ROUTING_KEY => routing_key = field.bytes.unwrap_or_default(),
            HEADERS => has_headers = true,
            MESSAGE_ID => own_id = field.bytes,
            AMQP_PROPERTIES => encoded_properties = field.bytes,
            _ => {}
        }
    }

    own_id.map(&mut visit);
    if has_headers
        && let Some((_, id)) = own_headers(message).find(|(name, _)| *name == CORRELATION_ID_HEADER)
    {
        visit(id);
    }

    let Some(Ok(properties)) = encoded_properties.map(Properties::decode) else { return routing_key };
    properties.message_id.filter(|id| own_id != Some(*id)).map(&mut visit);
    properties.correlation_id.map(&mut visit);
    for name in [CORRELATION_DATA_HEADER, CLOUD_EVENT_ID_HEADER] {
        if let Some(Value::String(id)) = properties.headers.and_then(|table| table.get(name)) {
            visit(id);
        }
    }
    routing_key
}

/// Iterates over the field `headers` of a message, in order. Stops at malformed bytes, or at a name that is not UTF-8.
pub fn own_headers(message: &[u8]) -> impl Iterator<Item = (&str, &[u8])> {
    let fields = Fields::new(message).map_while(Result::ok);
    let headers = fields.filter(|field| field.number == HEADERS).map_while(|field| field.bytes);

    headers.map_while(|header| {
        let mut name = "";
        let mut value = &[][..];

        for field in Fields::new(header) {
            let field = field.ok()?;
            match (field.number, field.bytes) {
                (1, Some(bytes)) => name = std::str::from_utf8(bytes).ok()?,
                (2, Some(bytes)) => value = bytes,
                _ => {}
            }
        }
        Some((name, value))
    })
}

/// The AMQP properties of a message. `None` if they are missing or malformed.
pub fn amqp_properties(message: &[u8]) -> Option<Properties<'_>> {
    Properties::decode(last_field(message, AMQP_PROPERTIES)?).ok()
}

/// The value of one header as text. The message's own headers take precedence over those in its AMQP properties.
pub fn header_text<'a>(message: &'a [u8], name: &str) -> Option<Cow<'a, [u8]>> {
    match own_headers(message).find(|(own, _)| *own == name) {
        Some((_, value)) => Some(value.into()),
        None => amqp_properties(message)?.headers?.get(name)?.to_text(),
    }
}

/// The ID that the publisher gave a message, through either protocol.
pub fn message_id(message: &[u8]) -> Option<&[u8]> {
    last_field(message, MESSAGE_ID).or_else(|| amqp_properties(message)?.message_id)
}

/// The size of the payload of an encoded message, which AMQP calls the body.
pub fn payload_bytes(message: &[u8]) -> u32 {
    last_field(message, PAYLOAD).map_or(0, |payload| u32::try_from(payload.len()).unwrap_or(u32::MAX))
}

/// The delay in milliseconds that a value of [`DELAY_HEADER`] asks for. As in RabbitMQ's plugin, a value that is not a positive
/// number means no delay, and a fraction is ignored.
pub fn parse_delay_ms(text: &[u8]) -> u64 {
    let whole = std::str::from_utf8(text).ok().and_then(|text| text.split('.').next()?.parse::<u128>().ok());

    whole.map_or(0, |millis| u64::try_from(millis).unwrap_or(u64::MAX))
}

/// The milliseconds in an [`ID_TTL_HEADER`]. Returns 0, which stands for the topic's whole window, unless they are a positive `u32`.
pub fn parse_id_ttl_ms(text: &[u8]) -> u32 {
    parse_delay_ms(text).try_into().unwrap_or(0)
}

/// As in every protobuf decoder, the last occurrence of a field wins, and an empty field counts as missing.
fn last_field(message: &[u8], number: u64) -> Option<&[u8]> {
    let fields = Fields::new(message).map_while(Result::ok);
    fields.filter(|field| field.number == number).last()?.bytes.filter(|bytes| !bytes.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::TableBuilder;
    use bytes::BytesMut;
    use quorate_fuzz::run;

    /// A message with the own header `k=1`, and these AMQP headers.
    fn message(amqp: &TableBuilder) -> Vec<u8> {
        let mut properties = BytesMut::new();
        Properties { headers: Some(amqp.table()), ..Properties::default() }.encode(&mut properties);

        [b"\x1a\x06\x0a\x01k\x12\x011\x52", &[u8::try_from(properties.len()).unwrap()][..], &properties]
            .concat()
    }

    fn read(amqp: &TableBuilder) -> Vec<String> {
        Headers::of(&message(amqp)).as_slice().iter().map(Header::to_string).collect()
    }

    #[test]
    fn own_header_replaces_an_amqp_header_only_if_it_differs() {
        assert_eq!(read(TableBuilder::default().push("k", Value::Integer(1))), ["k", "k=1", "k:=1"]);
        assert_eq!(read(TableBuilder::default().push("k", Value::Integer(2))), ["k", "k=1"]);
        assert_eq!(read(TableBuilder::default().push("j", Value::Void)), ["j", "k", "k=1"]);
    }

    /// Bindings store this text, so an update of serde_json must not change it.
    #[test]
    fn text_of_typed_values_is_stable() {
        let mut table = TableBuilder::default();
        table.push("b", Value::Bool(true)).push("a", Value::String(b"\n"));

        for (value, text) in [
            (Value::Integer(-7), "-7"),
            (Value::Float(1.0), "1.0"),
            (Value::Float(1e21), "1e+21"),
            (Value::Decimal { scale: 2, digits: 314 }, "3.14"),
            (Value::Table(table.table()), r#"{"a":"\n","b":true}"#),
        ] {
            assert_eq!(String::from_utf8_lossy(Header::from_amqp(b"k", value).value.text()), text);
        }
    }

    #[test]
    fn fuzz_headers() {
        run!(|source, stats| {
            let name = source.bytes(8);
            let mut nested = TableBuilder::default();
            nested.push("f", Value::Float(f64::from_bits(source.number())));
            let mut table = TableBuilder::default();
            table.push("name", Value::String(&name)).push("nested", Value::Table(nested.table()));

            let mut bytes = message(&table);
            assert_eq!(Headers::of(&bytes).get("name"), Some(&name[..]));
            stats.count_valid();

            source.damage(&mut bytes);
            let headers = Headers::of(&bytes);
            stats.count_damaged(headers.get("name").is_some());
            assert!(headers.cost() <= bytes.len() as u64);
            assert!(headers.as_slice().iter().all(|header| headers.contains(header)));
        });
    }
}
