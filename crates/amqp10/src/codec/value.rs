//! The values of the type system (§1.6).

use super::reader::Reader;

/// A value that borrows from its encoding.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Value<'a> {
    /// No value.
    #[default]
    Null,
    /// A boolean.
    Bool(bool),
    /// An unsigned integer of 8 bits.
    Ubyte(u8),
    /// An unsigned integer of 16 bits.
    Ushort(u16),
    /// An unsigned integer of 32 bits.
    Uint(u32),
    /// An unsigned integer of 64 bits.
    Ulong(u64),
    /// A signed integer of 8 bits.
    Byte(i8),
    /// A signed integer of 16 bits.
    Short(i16),
    /// A signed integer of 32 bits.
    Int(i32),
    /// A signed integer of 64 bits.
    Long(i64),
    /// A floating-point number of 32 bits.
    Float(f32),
    /// A floating-point number of 64 bits.
    Double(f64),
    /// Milliseconds since the Unix epoch.
    Timestamp(i64),
    /// A UUID.
    Uuid(&'a [u8; 16]),
    /// A decimal number or a character, which the server never interprets: its format code and its bytes.
    Opaque(u8, &'a [u8]),
    /// A sequence of bytes.
    Binary(&'a [u8]),
    /// A text, which should be UTF-8. The reader does not check that.
    String(&'a [u8]),
    /// A name from a limited set, which should be ASCII.
    Symbol(&'a [u8]),
    /// Values of any types.
    List(Items<'a>),
    /// Keys and values in turn.
    Map(Items<'a>),
    /// Values of one type.
    Array(Items<'a>),
    /// A value with a descriptor that gives it a meaning.
    Described(Described<'a>),
}

/// The encoded elements of a list, a map or an array.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Items<'a> {
    /// As the encoding declares it. Never allocate by this number.
    pub(super) count: u32,
    /// In an array, the constructor of the elements comes first.
    pub(super) bytes: &'a [u8],
    pub(super) is_array: bool,
}

/// A described value (§1.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Described<'a> {
    /// The meaning of the value.
    pub descriptor: Descriptor<'a>,
    pub(super) encoded: &'a [u8],
}

/// Identifies the meaning of a described value. Each type of the specification has both a code and a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descriptor<'a> {
    /// A number, such as `0x10`.
    Code(u64),
    /// A symbol, such as `amqp:open:list`.
    Name(&'a [u8]),
}

impl<'a> Value<'a> {
    /// A string.
    pub const fn string(text: &'a str) -> Self {
        Self::String(text.as_bytes())
    }

    /// A symbol.
    pub const fn symbol(text: &'a str) -> Self {
        Self::Symbol(text.as_bytes())
    }

    /// The bytes of a string or a symbol. Clients confuse the two types.
    pub fn as_text(self) -> Option<&'a [u8]> {
        match self {
            Self::String(text) | Self::Symbol(text) => Some(text),
            _ => None,
        }
    }

    /// A string or a symbol, if it is UTF-8.
    pub fn as_str(self) -> Option<&'a str> {
        str::from_utf8(self.as_text()?).ok()
    }

    /// An integer of any type.
    pub fn as_integer(self) -> Option<i128> {
        Some(match self {
            Self::Ubyte(number) => number.into(),
            Self::Ushort(number) => number.into(),
            Self::Uint(number) => number.into(),
            Self::Ulong(number) => number.into(),
            Self::Byte(number) => number.into(),
            Self::Short(number) => number.into(),
            Self::Int(number) => number.into(),
            Self::Long(number) => number.into(),
            _ => return None,
        })
    }

    /// Iterates over the keys and values of a map. Any other value has none.
    pub fn entries(self) -> impl Iterator<Item = (Value<'a>, Value<'a>)> {
        let mut values = if let Self::Map(items) = self { items } else { Items::default() }.values();

        std::iter::from_fn(move || values.next().zip(values.next()))
    }

    /// The value of the first entry of a map whose key is this string or symbol. Null if the key is missing.
    pub fn get(self, name: &str) -> Self {
        let found = self.entries().find(|(key, _)| key.as_text() == Some(name.as_bytes()));

        found.map_or(Self::Null, |(_, value)| value)
    }

    /// Whether a field that allows one symbol or an array of them contains this one (§1.4).
    pub fn has_symbol(self, name: &str) -> bool {
        let is_wanted = |value: Self| value.as_text() == Some(name.as_bytes());

        match self {
            Self::Array(items) | Self::List(items) => items.values().any(is_wanted),
            single => is_wanted(single),
        }
    }
}

impl<'a> Items<'a> {
    /// Iterates over the elements in order. The elements of an array lose their descriptor, if they have one.
    pub fn values(self) -> impl Iterator<Item = Value<'a>> {
        let mut reader = Reader::new(self.bytes);
        let shared_code = reader.read_shared_code(self).unwrap_or_default();

        (0..self.count).map_while(move |_| reader.read_element(shared_code).ok())
    }
}

impl<'a> Described<'a> {
    /// Describes an encoded value.
    pub fn new(descriptor: Descriptor<'a>, encoded: &'a [u8]) -> Self {
        Self { descriptor, encoded }
    }

    /// The value without its descriptor.
    pub fn value(self) -> Value<'a> {
        Reader::new(self.encoded).read_unchecked().unwrap_or_default()
    }
}

impl Descriptor<'_> {
    /// Whether this is the descriptor of the type with this code and this name.
    pub fn is(self, code: u64, name: &str) -> bool {
        match self {
            Self::Code(own) => own == code,
            Self::Name(own) => own == name.as_bytes(),
        }
    }
}
