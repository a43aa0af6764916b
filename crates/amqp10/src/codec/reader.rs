//! Decodes values (§1.6). The time is linear in the size of the input, whatever sizes and counts the input declares.

use super::value::{Described, Descriptor, Items, Value};
use quorate_types::message::field::Malformed;

/// How deeply values may be nested. A descriptor counts as one level. It bounds the recursion of all code that walks a value.
const DEPTH_MAX: usize = 64;

/// A value may have this many more elements than bytes. Without a limit, ten bytes could be an array of four billion nulls.
const SPARE_ELEMENTS: usize = 256;

/// The byte that precedes a descriptor.
const DESCRIBED: u8 = 0x00;

/// Reads consecutive values.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    /// Starts at the first byte.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The bytes that are not yet read.
    pub fn rest(self) -> &'a [u8] {
        self.0
    }

    /// Reads a value, and validates all of its elements.
    ///
    /// # Errors
    /// The value is truncated, has an unknown type, has elements that do not fill it exactly, or exceeds a limit.
    pub fn read(&mut self) -> Result<Value<'a>, Malformed> {
        self.read_validated(DEPTH_MAX)
    }

    /// Like [`Self::read`], for the value that follows a descriptor.
    pub(crate) fn read_content(&mut self) -> Result<Value<'a>, Malformed> {
        self.read_validated(DEPTH_MAX - 1)
    }

    /// Like [`Self::read_content`], for a list. Returns its first elements, with nulls for the missing ones.
    #[inline]
    pub(super) fn read_fields<const N: usize>(&mut self) -> Result<[Value<'a>; N], Malformed> {
        let items = match *self.array()? {
            [0x45] => Items::default(),
            [code @ (0xc0 | 0xd0)] => self.read_items(code)?,
            _ => return Err(Malformed),
        };

        let mut fields = [Value::Null; N];
        let mut elements_left = items.bytes.len() + SPARE_ELEMENTS;
        validate_items(items, DEPTH_MAX - 1, &mut elements_left, &mut fields)?;
        Ok(fields)
    }

    /// Reads only the descriptor of a described value.
    ///
    /// # Errors
    /// The next value has no descriptor.
    #[inline]
    pub fn read_descriptor(&mut self) -> Result<Descriptor<'a>, Malformed> {
        match *self.array()? {
            [DESCRIBED, 0x53] => Ok(Descriptor::Code(u8::from_be_bytes(*self.array()?).into())),
            [DESCRIBED, 0x80] => Ok(Descriptor::Code(u64::from_be_bytes(*self.array()?))),
            [DESCRIBED, 0x44] => Ok(Descriptor::Code(0)),
            [DESCRIBED, code @ (0xa3 | 0xb3)] => Ok(Descriptor::Name(self.read_sized(code)?)),
            _ => Err(Malformed),
        }
    }

    /// Reads the length of a binary value, and stops before its content.
    ///
    /// # Errors
    /// The next value is not binary.
    pub fn read_binary_length(&mut self) -> Result<usize, Malformed> {
        match *self.array()? {
            [code @ (0xa0 | 0xb0)] => Ok(self.read_size(code)? as usize),
            _ => Err(Malformed),
        }
    }

    /// Reads a value without looking at its elements.
    pub(super) fn read_unchecked(&mut self) -> Result<Value<'a>, Malformed> {
        self.read_element(None)
    }

    /// Reads the format code that precedes the elements of an array. The elements of other values have their own.
    pub(super) fn read_shared_code(&mut self, items: Items<'_>) -> Result<Option<u8>, Malformed> {
        (items.is_array && !self.0.is_empty()).then(|| self.read_code()).transpose()
    }

    /// This and [`Self::read_as`] are inlined, so that a caller builds only the values that it looks at.
    #[inline(always)]
    pub(super) fn read_element(&mut self, shared_code: Option<u8>) -> Result<Value<'a>, Malformed> {
        let code = match shared_code {
            Some(code) => code,
            None if self.0.first() == Some(&DESCRIBED) => return self.read_described().map(Value::Described),
            None => u8::from_be_bytes(*self.array()?),
        };

        self.read_as(code)
    }

    fn read_validated(&mut self, depth_left: usize) -> Result<Value<'a>, Malformed> {
        let start = self.0.len();
        let value = self.read_element(None)?;

        let mut elements_left = start - self.0.len() + SPARE_ELEMENTS;
        validate(value, depth_left, &mut elements_left)?;
        Ok(value)
    }

    fn read_described(&mut self) -> Result<Described<'a>, Malformed> {
        let descriptor = self.read_descriptor()?;
        let start = self.0;
        let code = self.read_code()?;
        self.read_as(code)?;

        Ok(Described { descriptor, encoded: &start[..start.len() - self.0.len()] })
    }

    /// Skips any descriptors, and reads a format code.
    fn read_code(&mut self) -> Result<u8, Malformed> {
        for _ in 0..DEPTH_MAX {
            if self.0.first() != Some(&DESCRIBED) {
                return self.array().map(|[code]| *code);
            }
            self.read_descriptor()?;
        }

        Err(Malformed)
    }

    /// Reads the bytes that follow a format code.
    #[inline(always)]
    fn read_as(&mut self, code: u8) -> Result<Value<'a>, Malformed> {
        Ok(match code {
            0x40 => Value::Null,
            0x41 => Value::Bool(true),
            0x42 => Value::Bool(false),
            0x43 => Value::Uint(0),
            0x44 => Value::Ulong(0),
            0x45 => Value::List(Items::default()),
            0x50 => Value::Ubyte(u8::from_be_bytes(*self.array()?)),
            0x51 => Value::Byte(i8::from_be_bytes(*self.array()?)),
            0x52 => Value::Uint(u8::from_be_bytes(*self.array()?).into()),
            0x53 => Value::Ulong(u8::from_be_bytes(*self.array()?).into()),
            0x54 => Value::Int(i8::from_be_bytes(*self.array()?).into()),
            0x55 => Value::Long(i8::from_be_bytes(*self.array()?).into()),
            0x56 => Value::Bool(*self.array()? != [0]),
            0x60 => Value::Ushort(u16::from_be_bytes(*self.array()?)),
            0x61 => Value::Short(i16::from_be_bytes(*self.array()?)),
            0x70 => Value::Uint(u32::from_be_bytes(*self.array()?)),
            0x71 => Value::Int(i32::from_be_bytes(*self.array()?)),
            0x72 => Value::Float(f32::from_be_bytes(*self.array()?)),
            0x73 | 0x74 => Value::Opaque(code, self.array::<4>()?),
            0x80 => Value::Ulong(u64::from_be_bytes(*self.array()?)),
            0x81 => Value::Long(i64::from_be_bytes(*self.array()?)),
            0x82 => Value::Double(f64::from_be_bytes(*self.array()?)),
            0x83 => Value::Timestamp(i64::from_be_bytes(*self.array()?)),
            0x84 => Value::Opaque(code, self.array::<8>()?),
            0x94 => Value::Opaque(code, self.array::<16>()?),
            0x98 => Value::Uuid(self.array()?),
            0xa0 | 0xb0 => Value::Binary(self.read_sized(code)?),
            0xa1 | 0xb1 => Value::String(self.read_sized(code)?),
            0xa3 | 0xb3 => Value::Symbol(self.read_sized(code)?),
            0xc0 | 0xd0 => Value::List(self.read_items(code)?),
            0xc1 | 0xd1 => Value::Map(self.read_items(code)?),
            0xe0 | 0xf0 => Value::Array(Items { is_array: true, ..self.read_items(code)? }),
            _ => return Err(Malformed),
        })
    }

    #[inline]
    fn read_items(&mut self, code: u8) -> Result<Items<'a>, Malformed> {
        let mut content = Self(self.read_sized(code)?);
        let count = content.read_size(code)?;

        Ok(Items { count, bytes: content.0, is_array: false })
    }

    fn read_sized(&mut self, code: u8) -> Result<&'a [u8], Malformed> {
        let size = self.read_size(code)? as usize;

        self.0.split_off(..size).ok_or(Malformed)
    }

    /// Reads a size or a count. One bit of the format code says whether it has one byte or four.
    fn read_size(&mut self, code: u8) -> Result<u32, Malformed> {
        if code & 0x10 == 0 {
            Ok(u8::from_be_bytes(*self.array()?).into())
        } else {
            Ok(u32::from_be_bytes(*self.array()?))
        }
    }

    fn array<const N: usize>(&mut self) -> Result<&'a [u8; N], Malformed> {
        let (first, rest) = self.0.split_first_chunk().ok_or(Malformed)?;

        self.0 = rest;
        Ok(first)
    }
}

