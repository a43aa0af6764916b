//! Field tables, which hold arguments and message headers (AMQP 0-9-1 §4.2.5.5).
//!
//! The type tags are RabbitMQ's. The specification has other tags
//! (<https://www.rabbitmq.com/amqp-0-9-1-errata>).

use super::field::{Field, LongString, Malformed, Reader, Writer};
use bytes::BytesMut;
use std::borrow::Cow;

/// How deeply tables and arrays may be nested. It bounds the recursion of all code that walks a table.
const DEPTH_MAX: usize = 64;

/// A valid, encoded field table. A name may occur more than once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Table<'a>(&'a [u8]);

/// A valid, encoded list of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Array<'a>(&'a [u8]);

/// A named value in a [`Table`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry<'a> {
    /// The name, a short string.
    pub name: &'a [u8],
    /// RabbitMQ's name for the encoded type, such as `signedint`. Its error texts contain these names.
    pub type_name: &'static str,
    /// The value.
    pub value: Value<'a>,
}

/// A value in a [`Table`] or an [`Array`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    /// No value.
    Void,
    /// A boolean.
    Bool(bool),
    /// An integer of any width. Clients in different languages choose different widths for the same number.
    Integer(i64),
    /// A floating-point number of either width.
    Float(f64),
    /// The number `digits` / 10^`scale`.
    Decimal {
        /// Number of decimal places.
        scale: u8,
        /// The number without its decimal point.
        digits: u32,
    },
    /// Seconds since the Unix epoch.
    Timestamp(u64),
    /// A string or a byte array. Neither needs to be UTF-8.
    String(&'a [u8]),
    /// A list of values.
    Array(Array<'a>),
    /// A nested table.
    Table(Table<'a>),
}

impl<'a> Table<'a> {
    /// The entries as JSON. Of several with one name, the first counts.
    pub fn to_json(self) -> serde_json::Map<String, serde_json::Value> {
        let mut object = serde_json::Map::new();
        for entry in self.entries() {
            object.entry(String::from_utf8_lossy(entry.name)).or_insert_with(|| entry.value.to_json());
        }
        object
    }

    /// Validates the entries of a table, which are not preceded by their total length.
    ///
    /// # Errors
    /// An entry is truncated or has an unknown type, or values are nested more than 64 levels deep.
    pub fn decode(entries: &'a [u8]) -> Result<Self, Malformed> {
        let table = Self(entries);
        validate(Value::Table(table), DEPTH_MAX)?;
        Ok(table)
    }

    /// Iterates over the entries in their encoded order.
    pub fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let mut reader = Reader::new(self.0);
        std::iter::from_fn(move || read_entry(&mut reader).ok())
    }

    /// Leaves out the last entries, so that the encoding is at least `bytes` shorter, or empty.
    #[must_use]
    pub fn shortened_by(self, bytes: usize) -> Self {
        let mut reader = Reader::new(self.0);
        let mut end = 0;

        while read_entry(&mut reader).is_ok() && reader.len() >= bytes {
            end = self.0.len() - reader.len();
        }
        Self(&self.0[..end])
    }

    /// The first entry with this name.
    pub fn entry(self, name: &str) -> Option<Entry<'a>> {
        self.entries().find(|entry| entry.name == name.as_bytes())
    }

    /// The value of the first entry with this name.
    pub fn get(self, name: &str) -> Option<Value<'a>> {
        self.entry(name).map(|entry| entry.value)
    }
}

impl<'a> Field<'a> for Table<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let LongString(entries) = reader.read()?;
        Self::decode(entries)
    }

    fn write(&self, writer: &mut Writer<'_>) {
        writer.write(&LongString(self.0));
    }
}

impl<'a> Array<'a> {
    /// Iterates over the values in order.
    pub fn values(self) -> impl Iterator<Item = Value<'a>> {
        self.entries().map(|entry| entry.value)
    }

    /// Iterates over the values with their types. The names are empty.
    pub fn entries(self) -> impl Iterator<Item = Entry<'a>> {
        let mut reader = Reader::new(self.0);

        std::iter::from_fn(move || read_value(&[], &mut reader).ok())
    }
}

impl<'a> Value<'a> {
    /// The encoded size of the contents of an array or a table. 0 for other values.
    pub(super) fn nested_bytes(self) -> usize {
        match self {
            Self::Array(Array(contents)) | Self::Table(Table(contents)) => contents.len(),
            _ => 0,
        }
    }

