//! A bounds-checked cursor for decoding, and the decoding error.

use bytes::{Buf, Bytes};

/// Why bytes from the disk or a peer could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends before the end of the named value.
    #[error("{0} is truncated")]
    Truncated(&'static str),
    /// The format version is unknown.
    #[error("{what} has format {found}, this version reads only {supported}")]
    Version {
        /// Name of the value being decoded.
        what: &'static str,
        /// The version in the input.
        found: u8,
        /// The only version that this binary reads.
        supported: u8,
    },
    /// A tag or flag has an unknown value.
    #[error("{what} has the unknown tag {found}")]
    UnknownTag {
        /// Name of the value being decoded.
        what: &'static str,
        /// The tag.
        found: u8,
    },
    /// The input continues after the end of the value.
    #[error("{what} has {bytes} trailing bytes")]
    Trailing {
        /// Name of the value being decoded.
        what: &'static str,
        /// Number of trailing bytes.
        bytes: usize,
    },
    /// The named value is invalid, for example a voter that is not a member.
    #[error("{0} is invalid")]
    Invalid(&'static str),
}

/// A cursor over bytes from the disk or a peer. Reading past the end is an error, never a panic.
pub(super) struct Input {
    what: &'static str,
    rest: Bytes,
}

/// Decodes a whole value: checks that the first byte is the `supported` version, calls `read`, and checks that no input
/// is left. `what` names the value in errors.
pub(super) fn decode<T>(
    what: &'static str,
    bytes: Bytes,
    supported: u8,
    read: impl FnOnce(&mut Input) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut input = Input { what, rest: bytes };
    let found = input.u8()?;
    if found != supported {
        return Err(DecodeError::Version { what, found, supported });
    }
    let value = read(&mut input)?;
    match input.rest.len() {
        0 => Ok(value),
        bytes => Err(DecodeError::Trailing { what, bytes }),
    }
}

impl Input {
    pub(super) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.rest.try_get_u8().map_err(|_| DecodeError::Truncated(self.what))
    }

    pub(super) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.rest.try_get_u64_le().map_err(|_| DecodeError::Truncated(self.what))
    }

    pub(super) fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(self.unknown_tag(found)),
        }
    }

    /// Reads `len` bytes without copying.
    pub(super) fn bytes(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        (len <= self.rest.len()).then(|| self.rest.split_to(len)).ok_or(DecodeError::Truncated(self.what))
    }

    /// Reads a `u32` count of items, and checks that at least `bytes_each` bytes remain per item. This limits what a
    /// decoder allocates to a multiple of the input size.
    pub(super) fn count(&mut self, bytes_each: usize) -> Result<usize, DecodeError> {
        let count = self.rest.try_get_u32_le().ok().and_then(|count| usize::try_from(count).ok());
        let fits = |count: &usize| count.saturating_mul(bytes_each) <= self.rest.len();
        count.filter(fits).ok_or(DecodeError::Truncated(self.what))
    }

    pub(super) fn unknown_tag(&self, found: u8) -> DecodeError {
        DecodeError::UnknownTag { what: self.what, found }
    }

    pub(super) fn invalid(&self) -> DecodeError {
        DecodeError::Invalid(self.what)
    }
}
