//! The text with which a client names a pulled message in a settle.

use quorate_machine::ConsumerToken;
use std::fmt;

/// One delivery of a message. It contains all that a commit needs, so no node keeps a table of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    /// Identifies the pull. It is of no use to another user.
    pub(crate) token: ConsumerToken,
    pub(crate) position: u64,
    pub(crate) attempt: u32,
}

impl Lease {
    /// Reverses `to_string`.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let lease = Self {
            token: u128::from_str_radix(text.get(..32)?, 16).ok()?.to_be_bytes(),
            position: u64::from_str_radix(text.get(32..48)?, 16).ok()?,
            attempt: u32::from_str_radix(text.get(48..)?, 16).ok()?,
        };

        (lease.to_string() == text).then_some(lease)
    }
}

impl fmt::Display for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}{:016x}{:08x}", u128::from_be_bytes(self.token), self.position, self.attempt)
    }
}
