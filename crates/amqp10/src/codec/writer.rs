//! Encodes values (§1.6).

use super::composite::Field;
use super::value::{Described, Descriptor, Items, Value};
use bytes::{BufMut, BytesMut};

/// Encodes the elements of a list or a map.
#[derive(Clone, Debug, Default)]
pub struct Builder {
    count: u32,
    bytes: BytesMut,
}

/// Encodes an array of strings, symbols or maps.
#[derive(Clone, Debug)]
pub struct ArrayBuilder(Builder);

impl Builder {
    /// Appends an element of a list.
    pub fn push<'a>(&mut self, element: impl Field<'a>) -> &mut Self {
        self.count += 1;
        element.write(&mut self.bytes);
        self
    }

    /// Appends an entry of a map.
    pub fn insert<'a>(&mut self, key: Value<'_>, value: impl Field<'a>) -> &mut Self {
        self.push(key).push(value)
    }

    /// Whether nothing was appended.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Removes all elements, and keeps the memory.
    pub fn clear(&mut self) {
        self.count = 0;
        self.bytes.clear();
    }

    /// The elements so far, as a list.
    pub fn list(&self) -> Value<'_> {
        Value::List(self.items())
    }

    /// The entries so far, as a map.
    pub fn map(&self) -> Value<'_> {
        Value::Map(self.items())
    }

    fn items(&self) -> Items<'_> {
        Items { count: self.count, bytes: &self.bytes, is_array: false }
    }
}

impl ArrayBuilder {
    /// An array of strings.
    pub fn strings(texts: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        Self::new(0xb1, texts, |text, bytes| put_long(text.as_ref(), bytes))
    }

    /// An array of symbols.
    pub fn symbols(names: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        Self::new(0xb3, names, |name, bytes| put_long(name.as_ref(), bytes))
    }

    /// An array of maps.
    pub fn maps(maps: impl IntoIterator<Item = Builder>) -> Self {
        Self::new(0xd1, maps, |map, bytes| put_long_items(map.items(), bytes))
    }

    /// The array.
    pub fn array(&self) -> Value<'_> {
        Value::Array(Items { is_array: true, ..self.0.items() })
    }

    fn new<T>(code: u8, elements: impl IntoIterator<Item = T>, put: impl Fn(T, &mut BytesMut)) -> Self {
        let mut builder = Builder::default();

        builder.bytes.put_u8(code);
        for element in elements {
            builder.count += 1;
            put(element, &mut builder.bytes);
        }
        Self(builder)
    }
}

/// Begins a described value. The caller appends the value itself.
#[inline]
pub fn write_descriptor(descriptor: Descriptor<'_>, bytes: &mut BytesMut) {
    bytes.put_u8(0x00);

    match descriptor {
        Descriptor::Code(code) => write_value(Value::Ulong(code), bytes),
        Descriptor::Name(name) => put_variable(0xa3, name, bytes),
    }
}

/// It is inlined, because most callers know the type of their value.
#[inline(always)]
pub(super) fn write_value(value: Value<'_>, bytes: &mut BytesMut) {
    match value {
        Value::Null => bytes.put_u8(0x40),
        Value::Bool(true) => bytes.put_u8(0x41),
        Value::Bool(false) => bytes.put_u8(0x42),
        Value::Ubyte(number) => put_fixed(0x50, &number.to_be_bytes(), bytes),
        Value::Ushort(number) => put_fixed(0x60, &number.to_be_bytes(), bytes),
        Value::Uint(number @ ..=0xff) => put_fixed(0x52, &number.to_be_bytes()[3..], bytes),
        Value::Uint(number) => put_fixed(0x70, &number.to_be_bytes(), bytes),
        Value::Ulong(number @ ..=0xff) => put_fixed(0x53, &number.to_be_bytes()[7..], bytes),
        Value::Ulong(number) => put_fixed(0x80, &number.to_be_bytes(), bytes),
        Value::Byte(number) => put_fixed(0x51, &number.to_be_bytes(), bytes),
        Value::Short(number) => put_fixed(0x61, &number.to_be_bytes(), bytes),
        Value::Int(number) => put_fixed(0x71, &number.to_be_bytes(), bytes),
        Value::Long(number) => put_fixed(0x81, &number.to_be_bytes(), bytes),
        Value::Float(number) => put_fixed(0x72, &number.to_be_bytes(), bytes),
        Value::Double(number) => put_fixed(0x82, &number.to_be_bytes(), bytes),
        Value::Timestamp(millis) => put_fixed(0x83, &millis.to_be_bytes(), bytes),
        Value::Uuid(uuid) => put_fixed(0x98, uuid, bytes),
        Value::Opaque(code, content) => put_fixed(code, content, bytes),
        Value::Binary(content) => put_variable(0xa0, content, bytes),
        Value::String(text) => put_variable(0xa1, text, bytes),
        Value::Symbol(name) => put_variable(0xa3, name, bytes),
        Value::List(items) => put_items(0xd0, items, bytes),
        Value::Map(items) => put_items(0xd1, items, bytes),
        Value::Array(items) => put_items(0xf0, items, bytes),
        Value::Described(described) => put_described(described, bytes),
    }
}

#[inline(never)]
fn put_described(described: Described<'_>, bytes: &mut BytesMut) {
    write_descriptor(described.descriptor, bytes);
    bytes.put_slice(described.encoded);
}

/// Converts a length. No value comes close to 4 GiB, because frames and messages are far smaller.
pub(super) fn to_size(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

#[inline]
fn put_fixed(code: u8, content: &[u8], bytes: &mut BytesMut) {
    bytes.put_u8(code);
    bytes.put_slice(content);
}

/// `code` is the format code for a length of one byte.
fn put_variable(code: u8, content: &[u8], bytes: &mut BytesMut) {
    if let Ok(length) = u8::try_from(content.len()) {
        bytes.put_slice(&[code, length]);
        bytes.put_slice(content);
    } else {
        bytes.put_u8(code | 0x10);
        put_long(content, bytes);
    }
}

fn put_long(content: &[u8], bytes: &mut BytesMut) {
    bytes.put_u32(to_size(content.len()));
    bytes.put_slice(content);
}

fn put_items(code: u8, items: Items<'_>, bytes: &mut BytesMut) {
    bytes.put_u8(code);
    put_long_items(items, bytes);
}

fn put_long_items(items: Items<'_>, bytes: &mut BytesMut) {
    bytes.put_u32(to_size(size_of::<u32>() + items.bytes.len()));
    bytes.put_u32(items.count);
    bytes.put_slice(items.bytes);
}
