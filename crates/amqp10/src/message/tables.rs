//! Converts values to and from the field tables of AMQP 0-9-1. Numbers keep their width where both versions have it.

use crate::codec::{Builder, Value};
use bytes::{BufMut, BytesMut};
use quorate_amqp::codec::{self as amqp091, Entry, Table};

/// The longest short string, such as the name of a header.
pub(super) const SHORT_STRING_BYTES_MAX: usize = 255;

/// RabbitMQ looks only at strings up to this size, and takes longer ones for binary.
const TEXT_BYTES_MAX: usize = 4_096;

/// An encoded field table that is built from values of AMQP 1.0.
#[derive(Debug, Default)]
pub(crate) struct OwnedTable(BytesMut);

impl OwnedTable {
    /// Converts the entries of a map.
    pub(crate) fn from_map(map: Value<'_>) -> Self {
        let mut table = Self::default();

        for (key, value) in map.entries() {
            if let Some(name) = key.as_text() {
                table.push(name, value);
            }
        }
        table
    }

    /// Appends an entry, unless AMQP 0-9-1 cannot represent its name or its type.
    pub(super) fn push(&mut self, name: &[u8], value: Value<'_>) {
        if !matches!(value, Value::Uuid(_) | Value::Opaque(..) | Value::Described(_)) && self.push_name(name)
        {
            write_value(value, &mut self.0);
        }
    }

    /// Appends an entry whose type is a byte array. [`Self::push`] converts binary values to strings.
    pub(super) fn push_bytes(&mut self, name: &str, bytes: &[u8]) {
        if self.push_name(name.as_bytes()) {
            put_sized(b'x', bytes, &mut self.0);
        }
    }

    /// The table. It is valid, because values are not nested more deeply than a table may be.
    pub(crate) fn table(&self) -> Table<'_> {
        Table::decode(&self.0).unwrap_or_default()
    }

    fn push_name(&mut self, name: &[u8]) -> bool {
        let Ok(length) = u8::try_from(name.len()) else { return false };

        put_tagged(length, name, &mut self.0);
        true
    }
}

fn write_value(value: Value<'_>, bytes: &mut BytesMut) {
    match value {
        Value::Null => bytes.put_u8(b'V'),
        Value::Bool(flag) => put_tagged(b't', &[flag.into()], bytes),
        Value::Ubyte(number) => put_tagged(b'B', &number.to_be_bytes(), bytes),
        Value::Ushort(number) => put_tagged(b'u', &number.to_be_bytes(), bytes),
        Value::Uint(number) => put_tagged(b'i', &number.to_be_bytes(), bytes),
        Value::Ulong(number) => put_tagged(b'l', &number.to_be_bytes(), bytes),
        Value::Byte(number) => put_tagged(b'b', &number.to_be_bytes(), bytes),
        Value::Short(number) => put_tagged(b's', &number.to_be_bytes(), bytes),
        Value::Int(number) => put_tagged(b'I', &number.to_be_bytes(), bytes),
        Value::Long(number) => put_tagged(b'l', &number.to_be_bytes(), bytes),
        Value::Float(number) => put_tagged(b'f', &number.to_be_bytes(), bytes),
        Value::Double(number) => put_tagged(b'd', &number.to_be_bytes(), bytes),
        Value::Timestamp(millis) => put_tagged(b'T', &(millis / 1_000).to_be_bytes(), bytes),
        Value::Binary(text) | Value::String(text) | Value::Symbol(text) => put_sized(b'S', text, bytes),
        Value::Map(_) => put_sized(b'F', &OwnedTable::from_map(value).0, bytes),
        Value::List(items) | Value::Array(items) => {
            let mut elements = BytesMut::new();
            items.values().for_each(|element| write_value(element, &mut elements));
            put_sized(b'A', &elements, bytes);
        }
        Value::Uuid(_) | Value::Opaque(..) | Value::Described(_) => {}
    }
}

fn put_tagged(tag: u8, content: &[u8], bytes: &mut BytesMut) {
    bytes.put_u8(tag);
    bytes.put_slice(content);
}

fn put_sized(tag: u8, content: &[u8], bytes: &mut BytesMut) {
    put_tagged(tag, &u32::try_from(content.len()).unwrap_or(u32::MAX).to_be_bytes(), bytes);
    bytes.put_slice(content);
}

/// Appends the value of a table's entry, or of an array's element. A decimal number becomes null.
pub(super) fn push_converted(entry: Entry<'_>, builder: &mut Builder) {
    let mut nested = Builder::default();

    let value = match entry.value {
        amqp091::Value::Void | amqp091::Value::Decimal { .. } => Value::Null,
        amqp091::Value::Bool(flag) => Value::Bool(flag),
        amqp091::Value::Integer(number) => integer(entry.type_name, number).unwrap_or(Value::Long(number)),
        #[expect(clippy::cast_possible_truncation, reason = "the number was read from 32 bits")]
        amqp091::Value::Float(number) if entry.type_name == "float" => Value::Float(number as f32),
        amqp091::Value::Float(number) => Value::Double(number),
        amqp091::Value::Timestamp(seconds) => timestamp(seconds),
        amqp091::Value::String(bytes) if entry.type_name == "binary" => Value::Binary(bytes),
        amqp091::Value::String(bytes) => string_or_binary(bytes),
        amqp091::Value::Array(array) => {
            array.entries().for_each(|element| push_converted(element, &mut nested));
            nested.list()
        }
        amqp091::Value::Table(table) => {
            table.entries().for_each(|entry| push_converted(entry, nested.push(Value::Symbol(entry.name))));
            nested.map()
        }
    };

    builder.push(value);
}

/// A string of AMQP 0-9-1 may contain any bytes, but clients of 1.0 fail on a string that is not UTF-8.
pub(super) fn string_or_binary(bytes: &[u8]) -> Value<'_> {
    let is_text = bytes.len() <= TEXT_BYTES_MAX && !bytes.contains(&0) && str::from_utf8(bytes).is_ok();

    if is_text { Value::String(bytes) } else { Value::Binary(bytes) }
}

pub(super) fn timestamp(seconds: u64) -> Value<'static> {
    Value::Timestamp(seconds.cast_signed().saturating_mul(1_000))
}

/// Returns `None` for the widest type.
fn integer(type_name: &str, number: i64) -> Option<Value<'static>> {
    match type_name {
        "byte" => number.try_into().ok().map(Value::Byte),
        "unsignedbyte" => number.try_into().ok().map(Value::Ubyte),
        "short" => number.try_into().ok().map(Value::Short),
        "unsignedshort" => number.try_into().ok().map(Value::Ushort),
        "signedint" => number.try_into().ok().map(Value::Int),
        "unsignedint" => number.try_into().ok().map(Value::Uint),
        _ => None,
    }
}