#[inline(always)]
fn validate(value: Value<'_>, depth_left: usize, elements_left: &mut usize) -> Result<(), Malformed> {
    let items = match value {
        Value::Described(described) => Items { count: 1, bytes: described.encoded, is_array: false },
        Value::Map(items) if items.count % 2 == 1 => return Err(Malformed),
        Value::List(items) | Value::Map(items) | Value::Array(items) => items,
        _ => return Ok(()),
    };

    validate_items(items, depth_left, elements_left, &mut [])
}

/// Also stores the first elements in `first`, so that the fields of a composite type are decoded only once.
///
/// The elements must fill their value exactly. Some clients read by the count, and would take surplus bytes for the next section of a
/// message.
fn validate_items<'a>(
    items: Items<'a>,
    depth_left: usize,
    elements_left: &mut usize,
    first: &mut [Value<'a>],
) -> Result<(), Malformed> {
    let depth_left = depth_left.checked_sub(1).ok_or(Malformed)?;
    *elements_left = elements_left.checked_sub(items.count as usize).ok_or(Malformed)?;

    let mut reader = Reader::new(items.bytes);
    let shared_code = reader.read_shared_code(items)?;
    for index in 0..items.count as usize {
        let element = reader.read_element(shared_code)?;

        validate(element, depth_left, elements_left)?;
        if let Some(slot) = first.get_mut(index) {
            *slot = element;
        }
    }

    if reader.0.is_empty() { Ok(()) } else { Err(Malformed) }
}
