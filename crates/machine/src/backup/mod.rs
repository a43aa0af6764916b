//! Backup and restore of a virtual host.
//!
//! A backup contains the message payloads and the rows (key-value records) of the virtual host's state. The rows do not depend
//! on the virtual host's consumers, nodes or log indexes:
//!
//! - All consumers are detached, and their leased messages are requeued.
//! - Only the sessions of producers are included.
//! - The row of a topic block omits the index of the log entry that holds the payloads.
//!
//! Backing up a restored virtual host therefore reproduces the rows of the original backup, until the virtual host begins its
//! new timeline.
//!
//! The [`crate::ContentHash`] of a backup is the sum of the hashes of its rows. The source virtual host computes it from the rows
//! that it exports, and the restored virtual host from the rows that it loads. Equal hashes show that the restore is complete.

mod entry;
mod restore;
mod rows;

pub use entry::ExtractedEntry;
pub use rows::VhostBackup;
