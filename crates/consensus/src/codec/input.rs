//! A bounds-checked cursor for decoding, and the decoding error.

use bytes::{Buf, Bytes};
use quorate_types::{Incarnation, LogId, NodeId, Voter};

/// Why bytes from the disk or a peer could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends too early.
    #[error("{what} is truncated")]
    Truncated {
        /// Name of the value being decoded.
        what: &'static str,
    },
    /// The format version is unknown.
    #[error("{what} has format {found}, this version reads up to {supported}")]
    Version {
        /// Name of the value being decoded.
        what: &'static str,
        /// The version in the input.
        found: u8,
        /// The newest supported version.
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
    /// The value is invalid, for example a string that is not UTF-8 or a voter without an address.
    #[error("{what} is invalid")]
    Invalid {
        /// Name of the value being decoded.
        what: &'static str,
    },
}

/// A cursor over received bytes that can fail but never panics.
pub(crate) struct Input {
    what: &'static str,
    rest: Bytes,
}

impl Input {
    /// Starts decoding, and checks that the first byte is the `supported` version. `what` names the value in errors.
    pub(crate) fn versioned(what: &'static str, bytes: Bytes, supported: u8) -> Result<Self, DecodeError> {
        let mut input = Self { what, rest: bytes };
        match input.u8()? {
            found if found == supported => Ok(input),
            found => Err(DecodeError::Version { what, found, supported }),
        }
    }

    fn ensure_remaining(&self, bytes: usize) -> Result<(), DecodeError> {
        if self.rest.remaining() < bytes { Err(DecodeError::Truncated { what: self.what }) } else { Ok(()) }
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.ensure_remaining(1)?;
        Ok(self.rest.get_u8())
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.ensure_remaining(4)?;
        Ok(self.rest.get_u32_le())
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.ensure_remaining(8)?;
        Ok(self.rest.get_u64_le())
    }

    pub(crate) fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            found => Err(self.unknown_tag(found)),
        }
    }

    /// Reads `len` bytes without copying.
    pub(crate) fn bytes(&mut self, len: usize) -> Result<Bytes, DecodeError> {
        self.ensure_remaining(len)?;
        Ok(self.rest.split_to(len))
    }

    /// Reads a count of items, and checks that at least `bytes_each` bytes remain per item. This limits what a decoder
    /// allocates to a multiple of the input size.
    pub(crate) fn count(&mut self, bytes_each: usize) -> Result<usize, DecodeError> {
        let count = usize::try_from(self.u32()?).map_err(|_| DecodeError::Truncated { what: self.what })?;
        self.ensure_remaining(count.saturating_mul(bytes_each))?;
        Ok(count)
    }

    pub(crate) fn voter(&mut self) -> Result<Voter, DecodeError> {
        Ok(Voter { node: NodeId::new(self.u64()?), incarnation: Incarnation::new(self.u64()?) })
    }

    pub(crate) fn log_id(&mut self) -> Result<LogId, DecodeError> {
        Ok(LogId { term: self.u64()?, index: self.u64()? })
    }

    pub(crate) fn option<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.flag()? { read(self).map(Some) } else { Ok(None) }
    }

    pub(crate) fn unknown_tag(&self, found: u8) -> DecodeError {
        DecodeError::UnknownTag { what: self.what, found }
    }

    pub(crate) fn invalid(&self) -> DecodeError {
        DecodeError::Invalid { what: self.what }
    }

    /// Checks that no input is left.
    pub(crate) fn end(self) -> Result<(), DecodeError> {
        match self.rest.remaining() {
            0 => Ok(()),
            bytes => Err(DecodeError::Trailing { what: self.what, bytes }),
        }
    }
}
