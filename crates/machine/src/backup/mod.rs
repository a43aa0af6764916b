//! Backup and restore of a shard.
//!
//! A backup contains the message payloads and the rows (key-value records) of the shard's state. The rows do not depend
//! on the shard's consumers, nodes or log indexes:
//!
//! - All consumers are detached, and their leased messages are requeued.
//! - Only the sessions of producers are included.
//! - The row of a topic block omits the index of the log entry that holds the payloads.
//!
//! Backing up a restored shard therefore reproduces the rows of the original backup, until the shard begins its new timeline.
//!
//! The [`crate::ContentHash`] of a backup is the sum of the hashes of its rows. The source shard computes it from the rows
//! that it exports, and the restored shard from the rows that it loads. Equal hashes show that the restore is complete.

mod entry;
mod restore;
mod rows;

pub use entry::ExtractedEntry;
pub use rows::ShardBackup;
