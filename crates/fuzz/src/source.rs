//! Turns the fuzzer's input bytes into numbers, strings and other choices.

use crate::any::{Any, InvalidValue};
use serde::de::DeserializeOwned;

/// A source of choices that consumes the input byte by byte. After the end of the input it yields zeros.
#[derive(Debug)]
pub struct Source<'a>(&'a [u8]);

/// Boundary values of integer types and encodings. 250 is the largest number that bincode encodes in one byte.
const BOUNDARY_VALUES: [u64; 12] = [
    1,
    2,
    127,
    250,
    251,
    u8::MAX as u64,
    u16::MAX as u64,
    i32::MAX as u64,
    u32::MAX as u64,
    1 << 40,
    u64::MAX - 1,
    u64::MAX,
];

/// Strings that are valid for most kinds of names.
const VALID_NAMES: [&str; 8] = ["a", "orders", "x.y", "/", "s-1", "admin", "ann", "b_2"];

/// Strings that have a special meaning to some parser.
const SPECIAL_STRINGS: [&str; 10] = [
    "",
    "#",
    "a.*",
    "10.0.0.1:7421",
    "1=a:1",
    "µ",
    "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    "\0",
    "a b",
    "/",
];

impl<'a> Source<'a> {
    /// Creates a source that reads from `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Returns the next byte.
    pub fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// Returns true or false with equal probability.
    pub fn boolean(&mut self) -> bool {
        self.byte() & 1 == 1
    }

    /// Returns true with a probability of about 1 in `count`. After the end of the input it returns false, unless
    /// `count` is 0 or 1.
    pub fn one_in(&mut self, count: u8) -> bool {
        count <= 1 || self.byte() % count == 1
    }

    /// Returns a number in `0..bound`, or 0 if `bound` is 0. It uses two bytes, so the result never exceeds 65,535.
    pub fn below(&mut self, bound: usize) -> usize {
        let drawn = usize::from(self.byte()) | usize::from(self.byte()) << 8;
        drawn.checked_rem(bound).unwrap_or(0)
    }

    /// Chooses an element, or returns `None` if the slice is empty.
    pub fn choose<'t, T>(&mut self, items: &'t [T]) -> Option<&'t T> {
        items.get(self.below(items.len()))
    }

    /// Returns a number, usually a small one or a boundary value.
    pub fn number(&mut self) -> u64 {
        match self.byte() % 8 {
            0..4 => u64::from(self.byte() % 16),
            4 | 5 => self.choose(&BOUNDARY_VALUES).copied().unwrap_or_default(),
            6 => u64::from(self.byte()) << (self.byte() % 64),
            _ => u64::from_le_bytes([(); 8].map(|()| self.byte())),
        }
    }

    /// Returns up to `len_max` bytes.
    pub fn bytes(&mut self, len_max: usize) -> Vec<u8> {
        let len = self.below(len_max + 1);
        (0..len).map(|_| self.byte()).collect()
    }

    /// Returns a string, usually a valid name.
    pub fn text(&mut self) -> String {
        match self.byte() % 32 {
            0 => String::from_utf8_lossy(&self.bytes(40)).into_owned(),
            1 => self.choose(&SPECIAL_STRINGS).copied().unwrap_or_default().to_owned(),
            _ => self.choose(&VALID_NAMES).copied().unwrap_or_default().to_owned(),
        }
    }

    /// Generates an encoded protobuf message field by field. A field is kept only if `is_decodable` accepts the result.
    pub fn protobuf_message(&mut self, is_decodable: impl Fn(&[u8]) -> bool) -> Vec<u8> {
        let mut message = Vec::new();
        for _ in 0..self.below(12) {
            let valid_len = message.len();
            self.protobuf_field(&mut message, 2);
            if !is_decodable(&message) {
                message.truncate(valid_len);
            }
        }
        message
    }

    /// Appends one field, with at most `depth` levels of nested messages.
    fn protobuf_field(&mut self, out: &mut Vec<u8>, depth: u8) {
        // The field's tag: the field number, then three bits for the wire type (0: varint, 2: length-delimited).
        let tag = (1 + self.byte() % 15) << 3;
        if self.boolean() {
            out.push(tag);
            return varint(out, self.number());
        }
        let content = match self.byte() % 4 {
            0 => self.bytes(20),
            1 if depth > 0 => {
                let mut fields = Vec::new();
                (0..self.below(4)).for_each(|_| self.protobuf_field(&mut fields, depth - 1));
                fields
            }
            _ => self.text().into_bytes(),
        };
        out.push(tag | 2);
        varint(out, content.len() as u64);
        out.extend(content);
    }

    /// Generates a value of any deserializable type.
    ///
    /// # Errors
    /// If the type rejects the generated data, for example an invalid name.
    pub fn any<T: DeserializeOwned>(&mut self) -> Result<T, InvalidValue> {
        T::deserialize(&mut Any { source: self, human_readable: false })
    }

    /// Like [`Self::any`], but imitates a human-readable format such as JSON, in which an address is a string.
    ///
    /// # Errors
    /// As [`Self::any`].
    pub fn any_human_readable<T: DeserializeOwned>(&mut self) -> Result<T, InvalidValue> {
        T::deserialize(&mut Any { source: self, human_readable: true })
    }
}

/// Appends a protobuf varint.
fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_in_has_the_stated_probability() {
        let hits = |count| (0..=u8::MAX).filter(|byte| Source::new(&[*byte]).one_in(count)).count();
        assert_eq!([1, 2, 4].map(hits), [256, 128, 64]);
    }
}