    /// A string keeps its bytes, and other values are written as JSON, so the number 7 equals the string "7". `None` for a
    /// void value.
    pub fn to_text(self) -> Option<Cow<'a, [u8]>> {
        match self {
            Self::Void => None,
            Self::String(bytes) => Some(Cow::Borrowed(bytes)),
            other => Some(Cow::Owned(other.to_json().to_string().into_bytes())),
        }
    }

    /// Converts the value to JSON. Bytes that are not UTF-8 are replaced, and of several entries with one name the first
    /// is kept.
    pub fn to_json(self) -> serde_json::Value {
        match self {
            Self::Void => serde_json::Value::Null,
            Self::Bool(value) => value.into(),
            Self::Integer(value) => value.into(),
            Self::Float(value) => value.into(),
            // Unlike a power of ten, parsing gives the same result on every machine.
            Self::Decimal { scale, digits } => format!("{digits}e-{scale}").parse::<f64>().ok().into(),
            Self::Timestamp(seconds) => seconds.into(),
            Self::String(bytes) => String::from_utf8_lossy(bytes).into(),
            Self::Array(array) => array.values().map(Value::to_json).collect(),
            Self::Table(table) => table.to_json().into(),
        }
    }
}

/// Checks the contents of a table or an array. Other values were checked when they were read.
fn validate(value: Value<'_>, depth_left: usize) -> Result<(), Malformed> {
    let (Value::Table(Table(contents)) | Value::Array(Array(contents))) = value else { return Ok(()) };
    let depth_left = depth_left.checked_sub(1).ok_or(Malformed)?;

    let mut reader = Reader::new(contents);
    while !reader.is_empty() {
        let entry = match value {
            Value::Table(_) => read_entry(&mut reader)?,
            _ => read_value(&[], &mut reader)?,
        };
        validate(entry.value, depth_left)?;
    }
    Ok(())
}

fn read_entry<'a>(reader: &mut Reader<'a>) -> Result<Entry<'a>, Malformed> {
    let name = reader.read()?;
    read_value(name, reader)
}

