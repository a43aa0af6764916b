//! The data types of method arguments and message properties (AMQP 0-9-1 §4.2.5).

use bytes::{BufMut, BytesMut};
use thiserror::Error;

/// The bytes end too early, continue after the last field, or contain an invalid field table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the fields are malformed")]
pub struct Malformed;

/// Bytes with a 32-bit length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LongString<'a>(pub &'a [u8]);

/// A type that can be a method argument or a message property.
pub trait Field<'a>: Sized {
    /// Decodes the next field.
    ///
    /// # Errors
    /// The field is truncated or invalid.
    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed>;

    /// Appends the encoded field.
    fn write(&self, writer: &mut Writer<'_>);
}

/// Reads consecutive fields.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    /// Consecutive boolean fields share one byte. These are the unread bits of that byte, or `None` after any other field.
    bits: Option<u8>,
}

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes, bits: None }
    }

    /// Decodes the next field.
    ///
    /// # Errors
    /// The field is truncated or invalid.
    pub fn read<F: Field<'a>>(&mut self) -> Result<F, Malformed> {
        F::read(self)
    }

    /// Number of bytes that are left.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    /// Whether all bytes were read.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Ends the reading.
    ///
    /// # Errors
    /// Some bytes are left.
    pub fn finish(self) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(Malformed) }
    }

    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        self.take(N)?.try_into().map_err(|_| Malformed)
    }

    #[inline]
    fn take(&mut self, length: usize) -> Result<&'a [u8], Malformed> {
        self.bits = None;
        self.rest.split_off(..length).ok_or(Malformed)
    }
}

/// Appends consecutive fields to a buffer.
#[derive(Debug)]
pub struct Writer<'a> {
    buffer: &'a mut BytesMut,
    /// Number of boolean fields in the last byte of the buffer. 0 after any other field.
    bit_count: u8,
}

impl<'a> Writer<'a> {
    /// Starts at the end of the buffer.
    pub fn new(buffer: &'a mut BytesMut) -> Self {
        Self { buffer, bit_count: 0 }
    }

    /// Appends one field.
    pub fn write<'f>(&mut self, field: &impl Field<'f>) {
        field.write(self);
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.bit_count = 0;
        self.buffer.put_slice(bytes);
    }
}

macro_rules! number_fields {
    ($($number:ty),*) => {$(
        impl Field<'_> for $number {
            #[inline]
            fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
                reader.take_array().map(Self::from_be_bytes)
            }

            #[inline]
            fn write(&self, writer: &mut Writer<'_>) {
                writer.put(&self.to_be_bytes());
            }
        }
    )*};
}

number_fields!(u8, u16, u32, u64, i8, i16, i32, i64, f32, f64);

/// No method has more than eight consecutive boolean fields, so one byte is always enough.
impl Field<'_> for bool {
    #[inline]
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let bits = match reader.bits {
            Some(bits) => bits,
            None => reader.read()?,
        };

        reader.bits = Some(bits >> 1);
        Ok(bits & 1 == 1)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        if writer.bit_count == 0 {
            writer.buffer.put_u8(0);
        }

        if let Some(bits) = writer.buffer.last_mut() {
            *bits |= u8::from(*self) << writer.bit_count;
        }
        writer.bit_count += 1;
    }
}

/// A short string. Writing cuts it to 255 bytes.
impl<'a> Field<'a> for &'a [u8] {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let length: u8 = reader.read()?;
        reader.take(length.into())
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let length = u8::try_from(self.len()).unwrap_or(u8::MAX);
        writer.write(&length);
        writer.put(&self[..length.into()]);
    }
}

impl<'a> Field<'a> for LongString<'a> {
    #[inline]
    fn read(reader: &mut Reader<'a>) -> Result<Self, Malformed> {
        let length: u32 = reader.read()?;
        reader.take(length as usize).map(Self)
    }

    #[inline]
    fn write(&self, writer: &mut Writer<'_>) {
        let length = u32::try_from(self.0.len()).unwrap_or(u32::MAX);
        writer.write(&length);
        writer.put(&self.0[..length as usize]);
    }
}
