//! Composite types: described lists whose elements are named fields (§1.4).

use super::reader::Reader;
use super::value::{Descriptor, Value};
use super::writer::{to_size, write_descriptor, write_value};
use bytes::{BufMut, BytesMut};
use quorate_types::message::field::Malformed;

/// A type that a field of a composite type can have. A field that is left out is null.
pub trait Field<'a>: Copy {
    /// Converts a value that a [`Reader`] has validated.
    ///
    /// # Errors
    /// The value has another type.
    fn from_value(value: Value<'a>) -> Result<Self, Malformed>;

    /// Appends the encoding.
    fn write(self, bytes: &mut BytesMut);

    /// Encodes the field into `buffer`, and returns it as a plain value.
    fn to_value(self, buffer: &mut BytesMut) -> Value<'_> {
        buffer.clear();
        self.write(buffer);

        Reader::new(buffer).read_unchecked().unwrap_or_default()
    }

    /// Whether the field may be left out at the end of its list.
    fn is_absent(self) -> bool {
        false
    }
}

impl<'a> Field<'a> for Value<'a> {
    fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
        Ok(value)
    }

    fn write(self, bytes: &mut BytesMut) {
        write_value(self, bytes);
    }

    fn is_absent(self) -> bool {
        matches!(self, Value::Null)
    }
}

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
        (!value.is_absent()).then(|| T::from_value(value)).transpose()
    }

    fn write(self, bytes: &mut BytesMut) {
        match self {
            Some(field) => field.write(bytes),
            None => write_value(Value::Null, bytes),
        }
    }

    fn is_absent(self) -> bool {
        self.is_none()
    }
}

/// Every boolean of the specification is false by default.
impl<'a> Field<'a> for bool {
    fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
        match value {
            Value::Null => Ok(false),
            Value::Bool(flag) => Ok(flag),
            _ => Err(Malformed),
        }
    }

    fn write(self, bytes: &mut BytesMut) {
        write_value(Value::Bool(self), bytes);
    }
}

impl<'a> Field<'a> for &'a str {
    fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
        value.as_str().ok_or(Malformed)
    }

    fn write(self, bytes: &mut BytesMut) {
        Value::string(self).write(bytes);
    }
}

/// Implements [`Field`] for unsigned integers. They are read from any integer that fits.
macro_rules! integer_fields {
    ($($type:ty => $variant:ident),*) => {$(
        impl<'a> Field<'a> for $type {
            #[inline]
            fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
                value.as_integer().and_then(|number| number.try_into().ok()).ok_or(Malformed)
            }

            #[inline]
            fn write(self, bytes: &mut BytesMut) {
                write_value(Value::$variant(self), bytes);
            }
        }
    )*};
}

integer_fields!(u8 => Ubyte, u16 => Ushort, u32 => Uint, u64 => Ulong);

/// Encodes the fields of a composite type, without the absent ones at the end.
pub(super) struct FieldWriter<'b> {
    bytes: &'b mut BytesMut,
    /// The position of the list's size, which the count follows.
    start: usize,
    count: u32,
    /// Number of absent fields since the last one that was written.
    absent: usize,
}

impl<'b> FieldWriter<'b> {
    pub(super) fn new(code: u64, bytes: &'b mut BytesMut) -> Self {
        write_descriptor(Descriptor::Code(code), bytes);
        bytes.put_u8(0xd0);

        let start = bytes.len();
        bytes.put_u64(0);
        Self { bytes, start, count: 0, absent: 0 }
    }

    pub(super) fn push<'a>(&mut self, field: impl Field<'a>) {
        if field.is_absent() {
            self.absent += 1;
            return;
        }

        (0..self.absent).for_each(|_| write_value(Value::Null, self.bytes));
        field.write(self.bytes);
        self.count += to_size(std::mem::take(&mut self.absent)) + 1;
    }

    pub(super) fn finish(self) {
        let mut sizes = &mut self.bytes[self.start..];

        sizes.put_u32(to_size(sizes.len() - size_of::<u32>()));
        sizes.put_u32(self.count);
    }
}

/// Returns a reader for the fields of a value of the composite type with this code and name.
pub(super) fn fields_of<'a>(value: Value<'a>, code: u64, name: &str) -> Result<Reader<'a>, Malformed> {
    match value {
        Value::Described(described) if described.descriptor.is(code, name) => {
            Ok(Reader::new(described.encoded))
        }
        _ => Err(Malformed),
    }
}

/// Defines a struct for each composite type, from its descriptor and its fields in their encoded order. Further fields are ignored.
macro_rules! composites {
    ($($(#[$doc:meta])* $code:literal $name:literal $type:ident { $($field:ident: $field_type:ty),* $(,)? })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq)]
        pub struct $type<'a> {
            $(#[doc = concat!("The field `", stringify!($field), "` of `", $name, "`.")] pub $field: $field_type,)*
        }

        impl<'a> $type<'a> {
            /// Whether a value with this descriptor has this type.
            pub fn is_described_by(descriptor: Descriptor<'_>) -> bool {
                descriptor.is($code, $name)
            }

            /// Reads and validates the list that follows the descriptor.
            #[inline]
            pub(crate) fn read_fields(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
                let [$($field),*] = reader.read_fields()?;

                Ok(Self { $($field: Field::from_value($field)?,)* })
            }
        }

        impl<'a> Field<'a> for $type<'a> {
            fn from_value(value: Value<'a>) -> Result<Self, Malformed> {
                Self::read_fields(&mut fields_of(value, $code, $name)?)
            }

            fn write(self, bytes: &mut BytesMut) {
                let mut writer = FieldWriter::new($code, bytes);

                $(writer.push(self.$field);)*
                writer.finish();
            }
        }
    )*};
}

pub(super) use composites;
