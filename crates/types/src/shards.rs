//! The mapping from topics and message keys to the shards of a virtual host. It is a fixed hash, so clients can compute
//! it.
//!
//! Each topic has a *home shard*, chosen by its name. A topic that is *spread by key* exists on all shards, and each
//! message is stored on the shard of its key.

use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_128;

/// The number of shards of a virtual host. It cannot change after the virtual host is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u32")]
pub struct Shards(u32);

/// The number of shards is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a virtual host cannot have {0} shards: choose 1 to {max}", max = Shards::MAX)]
pub struct ShardsError(pub u32);

impl Shards {
    /// Maximum shards per virtual host. 16 shards are enough to saturate three 12-core nodes. Every further shard costs
    /// heartbeats, memory and elections on three nodes, and one more connection per consumer.
    pub const MAX: u32 = 16;
    /// A single shard, the default.
    pub const ONE: Self = Self(1);

    /// Validates a shard count.
    ///
    /// # Errors
    /// [`ShardsError`] if `count` is 0 or greater than [`Self::MAX`].
    pub const fn new(count: u32) -> Result<Self, ShardsError> {
        if count == 0 || count > Self::MAX { Err(ShardsError(count)) } else { Ok(Self(count)) }
    }

    /// Returns the number of shards.
    #[must_use]
    pub const fn count(self) -> u32 {
        self.0
    }

    /// Returns whether there is more than one shard.
    #[must_use]
    pub const fn is_sharded(self) -> bool {
        self.0 > 1
    }

    /// Returns the shard numbers, which start at 0.
    #[must_use]
    pub fn numbers(self) -> std::ops::Range<u32> {
        0..self.0
    }

    /// Returns the shard for `bytes`: the low 64 bits of their XXH3-128 hash (seed 0), modulo the number of shards.
    #[must_use]
    pub fn shard_for_bytes(self, bytes: &[u8]) -> u32 {
        let hash = xxh3_128(bytes) & u128::from(u64::MAX);
        self.shard_for_hash(u64::try_from(hash).unwrap_or_default())
    }

    /// Returns the shard for the low 64 bits of an XXH3-128 hash.
    #[must_use]
    pub fn shard_for_hash(self, hash: u64) -> u32 {
        u32::try_from(hash % u64::from(self.0)).unwrap_or_default()
    }

    /// Returns the home shard of a topic, which stores all of its messages unless the topic is spread by key.
    #[must_use]
    pub fn home_shard(self, topic: &str) -> u32 {
        if self.is_sharded() { self.shard_for_bytes(topic.as_bytes()) } else { 0 }
    }

    /// Returns the shard for a message key of a spread topic. Returns `None` for the empty key: any shard will do.
    #[must_use]
    pub fn shard_for_key(self, key: &[u8]) -> Option<u32> {
        (!key.is_empty()).then(|| self.shard_for_bytes(key))
    }

    /// Returns all shards in the order in which a change to a topic is applied. The home shard is first, because its
    /// state of the topic is authoritative. A topic is deleted in the reverse order.
    pub fn home_first(self, topic: &str) -> impl DoubleEndedIterator<Item = u32> + use<> {
        let home = self.home_shard(topic);
        std::iter::once(home).chain(self.numbers().filter(move |shard| *shard != home))
    }
}

impl TryFrom<u32> for Shards {
    type Error = ShardsError;

    fn try_from(count: u32) -> Result<Self, ShardsError> {
        Self::new(count)
    }
}

/// Identifies one shard within its virtual host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardPlace {
    /// The shard's number, starting at 0.
    pub shard: u32,
    /// The number of shards in the virtual host.
    pub shards: Shards,
}

impl ShardPlace {
    /// The shard of a virtual host that has only one.
    pub const ONLY: Self = Self { shard: 0, shards: Shards::ONE };

    /// Returns whether this is the home shard of `topic`.
    #[must_use]
    pub fn is_home_of(self, topic: &str) -> bool {
        self.shards.home_shard(topic) == self.shard
    }
}

impl Default for ShardPlace {
    fn default() -> Self {
        Self::ONLY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expected values come from the reference implementation (xxHash 0.8), `XXH3_128bits("orders", 6).low64` and so
    /// on. Clients in other languages rely on them.
    #[test]
    fn shard_mapping_is_stable() {
        let four = Shards::new(4).unwrap();
        let homes = ["orders", "invoices", "dead", "t"].map(|topic| four.home_shard(topic));
        assert_eq!(homes, [1, 2, 1, 1]);
        assert_eq!(four.shard_for_key(b"customer-7"), Some(3));
        assert_eq!(four.shard_for_key(b""), None);
    }

    #[test]
    fn home_first_lists_every_shard_starting_with_the_home() {
        assert!(ShardPlace::ONLY.is_home_of("orders"));
        assert_eq!([Shards::new(0), Shards::new(17)], [Err(ShardsError(0)), Err(ShardsError(17))]);
        let five = Shards::new(5).unwrap();
        let order: Vec<u32> = five.home_first("orders").collect();
        assert_eq!(order[0], five.home_shard("orders"));
        let mut sorted = order;
        sorted.sort_unstable();
        assert_eq!(sorted, [0, 1, 2, 3, 4]);
    }
}
