//! The data types within packets (§1.5).

use super::PacketError;
use bytes::BufMut;

/// The highest variable byte integer, which has four bytes.
pub(super) const VARINT_MAX: u32 = (1 << 28) - 1;

const TRUNCATED: PacketError = PacketError::malformed("a field is longer than its packet");

/// Whether a packet can hold this text as a string.
pub(crate) fn is_string(text: &str) -> bool {
    text.len() <= usize::from(u16::MAX) && !text.contains('\0')
}

/// Reads consecutive fields.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn take(&mut self, length: usize) -> Result<&'a [u8], PacketError> {
        self.0.split_off(..length).ok_or(TRUNCATED)
    }

    pub(super) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(super) fn u8(&mut self) -> Result<u8, PacketError> {
        self.array().map(u8::from_be_bytes)
    }

    pub(super) fn u16(&mut self) -> Result<u16, PacketError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(super) fn u32(&mut self) -> Result<u32, PacketError> {
        self.array().map(u32::from_be_bytes)
    }

    pub(super) fn flag(&mut self) -> Result<bool, PacketError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(PacketError::protocol("a flag is neither 0 nor 1")),
        }
    }

    pub(super) fn packet_id(&mut self) -> Result<u16, PacketError> {
        match self.u16()? {
            0 => Err(PacketError::protocol("the packet identifier is 0")),
            id => Ok(id),
        }
    }

    pub(super) fn varint(&mut self) -> Result<u32, PacketError> {
        let (number, length) = split_varint(self.0)?.ok_or(TRUNCATED)?;
        check_shortest(number, length)?;

        self.take(length)?;
        Ok(number)
    }

    pub(super) fn binary(&mut self) -> Result<&'a [u8], PacketError> {
        let length = self.u16()?;
        self.take(length.into())
    }

    pub(super) fn string(&mut self) -> Result<&'a str, PacketError> {
        std::str::from_utf8(self.binary()?)
            .ok()
            .filter(|text| is_string(text))
            .ok_or(PacketError::malformed("a string is not UTF-8, or contains U+0000"))
    }

    pub(super) fn pair(&mut self) -> Result<(&'a str, &'a str), PacketError> {
        Ok((self.string()?, self.string()?))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], PacketError> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }
}

/// Returns the variable byte integer at the start of `bytes`, and its length. `None` if it is incomplete.
pub(super) fn split_varint(bytes: &[u8]) -> Result<Option<(u32, usize)>, PacketError> {
    let mut number = 0;

    for index in 0..4 {
        let Some(byte) = bytes.get(index) else { return Ok(None) };

        number |= u32::from(byte & 0x7F) << (7 * index);
        if *byte < 0x80 {
            return Ok(Some((number, index + 1)));
        }
    }
    Err(PacketError::malformed("a variable byte integer has more than four bytes"))
}

/// MQTT 5 allows only the shortest encoding of a variable byte integer (§1.5.5).
pub(super) fn check_shortest(number: u32, length: usize) -> Result<(), PacketError> {
    if length == varint_bytes(number as usize) {
        Ok(())
    } else {
        Err(PacketError::malformed("a variable byte integer has surplus bytes"))
    }
}

/// The encoded size of a variable byte integer.
pub(super) const fn varint_bytes(number: usize) -> usize {
    match number {
        ..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}

/// Appends fields. Each method has the same name as in [`Reader`].
pub(super) trait Writer: BufMut {
    fn u8(&mut self, number: u8) {
        self.put_u8(number);
    }

    fn u16(&mut self, number: u16) {
        self.put_u16(number);
    }

    fn u32(&mut self, number: u32) {
        self.put_u32(number);
    }

    fn flag(&mut self, flag: bool) {
        self.put_u8(flag.into());
    }

    fn varint(&mut self, mut number: u32) {
        debug_assert!(number <= VARINT_MAX);

        while number >= 0x80 {
            self.put_u8(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.put_u8(number.to_le_bytes()[0]);
    }

    /// Appends a length as a variable byte integer.
    fn length(&mut self, length: usize) {
        self.varint(u32::try_from(length).unwrap_or(u32::MAX));
    }

    /// Cuts the data to 65,535 bytes.
    fn binary(&mut self, bytes: &[u8]) {
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        self.put_u16(length);
        self.put_slice(&bytes[..length.into()]);
    }

    fn string(&mut self, text: &str) {
        self.binary(text.as_bytes());
    }

    fn pair(&mut self, pair: (&str, &str)) {
        self.string(pair.0);
        self.string(pair.1);
    }
}

impl<B: BufMut> Writer for B {}
