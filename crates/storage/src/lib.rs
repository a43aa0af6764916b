//! The on-disk data of a node: the segmented log, the row store and the snapshot files.
//!
//! The log holds the Raft entries of all groups, and with them every confirmed message. The row store holds the state
//! machine's state as of the last checkpoint. It can be rebuilt from a snapshot and the log. The consensus layer uses
//! [`Storage`], and one [`GroupStorage`] for each group.
//!
//! All I/O goes through two traits, [`Disk`] and [`Store`]. Each has a production implementation ([`OsDisk`],
//! [`SledStore`]) and a simulated one ([`SimDisk`], [`SimStore`]) that loses unsynced data in a simulated crash.
//!
//! Disk space is reclaimed in five steps. Each step is durable before the next begins, so a power cut at any moment is
//! safe:
//!
//! 1. A checkpoint is written to the row store.
//! 2. A snapshot file is written.
//! 3. The log is purged up to the snapshot.
//! 4. The remaining live entries of an old segment are relocated (copied to the end of the log).
//! 5. The segment is retired (deleted, or kept as a spare for reuse).

mod data_directory;
mod departed_groups;
mod disk;
mod envelope;
mod error;
pub mod file;
mod formats;
#[cfg(test)]
mod frozen_formats;
#[cfg(test)]
mod fuzz;
mod group_rows;
mod group_storage;
mod log;
mod open;
mod options;
mod shared;
mod snapshot;
mod stats;
mod storage;
mod store;

pub use data_directory::{STORE_DIR, check_log_exists, has_data, mark_damaged, set_aside, unused_aside_name};
pub use disk::{DeferredWrite, Disk, DiskFile, DiskFuture, DiskOpenError, OsDisk, SimDisk};
pub use envelope::Malformed;
pub use error::{OpenError, StorageError};
pub use formats::{NewerFormat, check_file_format, check_formats};
pub use group_storage::{Checkpoint, GroupStorage, Recovered};
pub use log::record::BODY_BYTES_MAX;
pub use log::{DamagedEntry, DurableCallback, FoundEntry, Log, Record};
pub use options::StorageOptions;
pub use snapshot::{Row, StoredSnapshot};
pub use stats::{SYNC_BUCKETS_US, StorageStats};
pub use storage::{DiscardedEntries, Storage};
pub use store::{
    Change, KEY_BYTES_MAX, OpenStore, Pair, SimStore, SledStore, Store, StoreError, StoreFuture,
    VALUE_BYTES_MAX,
};
