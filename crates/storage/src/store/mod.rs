//! The interface to the row store, an ordered key-value store for checkpoints. Its content can be rebuilt from the
//! snapshot files and the log.

mod keys;
pub(crate) mod pages;
mod sim;
mod sled;

pub(crate) use keys::{Key, parse_row_key, parts_of, row_key};
pub use sim::SimStore;
pub use sled::SledStore;
#[cfg(test)]
pub(crate) use sled::overwrite_pages;

use futures::future::BoxFuture;
use std::sync::Arc;
use thiserror::Error;

/// Maximum length of a value. It keeps sled's tree nodes small: sled puts large nodes in blob files, which it never
/// syncs.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a key.
pub const KEY_BYTES_MAX: usize = 4 << 10;

/// The failure of a store operation. After [`StoreError::Broken`] or [`StoreError::Closed`], the store must not be used
/// again.
#[derive(Debug, Error)]
pub enum StoreError {
    /// A value is longer than [`VALUE_BYTES_MAX`].
    #[error("a value of {len} bytes exceeds the limit of {VALUE_BYTES_MAX}")]
    ValueTooLarge {
        /// The length of the value in bytes.
        len: usize,
    },
    /// A key is longer than [`KEY_BYTES_MAX`].
    #[error("a key of {len} bytes exceeds the limit of {KEY_BYTES_MAX}")]
    KeyTooLarge {
        /// The length of the key in bytes.
        len: usize,
    },
    /// The database failed or is damaged.
    #[error("the row store failed: {reason}")]
    Broken {
        /// The error message of the database.
        reason: String,
    },
    /// An intact page of rows has a format that this binary does not know.
    #[error("the row store has a page in the unknown format {0}")]
    Version(u8),
    /// The store was closed or failed earlier.
    #[error("the row store is closed")]
    Closed,
}

/// The result of a store operation. If the future is dropped, the operation may or may not take effect.
pub type StoreFuture<T> = BoxFuture<'static, Result<T, StoreError>>;

/// A key and its new value. `None` deletes the key.
pub type Change = (Vec<u8>, Option<Vec<u8>>);

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// An ordered key-value store with atomic, durable batches.
pub trait Store: Send + Sync + 'static {
    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: Vec<u8>) -> StoreFuture<Option<Vec<u8>>>;

    /// Returns the first rows with `from <= key < to` in key order, up to a total of `bytes_max` bytes. The first row
    /// is returned even if it is larger than that, so an empty result means that the range is empty.
    fn scan(&self, from: Vec<u8>, to: Vec<u8>, bytes_max: usize) -> StoreFuture<Vec<Pair>>;

    /// Applies the changes atomically. Durable on return. If a key appears more than once, its last change wins.
    fn apply(&self, changes: Vec<Change>) -> StoreFuture<()>;

    /// Closes the store. Later calls fail.
    fn close(&self) -> StoreFuture<()>;
}

/// Opens, creates and moves aside the store at one location.
pub trait OpenStore: Send + Sync + 'static {
    /// Opens the store, or creates an empty one if none exists.
    fn open(&self) -> StoreFuture<Arc<dyn Store>>;

    /// Moves the store aside, so that the next [`OpenStore::open`] creates an empty one. Stores that were moved aside
    /// earlier are kept.
    fn set_aside(&self) -> StoreFuture<()>;

    /// Returns the number of stores that were moved aside and have not been deleted.
    fn count_aside(&self) -> StoreFuture<usize>;

    /// Deletes all stores that were moved aside. Call this only when the replicas on this node are known to be intact:
    /// until then, such a store may hold the only good copy of some data.
    fn remove_aside(&self) -> StoreFuture<()>;
}

pub(crate) fn broken(error: impl std::fmt::Display) -> StoreError {
    StoreError::Broken { reason: error.to_string() }
}

/// Collects the result of [`Store::scan`] from `rows`, which begin at its lower bound.
fn take_rows(
    rows: impl Iterator<Item = Result<Pair, StoreError>>,
    to: &[u8],
    bytes_max: usize,
) -> Result<Vec<Pair>, StoreError> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let (key, value) = row?;
        bytes += key.len() + value.len();
        if key.as_slice() >= to || (bytes > bytes_max && !taken.is_empty()) {
            break;
        }
        taken.push((key, value));
    }
    Ok(taken)
}

/// Rejects oversized keys and values.
fn check_sizes(changes: &[Change]) -> Result<(), StoreError> {
    for (key, value) in changes {
        if key.len() > KEY_BYTES_MAX {
            return Err(StoreError::KeyTooLarge { len: key.len() });
        }
        let len = value.as_ref().map_or(0, Vec::len);
        if len > VALUE_BYTES_MAX {
            return Err(StoreError::ValueTooLarge { len });
        }
    }
    Ok(())
}
