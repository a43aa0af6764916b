//! The hash of a virtual host's content, which verifies that a restore is complete.
//!
//! It is a sum over rows, so each restore step can add its own rows and no log entry has to read the whole virtual host.

use serde::{Deserialize, Serialize};
use std::fmt;
use xxhash_rust::xxh3::Xxh3;

/// The 128-bit sum of the hashes of a backup's rows. It does not depend on the order of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentHash(u64, u64);

impl ContentHash {
    /// Length of the result of [`Self::to_bytes`].
    pub const BYTES: usize = 16;

    /// Adds a row. Key and value need no separator, because the first byte of a key determines its length.
    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = Xxh3::new();
        hasher.update(key);
        hasher.update(value);
        *self = Self::from_sum(self.sum().wrapping_add(hasher.digest128()));
    }

    /// Encodes the hash for storage and transmission.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        self.sum().to_be_bytes()
    }

    /// Decodes the result of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self::from_sum(u128::from_be_bytes(bytes))
    }

    fn from_sum(sum: u128) -> Self {
        let half = |half: u128| u64::try_from(half & u128::from(u64::MAX)).unwrap_or_default();
        Self(half(sum >> 64), half(sum))
    }

    fn sum(self) -> u128 {
        (u128::from(self.0) << 64) | u128::from(self.1)
    }
}

impl fmt::Display for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_depends_on_the_rows_but_not_on_their_order() {
        let of = |rows: &[(&[u8], &[u8])]| {
            let mut hash = ContentHash::default();
            rows.iter().for_each(|(key, value)| hash.add(key, value));
            hash
        };
        let [one, other]: [(&[u8], &[u8]); 2] = [(b"a", b"1"), (b"b", b"2")];
        assert_eq!(of(&[one, other]), of(&[other, one]));
        assert_ne!(of(&[one]), of(&[one, one]));
        assert_ne!(of(&[one]), of(&[(b"a", b"2")]));
        let hash = of(&[one, other]);
        assert_eq!(ContentHash::from_bytes(hash.to_bytes()), hash);
        assert_eq!(hash.to_string().len(), 32);
    }
}
