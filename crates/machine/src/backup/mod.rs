//! Backup and restore of a shard.
//!
//! A backup contains the rows (key-value records) of the shard's state with all consumers detached: leased messages are
//! requeued, only the sessions of producers are included, and the records that locate payloads (*blocks*) do not refer
//! to log entries. Two shards with the same content therefore produce the same backup, whatever their logs, nodes and
//! consumers are. Backing up a restored shard reproduces the original backup.
//!
//! The [`ContentHash`] of a backup is the sum of the hashes of its rows. The source shard computes it from its rows,
//! and the restored shard from the rows that it has loaded and can encode identically.

mod entry;
mod hash;
mod restore;
mod rows;

pub use entry::{ExtractedEntry, SourceEntry};
pub use hash::ContentHash;
pub(crate) use restore::RestoreProgress;
pub use restore::{
    EncodedRow, NamespaceRestore, Restore, RestoreEntry, RestoreStep, RestoreToken, ShardHeader,
};
pub use rows::ShardBackup;
