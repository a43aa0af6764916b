//! The encoding of rows, operations and replies. This is the only module of the crate that uses bincode.

pub mod entry;

use bincode::enc::write::SizeWriter;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// An error for bytes that this version cannot decode.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DecodeError {
    /// An older or a newer version wrote the bytes, in a format that this binary does not support.
    #[error(
        "format version {found} is not supported (this binary reads version {known}): run {} quorate",
        if found > known { "a newer" } else { "an older" }
    )]
    Version {
        /// The format version in the bytes.
        found: u8,
        /// The format version that this binary supports.
        known: u8,
    },
    /// The bytes are truncated, or do not have the expected format.
    #[error("malformed: {0}")]
    Malformed(String),
}

/// The format version of rows, and of forwarded operations and their replies. It is separate from the version of the
/// state machine, [`crate::Machine::VERSION`].
const ROW_VERSION: u8 = 28;

/// The size limit for decoding one value. A greater length means corruption, and is refused before any memory is
/// allocated.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The initial capacity of an encoded row. Most rows fit, so encoding them allocates once.
const SMALL_ROW_BYTES: usize = 64;

/// The highest plausible value of a counter. At a million increments per second, reaching it takes over 100,000 years.
pub(crate) const COUNTER_MAX: u64 = 1 << 62;

fn config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<VALUE_BYTES_MAX>()
}

/// Appends the encoding of a value.
///
/// Does not check [`VALUE_BYTES_MAX`]. Encoding cannot fail for this crate's types. For a type that cannot be encoded,
/// nothing is appended, so decoding fails later.
pub(crate) fn append<T: Serialize>(out: &mut Vec<u8>, value: &T) {
    let original_len = out.len();
    if bincode::serde::encode_into_std_write(value, out, bincode::config::standard()).is_err() {
        out.truncate(original_len);
    }
}

/// Number of bytes that [`append`] would append.
pub(crate) fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut size = SizeWriter::default();
    let counted = bincode::serde::encode_into_writer(value, &mut size, bincode::config::standard());
    counted.map_or(0, |()| size.bytes_written)
}

fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let malformed = |e: &dyn std::fmt::Display| DecodeError::Malformed(e.to_string());
    let (value, bytes_read) =
        bincode::serde::decode_from_slice(bytes, config()).map_err(|e| malformed(&e))?;
    if bytes_read == bytes.len() { Ok(value) } else { Err(malformed(&"unexpected bytes after the value")) }
}

/// Decodes one value that [`append`] wrote, and advances `bytes` past it.
pub(crate) fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (value, bytes_read) = bincode::serde::decode_from_slice(bytes, config()).ok()?;
    *bytes = bytes.get(bytes_read..)?;
    Some(value)
}

/// Encodes a row: the format version, followed by the value.
pub(crate) fn encode_row<T: Serialize>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(SMALL_ROW_BYTES);
    out.push(ROW_VERSION);
    append(&mut out, value);
    out
}

/// Decodes what [`encode_row`] wrote.
pub(crate) fn decode_row<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    read(without_version(bytes)?)
}

/// Like [`decode_row`], for a row that continues after the value. Also returns the position at which the value ends.
pub(crate) fn decode_row_prefix<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), DecodeError> {
    let mut rest = without_version(bytes)?;
    let value = take(&mut rest).ok_or_else(|| DecodeError::Malformed("the row is truncated".to_owned()))?;

    Ok((value, bytes.len() - rest.len()))
}

fn without_version(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    match bytes.split_first() {
        Some((&ROW_VERSION, rest)) => Ok(rest),
        Some((&found, _)) => Err(DecodeError::Version { found, known: ROW_VERSION }),
        None => Err(DecodeError::Malformed("empty".to_owned())),
    }
}

/// Bincode writes an enum's variant index as a `u32`. Its three high bytes are always zero, so keys omit them.
const KEY_PADDING: [u8; 3] = [0; 3];

/// Room for the variant index and seven 64-bit fields.
const PADDED_KEY_BYTES_MAX: usize = 64;

/// Encodes numbers as big-endian with a fixed width, so that sorting keys by their bytes gives numeric order.
fn key_config() -> impl bincode::config::Config {
    bincode::config::standard().with_big_endian().with_fixed_int_encoding()
}

/// Encodes an enum of at most 256 variants as `[variant u8][fields]`. The encoding must fit in
/// [`PADDED_KEY_BYTES_MAX`].
pub(crate) fn encode_key<T: Serialize>(key: &T) -> Vec<u8> {
    let mut padded = [0; PADDED_KEY_BYTES_MAX];
    let len = bincode::serde::encode_into_slice(key, &mut padded, key_config()).unwrap_or_default();
    debug_assert!(len > 0, "the key is too long");
    padded[..len].strip_prefix(&KEY_PADDING).unwrap_or_default().to_vec()
}

/// Decodes what [`encode_key`] wrote.
pub(crate) fn decode_key<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let padded = [KEY_PADDING.as_slice(), bytes].concat();
    let (key, bytes_read) = bincode::serde::decode_from_slice(&padded, key_config()).ok()?;
    (bytes_read == padded.len()).then_some(key)
}

/// Checks decoded counters that will be incremented later.
///
/// # Errors
/// [`DecodeError::Malformed`] for an implausibly high value. Such a value is corrupt or forged, and incrementing it
/// could overflow.
pub(crate) fn check_counters(numbers: &[u64]) -> Result<(), DecodeError> {
    match numbers.iter().find(|number| **number > COUNTER_MAX) {
        None => Ok(()),
        Some(number) => Err(DecodeError::Malformed(format!("{number} is too large for a counter"))),
    }
}

/// Encodes an operation for forwarding to the leader.
pub fn encode_envelope(envelope: &crate::Envelope) -> Bytes {
    encode_row(envelope).into()
}

/// Decodes what [`encode_envelope`] wrote.
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed or have an unsupported version.
pub fn decode_envelope(bytes: &[u8]) -> Result<crate::Envelope, DecodeError> {
    decode_row(bytes)
}

/// Encodes a reply for the node that forwarded the operation.
pub fn encode_reply(reply: &crate::RenderedReply) -> Bytes {
    encode_row(reply).into()
}

/// Decodes what [`encode_reply`] wrote.
///
/// # Errors
/// [`DecodeError`] if the bytes are malformed or have an unsupported version.
pub fn decode_reply(bytes: &[u8]) -> Result<crate::RenderedReply, DecodeError> {
    decode_row(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_of_an_older_format_is_refused_with_its_version() {
        assert_eq!(decode_row::<u8>(&[1, 7]), Err(DecodeError::Version { found: 1, known: ROW_VERSION }));
    }
}
