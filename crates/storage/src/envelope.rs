//! The encoding of small on-disk structures.
//!
//! An *envelope* is a format version byte, followed by little-endian fields, followed by a CRC-32C. To *seal* an
//! envelope is to append the checksum. The encoding is written by hand so that the on-disk format does not depend on a
//! library.

use quorate_types::LogId;
use thiserror::Error;

const VERSION_LEN: usize = 1;
const CRC_LEN: usize = 4;
/// The number of bytes that an envelope adds to its content.
pub(crate) const ENVELOPE_LEN: usize = VERSION_LEN + CRC_LEN;

/// The reason why stored bytes could not be decoded.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Malformed {
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
    /// The content is truncated or is followed by extra bytes.
    #[error("the content has the wrong length")]
    Length,
    /// The data has a format version that this binary does not support.
    #[error("format version {0} is not supported: the data was written by a newer version")]
    Version(u8),
    /// The log lacks messages that the state refers to.
    #[error("messages that are still needed are missing")]
    MissingBlock,
    /// A field has an invalid value.
    #[error("a field has an invalid value")]
    Field,
}

/// Builds the content of an envelope.
#[derive(Debug)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    pub(crate) fn new(version: u8) -> Self {
        Self::with_capacity(version, 0)
    }

    /// Reserves memory for `content_len` bytes of fields.
    pub(crate) fn with_capacity(version: u8, content_len: usize) -> Self {
        Self(Vec::with_capacity(ENVELOPE_LEN + content_len)).u8(version)
    }

    fn put(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn u8(self, value: u8) -> Self {
        self.put(&[value])
    }

    pub(crate) fn u32(self, value: u32) -> Self {
        self.put(&value.to_le_bytes())
    }

    pub(crate) fn u64(self, value: u64) -> Self {
        self.put(&value.to_le_bytes())
    }

    pub(crate) fn log_id(self, id: Option<LogId>) -> Self {
        match id {
            None => self.u8(0),
            Some(id) => self.u8(1).u64(id.term).u64(id.index),
        }
    }

    /// Appends length-prefixed bytes. Input beyond 4 GiB is truncated; no caller comes near that size.
    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        let len = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
        self.u32(len).put(&bytes[..len as usize])
    }

    pub(crate) fn optional(self, bytes: Option<&[u8]>) -> Self {
        match bytes {
            None => self.u8(0),
            Some(bytes) => self.u8(1).bytes(bytes),
        }
    }

    pub(crate) fn seal(self) -> Vec<u8> {
        let crc = crc32c::crc32c(&self.0);
        self.u32(crc).0
    }
}

/// Checks an envelope and returns a decoder of its content.
pub(crate) fn unseal(sealed: &[u8], version: u8) -> Result<Decoder<'_>, Malformed> {
    let (content, crc) = sealed.split_last_chunk::<CRC_LEN>().ok_or(Malformed::Length)?;
    if crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
        return Err(Malformed::Checksum);
    }
    let (stored_version, content) = content.split_first().ok_or(Malformed::Length)?;
    if *stored_version != version {
        return Err(Malformed::Version(*stored_version));
    }
    Ok(Decoder(content))
}

/// Reads fields in the order in which they were written. Does not allocate.
#[derive(Debug)]
pub(crate) struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed::Length)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(u8::from_le_bytes(self.take()?))
    }

    pub(crate) fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_le_bytes(self.take()?))
    }

    fn flag(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::Field),
        }
    }

    pub(crate) fn log_id(&mut self) -> Result<Option<LogId>, Malformed> {
        if !self.flag()? {
            return Ok(None);
        }
        let id = LogId { term: self.u64()?, index: self.u64()? };
        // Callers compute `index + 1`, which must not overflow.
        if id.index == u64::MAX { Err(Malformed::Field) } else { Ok(Some(id)) }
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], Malformed> {
        let len = self.u32()? as usize;
        self.0.split_off(..len).ok_or(Malformed::Length)
    }

    pub(crate) fn optional(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        if self.flag()? { self.bytes().map(Some) } else { Ok(None) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn end(self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed::Length) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Fields = (u32, Option<LogId>, Vec<u8>, Option<Vec<u8>>);

    fn decode(sealed: &[u8]) -> Result<Fields, Malformed> {
        let mut fields = unseal(sealed, 3)?;
        let found = (
            fields.u32()?,
            fields.log_id()?,
            fields.bytes()?.to_vec(),
            fields.optional()?.map(<[u8]>::to_vec),
        );
        fields.end()?;
        Ok(found)
    }

    proptest! {
        #[test]
        fn sealed_fields_round_trip(a: u32, term: u64, index: u64, b: Vec<u8>, c: Option<Vec<u8>>) {
            let id = Some(LogId { term, index });
            let sealed = Encoder::new(3).u32(a).log_id(id).bytes(&b).optional(c.as_deref()).seal();
            prop_assert_eq!(decode(&sealed), Ok((a, id, b, c)));
        }

        #[test]
        fn garbage_is_rejected_without_panic(garbage: Vec<u8>) {
            prop_assert!(decode(&garbage).is_err());
            // Even with a valid checksum, arbitrary fields must not make the decoder read out of bounds.
            let mut inside = Encoder::new(3);
            inside.0.extend(&garbage);
            let _ = decode(&inside.seal());
        }

        #[test]
        fn any_flipped_bit_is_noticed(b: Vec<u8>, at: prop::sample::Index, bit in 0..8u8) {
            let mut sealed = Encoder::new(3).u32(7).log_id(None).bytes(&b).optional(None).seal();
            let at = at.index(sealed.len());
            sealed[at] ^= 1 << bit;
            prop_assert!(decode(&sealed).is_err());
        }
    }

    #[test]
    fn error_reports_unknown_version() {
        assert_eq!(unseal(&Encoder::new(9).seal(), 3).map(|_| ()), Err(Malformed::Version(9)));
    }
}