/// Reads a type tag and its value. Does not look into a table or an array.
fn read_value<'a>(name: &'a [u8], reader: &mut Reader<'a>) -> Result<Entry<'a>, Malformed> {
    let (type_name, value) = match reader.read::<u8>()? {
        b'V' => ("void", Value::Void),
        b't' => ("bool", Value::Bool(reader.read::<u8>()? != 0)),
        b'b' => ("byte", Value::Integer(reader.read::<i8>()?.into())),
        b'B' => ("unsignedbyte", Value::Integer(reader.read::<u8>()?.into())),
        b's' => ("short", Value::Integer(reader.read::<i16>()?.into())),
        b'u' => ("unsignedshort", Value::Integer(reader.read::<u16>()?.into())),
        b'I' => ("signedint", Value::Integer(reader.read::<i32>()?.into())),
        b'i' => ("unsignedint", Value::Integer(reader.read::<u32>()?.into())),
        b'l' | b'L' => ("long", Value::Integer(reader.read()?)),
        b'f' => ("float", Value::Float(reader.read::<f32>()?.into())),
        b'd' => ("double", Value::Float(reader.read()?)),
        b'D' => ("decimal", Value::Decimal { scale: reader.read()?, digits: reader.read()? }),
        b'T' => ("timestamp", Value::Timestamp(reader.read()?)),
        b'S' => ("longstr", Value::String(reader.read::<LongString<'_>>()?.0)),
        b'x' => ("binary", Value::String(reader.read::<LongString<'_>>()?.0)),
        b'A' => ("array", Value::Array(Array(reader.read::<LongString<'_>>()?.0))),
        b'F' => ("table", Value::Table(Table(reader.read::<LongString<'_>>()?.0))),
        _ => return Err(Malformed),
    };
    Ok(Entry { name, type_name, value })
}

/// Encodes a [`Table`].
#[derive(Clone, Debug, Default)]
pub struct TableBuilder(BytesMut);

impl TableBuilder {
    /// Encodes the fields of a JSON object. This reverses [`Value::to_json`].
    pub fn from_json(object: &serde_json::Map<String, serde_json::Value>) -> Self {
        let mut table = Self::default();

        let mut writer = Writer::new(&mut table.0);
        for (name, value) in object {
            writer.write(&name.as_bytes());
            write_json(value, &mut writer);
        }

        table
    }

    /// Appends an entry. A name is cut to 255 bytes, and numbers get the widest type.
    pub fn push(&mut self, name: &str, value: Value<'_>) -> &mut Self {
        let mut writer = Writer::new(&mut self.0);
        writer.write(&name.as_bytes());

        write_value(value, &mut writer);

        self
    }

    /// Appends the entries of a table whose names are wanted, with their original types.
    pub fn copy_from(&mut self, table: Table<'_>, is_wanted: impl Fn(&[u8]) -> bool) {
        let mut reader = Reader::new(table.0);
        let mut start = 0;

        while let Ok(entry) = read_entry(&mut reader) {
            let end = table.0.len() - reader.len();
            if is_wanted(entry.name) {
                self.0.extend_from_slice(&table.0[start..end]);
            }
            start = end;
        }
    }

    /// Removes all entries, and keeps the memory.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// The table with the entries so far.
    pub fn table(&self) -> Table<'_> {
        Table(&self.0)
    }
}

/// Encodes an [`Array`].
#[derive(Clone, Debug, Default)]
pub struct ArrayBuilder(BytesMut);

impl ArrayBuilder {
    /// Appends a value. Numbers get the widest type.
    pub fn push(&mut self, value: Value<'_>) -> &mut Self {
        write_value(value, &mut Writer::new(&mut self.0));
        self
    }

    /// The array with the values so far.
    pub fn array(&self) -> Array<'_> {
        Array(&self.0)
    }
}

fn write_value(value: Value<'_>, writer: &mut Writer<'_>) {
    match value {
        Value::Void => writer.write(&b'V'),
        Value::Bool(value) => write_tagged(b't', &u8::from(value), writer),
        Value::Integer(value) => write_tagged(b'l', &value, writer),
        Value::Float(value) => write_tagged(b'd', &value, writer),
        Value::Decimal { scale, digits } => {
            write_tagged(b'D', &scale, writer);
            writer.write(&digits);
        }
        Value::Timestamp(seconds) => write_tagged(b'T', &seconds, writer),
        Value::String(bytes) => write_tagged(b'S', &LongString(bytes), writer),
        Value::Array(Array(values)) => write_tagged(b'A', &LongString(values), writer),
        Value::Table(table) => write_tagged(b'F', &table, writer),
    }
}

fn write_json(json: &serde_json::Value, writer: &mut Writer<'_>) {
    use serde_json::Value as Json;

    match json {
        Json::Null => write_value(Value::Void, writer),
        Json::Bool(value) => write_value(Value::Bool(*value), writer),
        Json::Number(number) => {
            let float = Value::Float(number.as_f64().unwrap_or_default());
            write_value(number.as_i64().map_or(float, Value::Integer), writer);
        }
        Json::String(text) => write_value(Value::String(text.as_bytes()), writer),
        Json::Array(values) => {
            let mut array = ArrayBuilder::default();
            values.iter().for_each(|value| write_json(value, &mut Writer::new(&mut array.0)));
            write_value(Value::Array(array.array()), writer);
        }
        Json::Object(object) => write_value(Value::Table(TableBuilder::from_json(object).table()), writer),
    }
}

fn write_tagged<'a>(tag: u8, field: &impl Field<'a>, writer: &mut Writer<'_>) {
    writer.write(&tag);
    writer.write(field);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_of_all_widths_are_read() {
        let table = Table::decode(b"\x01ab\xFF\x01bu\xFF\xFF\x01cI\xFF\xFF\xFF\xFE").unwrap();

        let entries: Vec<_> = table.entries().map(|entry| (entry.type_name, entry.value)).collect();
        let expected = [("byte", -1), ("unsignedshort", 65_535), ("signedint", -2)];
        assert_eq!(entries, expected.map(|(name, number)| (name, Value::Integer(number))));
    }

    #[test]
    fn malformed_nested_value_is_refused() {
        assert!(Table::decode(b"\x01aA\x00\x00\x00\x02t\x01").is_ok());

        assert_eq!(Table::decode(b"\x01aA\x00\x00\x00\x02?\x01"), Err(Malformed));
        assert_eq!(Table::decode(b"\x01aF\x00\x00\x00\x03\x01bt"), Err(Malformed));
    }

    #[test]
    fn nesting_is_limited() {
        let mut builder = TableBuilder::default();
        for depth in 2..=DEPTH_MAX + 1 {
            let inner = std::mem::take(&mut builder);
            builder.push("inner", Value::Table(inner.table()));

            assert_eq!(Table::decode(&builder.0).is_ok(), depth <= DEPTH_MAX, "depth {depth}");
        }
    }
}
