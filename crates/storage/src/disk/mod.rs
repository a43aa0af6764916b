//! The interface to the file system. The log, the snapshots and the checksummed files use only these traits, so that
//! tests can simulate lost writes, torn writes and I/O errors.

mod closer;
mod commits;
mod os;
mod rng;
mod sim;
mod sim_files;
mod thread_pool;
pub(crate) mod unreadable;

pub use os::{DiskOpenError, OsDisk};
pub(crate) use rng::{Rng, wait_for_latency};
pub use sim::SimDisk;

use bytes::Bytes;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;

/// The page size in bytes to which a commit may pad its write. See [`DiskFile::commit_at`].
pub(crate) const COMMIT_PAGE_BYTES: u64 = commits::PAGE as u64;

/// The future of a disk operation. It borrows nothing. If it is dropped, the operation may still take effect.
pub type DiskFuture<T> = BoxFuture<'static, io::Result<T>>;

/// A blocking write that has not been performed yet.
pub type DeferredWrite = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// One data directory. Paths are relative to it and use `/`.
///
/// A change is durable only after a sync. [`DiskFile::sync`] or [`DiskFile::commit_at`] makes a file's content durable,
/// and [`Disk::sync_dir`] on its directory makes its name durable.
pub trait Disk: Send + Sync + 'static {
    /// Returns the sorted names of the files and directories in `dir`. `""` is the data directory itself.
    fn list(&self, dir: &str) -> DiskFuture<Vec<String>>;

    /// Opens a file for reading and writing. If `create` is set, a missing file is created.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist and `create` is not set.
    fn open(&self, path: &str, create: bool) -> DiskFuture<Arc<dyn DiskFile>>;

    /// Creates a directory and its parents. Succeeds if the directory already exists.
    fn create_dir(&self, path: &str) -> DiskFuture<()>;

    /// Unlinks a file.
    fn remove(&self, path: &str) -> DiskFuture<()>;

    /// Renames a file or a directory. An existing file with the new name is replaced.
    fn rename(&self, from: &str, to: &str) -> DiskFuture<()>;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &str) -> DiskFuture<()>;

    /// Returns the free space in bytes.
    fn free_bytes(&self) -> DiskFuture<u64>;

    /// Returns the size of the file system in bytes.
    fn total_bytes(&self) -> DiskFuture<u64>;

    /// Returns an unguessable random number for the salt of a log segment. A simulated disk derives it from its seed.
    fn random(&self) -> u64;
}

/// An open file. Every handle of a file sees the same bytes.
pub trait DiskFile: Send + Sync + 'static {
    /// Returns the length of the file in bytes.
    fn size(&self) -> DiskFuture<u64>;

    /// Reads `len` bytes at `offset`, or fewer if the file ends earlier.
    fn read_at(&self, offset: u64, len: usize) -> DiskFuture<Bytes>;

    /// Writes all of `bytes` at `offset`, extending the file when needed.
    fn write_at(&self, offset: u64, bytes: Bytes) -> DiskFuture<()>;

    /// Performs a *commit*: writes `parts` consecutively at `offset` and syncs. This is one operation so that each
    /// write to the log switches threads only once. It takes several parts so that large buffers need not be copied.
    /// All references to the parts are dropped before the future completes.
    ///
    /// Use commits only to append. A commit may write zeros after the parts up to the end of their last 4,096-byte
    /// page, which can extend the file. The next commit may rewrite that page from a cached copy, so no other write may
    /// change the page in between.
    fn commit_at(&self, offset: u64, parts: Vec<Bytes>) -> DiskFuture<()> {
        self.commit_then(offset, parts, Box::new(|| Ok(())))
    }

    /// Like [`DiskFile::commit_at`], but also performs `next` once the sync has succeeded, without another switch of
    /// threads.
    fn commit_then(&self, offset: u64, parts: Vec<Bytes>, next: DeferredWrite) -> DiskFuture<()>;

    /// Prepares a write for [`DiskFile::commit_then`]. The write is not synced.
    fn defer_write(&self, offset: u64, bytes: Bytes) -> DeferredWrite;

    /// Makes the content of the file durable (`fdatasync`).
    ///
    /// # Errors
    /// The error kind is never `StorageFull`, which callers may treat as harmless. A sync that runs out of space (on a
    /// thin volume, NFS or btrfs) has lost earlier writes. The same applies to the sync of a commit.
    fn sync(&self) -> DiskFuture<()>;

    /// Shortens the file to `len` bytes, or extends it with zeros.
    fn truncate(&self, len: u64) -> DiskFuture<()>;
}

/// Converts the error of a failed sync so that its kind is not `StorageFull`. See [`DiskFile::sync`].
fn sync_error(error: io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::StorageFull { io::Error::other(error) } else { error }
}
