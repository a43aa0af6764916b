//! Errors of backup and restore.

use crate::error::CallError;
use quorate_types::Refusal;
use thiserror::Error;

/// The advice for a backup with a format that no release has.
const BEFORE_FIRST_RELEASE: &str = "a version of quorate before 0.1.0 has written it. Restore it with that version, and move the data \
    with `quorate definitions export` and `quorate export`: see \"Data from before 0.1.0\" in docs/operations/backup.md";

/// A backup file is invalid, or cannot be read or written.
#[derive(Debug, Error)]
pub enum FormatError {
    /// The file does not start with the expected magic bytes.
    #[error("this is not a Quorate backup")]
    NotABackup,
    /// A version of Quorate with another format wrote the file.
    #[error(
        "the backup has format {found}, but this version supports format {known}: {}",
        if found > known { "use a newer quorate" } else { BEFORE_FIRST_RELEASE }
    )]
    Version {
        /// The format version of the file.
        found: u32,
        /// The format version that this library supports.
        known: u32,
    },
    /// The file ends before its end frame.
    #[error("the backup is truncated after {frames} frames")]
    Truncated {
        /// Number of complete frames.
        frames: u64,
    },
    /// A frame is corrupt or out of place.
    #[error("frame {frame} of the backup is damaged: {what}")]
    Damaged {
        /// Index of the frame, counted from 0.
        frame: u64,
        /// Description of the damage.
        what: &'static str,
    },
    /// Reading or writing the file failed.
    #[error("cannot read or write the backup: {0}")]
    Io(#[from] std::io::Error),
}

/// Why a backup failed.
#[derive(Debug, Error)]
pub enum BackupError {
    /// A call was refused or timed out.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The stream of a virtual host was interrupted. The partial backup is unusable.
    #[error("the backup of virtual host {vhost} was interrupted: {last}; take the backup again")]
    Interrupted {
        /// The virtual host that was being backed up.
        vhost: String,
        /// The error that ended the stream.
        last: Refusal,
    },
    /// The backup could not be written.
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// Why a restore failed.
#[derive(Debug, Error)]
pub enum RestoreError {
    /// The backup is invalid or incomplete.
    #[error("{0}; nothing is restored")]
    Format(#[from] FormatError),
    /// A call was refused or timed out.
    #[error(transparent)]
    Call(#[from] CallError),
    /// A requested virtual host is not in the backup.
    #[error("the backup has no virtual host {0}")]
    Missing(String),
    /// The content hash of a restored virtual host differs from the hash in the backup.
    #[error("virtual host {vhost} has content hash {restored}, expected {copied}; nothing is restored")]
    HashMismatch {
        /// The virtual host that was being restored.
        vhost: String,
        /// The hash in the backup.
        copied: String,
        /// The hash of the restored virtual host.
        restored: String,
    },
}
