//! The error types of this crate.

use crate::envelope::Malformed;
use crate::formats::NewerFormat;
use crate::store::StoreError;
use quorate_types::{GroupId, LogId};
use std::io;
use std::sync::Arc;
use thiserror::Error;

/// The result of a storage operation.
pub(crate) type Result<T, E = StorageError> = std::result::Result<T, E>;

/// The failure of a storage operation. [`StorageError::NotNext`], [`StorageError::TooLarge`], [`StorageError::Lost`] and
/// [`StorageError::MissingBlock`] are *refusals*: only that call fails. [`StorageError::Closed`] means that the storage
/// was closed or the group was removed. All other errors are *fatal*: the storage stops permanently and the node must
/// exit.
#[derive(Debug, Error)]
pub enum StorageError {
    /// A file system call failed. It is never retried, because the contents of the disk are unknown after a failed
    /// sync.
    #[error("{operation} {path}: {source}")]
    Io {
        /// The operation that failed, such as "opening".
        operation: &'static str,
        /// The file, relative to the data directory.
        path: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// Data that was written durably is damaged.
    #[error("{path} is damaged at byte {offset}: {reason}")]
    Corrupt {
        /// The file, relative to the data directory.
        path: String,
        /// The byte offset of the damage in the file.
        offset: u64,
        /// The check that failed.
        reason: Malformed,
    },
    /// The row store failed. It is rebuilt at the next start.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// A row or the checkpoint metadata of a group could not be decoded. The store is rebuilt at the next start.
    #[error("the rows of group {group} are damaged: {reason}")]
    Rows {
        /// The group.
        group: GroupId,
        /// The check that failed.
        reason: Malformed,
    },
    /// An appended entry does not directly follow the last entry of the log.
    #[error("group {group}: cannot append entry {got}: the next index is {expected}")]
    NotNext {
        /// The group.
        group: GroupId,
        /// The next index of the log.
        expected: u64,
        /// The index of the appended entry.
        got: u64,
    },
    /// A record, a row key or checkpoint metadata exceeds its size limit.
    #[error("group {group}: {what} of {len} bytes exceeds the limit of {max}")]
    TooLarge {
        /// The group.
        group: GroupId,
        /// A description of the oversized item, such as "an entry".
        what: &'static str,
        /// The length of the item in bytes.
        len: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// A snapshot cannot be installed because it needs a block that is not in the log and was not received.
    #[error("group {group}: the snapshot at {last} needs the block of entry {index}, which is missing")]
    MissingBlock {
        /// The group.
        group: GroupId,
        /// The last entry of the snapshot.
        last: LogId,
        /// The index of the entry whose block is missing.
        index: u64,
    },
    /// An entry is damaged on this disk, and no replica has an intact copy.
    #[error(
        "entry {index} of group {group} is damaged on the disk, and no node has a copy of its messages: see `quorate cluster status`"
    )]
    Lost {
        /// The group.
        group: GroupId,
        /// The index of the entry.
        index: u64,
    },
    /// A background task panicked, possibly while it was changing stored data.
    #[error("a storage task panicked: see the log for details")]
    Panicked,
    /// The storage was stopped by the given earlier error.
    #[error("the storage has stopped: {0}")]
    Stopped(Arc<StorageError>),
    /// [`Storage::close`](crate::Storage::close) was called, or the group was removed.
    #[error("the storage is closed")]
    Closed,
}

impl StorageError {
    /// Returns true if only the call has failed. The storage remains usable.
    pub fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::NotNext { .. } | Self::TooLarge { .. } | Self::MissingBlock { .. } | Self::Lost { .. }
        )
    }
}

/// Returns a function that adds the operation and the path to an I/O error.
pub(crate) fn io(operation: &'static str, path: &str) -> impl FnOnce(io::Error) -> StorageError {
    let path = path.to_owned();
    move |source| StorageError::Io { operation, path, source }
}

/// Refuses an item of `group` that is longer than `max` bytes.
pub(crate) fn check_len(group: GroupId, what: &'static str, len: usize, max: usize) -> Result<()> {
    if len > max { Err(StorageError::TooLarge { group, what, len, max }) } else { Ok(()) }
}

/// Returns the error for damage at `offset` of a file.
pub(crate) fn corrupt(path: &str, offset: u64, reason: Malformed) -> StorageError {
    StorageError::Corrupt { path: path.to_owned(), offset, reason }
}

/// The failure to open a data directory.
#[derive(Debug, Error)]
pub enum OpenError {
    /// Reading or writing the directory failed, or confirmed data is damaged. After damage, the data must be moved
    /// aside with [`set_aside`](crate::set_aside) and the node must rejoin as a learner.
    #[error("{0}")]
    Storage(#[from] StorageError),
    /// The files are inconsistent with each other: confirmed data is missing.
    #[error("the data of group {group} is incomplete: {reason}")]
    Incomplete {
        /// The group.
        group: GroupId,
        /// A description of the missing data.
        reason: &'static str,
    },
    /// A file of the log is missing, so the node may have forgotten entries or votes.
    #[error("the log is incomplete: {reason} ({path})")]
    LogLost {
        /// The file or directory.
        path: &'static str,
        /// A description of the missing part.
        reason: &'static str,
    },
    /// The directory was written by a newer version.
    #[error(transparent)]
    Newer(#[from] NewerFormat),
}

impl From<StoreError> for OpenError {
    fn from(error: StoreError) -> Self {
        Self::Storage(error.into())
    }
}

impl OpenError {
    /// Returns true if confirmed data is damaged or missing, so that this node must be rebuilt from the other nodes.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Incomplete { .. } | Self::LogLost { .. } => true,
            // Data of a newer version has a valid checksum, and that version can still use it.
            Self::Storage(StorageError::Corrupt { reason, .. }) => !matches!(reason, Malformed::Version(_)),
            Self::Storage(_) | Self::Newer(_) => false,
        }
    }
}
