//! The production implementation of [`Disk`]: a directory in the operating system's file system.

use super::closer::{CloseGuard, Closer};
use super::commits::Committer;
use super::thread_pool::ThreadPool;
use super::{DeferredWrite, Disk, DiskFile, DiskFuture, sync_error};
use bytes::Bytes;
use parking_lot::Mutex;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use thiserror::Error;

/// The file that a process locks exclusively while it uses the directory.
pub(super) const LOCK: &str = "LOCK";
/// Number of threads for reads, background writes and directory operations. With two, a long write of zeros does not
/// delay a read.
const GENERAL_THREADS: usize = 2;

/// The failure to open and lock a data directory.
#[derive(Debug, Error)]
pub enum DiskOpenError {
    /// Another process has locked the directory.
    #[error(
        "data directory {path} is in use by another process (its LOCK file is held): stop that process or choose another directory"
    )]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// A file system call failed.
    #[error(
        "cannot use data directory {path}: {source}. The user of this process must be able to write it: run `chown -R {user} DIRECTORY`, or choose another directory. For a container, run that on the host's directory, or use a named volume",
        user = rustix::process::geteuid().as_raw()
    )]
    Io {
        /// The directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
}

/// A data directory that is locked by this process. Blocking calls run on dedicated threads.
///
/// Commits ([`DiskFile::commit_at`]) have their own thread, so a write to the log never waits for a read.
#[derive(Clone)]
pub struct OsDisk {
    inner: Arc<Inner>,
}

struct Inner {
    root: PathBuf,
    commit_thread: ThreadPool,
    /// The write buffer and the cached file handles of commits. Only the commit thread uses them.
    committer: Arc<Mutex<Committer>>,
    general_pool: ThreadPool,
    closer: Closer,
}

impl OsDisk {
    /// Locks the directory, creating it if necessary. The lock is held until all clones and all open files are dropped
    /// and all calls have finished.
    ///
    /// # Errors
    /// [`DiskOpenError::Locked`] if another process holds the lock.
    pub fn open(root: impl AsRef<Path>) -> Result<Self, DiskOpenError> {
        let root = root.as_ref().to_path_buf();
        let io_error = |source| DiskOpenError::Io { path: root.clone(), source };
        fs::create_dir_all(&root).map_err(io_error)?;
        let lock = try_lock(open_file(&root.join(LOCK), true).map_err(io_error)?, &root)?;
        // The pools and their jobs own the lock, so the directory stays locked until the last call has finished.
        let lock = Arc::new(lock);
        let commit_thread = ThreadPool::start("quorate-commit", 1, Arc::clone(&lock)).map_err(io_error)?;
        let general_pool = ThreadPool::start("quorate-disk", GENERAL_THREADS, lock).map_err(io_error)?;
        let committer = Arc::default();
        let closer = Closer::start().map_err(io_error)?;

        Ok(Self { inner: Arc::new(Inner { root, commit_thread, committer, general_pool, closer }) })
    }

    /// Runs `call` on the general thread pool, with `path` resolved against the data directory.
    fn run_on_path<T, F>(&self, path: &str, call: F) -> DiskFuture<T>
    where
        T: Send + 'static,
        F: FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    {
        let path = self.inner.root.join(path);
        self.inner.general_pool.call(move || call(path))
    }
}

impl Disk for OsDisk {
    fn list(&self, dir: &str) -> DiskFuture<Vec<String>> {
        self.run_on_path(dir, |path| {
            let mut names = Vec::new();
            for entry in fs::read_dir(path)? {
                // Quorate creates only UTF-8 names, so other names can be ignored.
                names.extend(entry?.file_name().into_string().ok());
            }
            names.sort();
            Ok(names)
        })
    }

    fn open(&self, path: &str, create: bool) -> DiskFuture<Arc<dyn DiskFile>> {
        let inner = Arc::clone(&self.inner);
        self.run_on_path(path, move |path| {
            let file = Arc::new(open_file(&path, create)?);
            Ok(Arc::new(OsFile { _close: inner.closer.guard(&file), file, inner }) as Arc<dyn DiskFile>)
        })
    }

    fn create_dir(&self, path: &str) -> DiskFuture<()> {
        self.run_on_path(path, fs::create_dir_all)
    }

    fn remove(&self, path: &str) -> DiskFuture<()> {
        self.run_on_path(path, fs::remove_file)
    }

    fn rename(&self, from: &str, to: &str) -> DiskFuture<()> {
        let to = self.inner.root.join(to);
        self.run_on_path(from, move |from| fs::rename(from, to))
    }

    fn sync_dir(&self, dir: &str) -> DiskFuture<()> {
        self.run_on_path(dir, |path| File::open(path)?.sync_all())
    }

    fn free_bytes(&self) -> DiskFuture<u64> {
        self.run_on_path("", |path| {
            let stats = rustix::fs::statvfs(path)?;
            // `f_bavail` excludes the blocks that are reserved for root.
            Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
        })
    }

    fn total_bytes(&self) -> DiskFuture<u64> {
        self.run_on_path("", |path| {
            let stats = rustix::fs::statvfs(path)?;
            Ok(stats.f_blocks.saturating_mul(stats.f_frsize))
        })
    }

    fn random(&self) -> u64 {
        // `RandomState` is seeded by the operating system.
        RandomState::new().hash_one(&self.inner.root)
    }
}

struct OsFile {
    file: Arc<File>,
    inner: Arc<Inner>,
    /// Declared after `file`, so that it holds the last reference.
    _close: CloseGuard,
}

impl DiskFile for OsFile {
    fn size(&self) -> DiskFuture<u64> {
        let file = Arc::clone(&self.file);
        self.inner.general_pool.call(move || Ok(file.metadata()?.len()))
    }

    fn read_at(&self, offset: u64, len: usize) -> DiskFuture<Bytes> {
        let file = Arc::clone(&self.file);
        self.inner.general_pool.call(move || {
            let mut bytes = vec![0; len];
            let filled = read_up_to(&file, offset, &mut bytes)?;
            bytes.truncate(filled);
            Ok(Bytes::from(bytes))
        })
    }

    fn write_at(&self, offset: u64, bytes: Bytes) -> DiskFuture<()> {
        let file = Arc::clone(&self.file);
        self.inner.general_pool.call(move || file.write_all_at(&bytes, offset))
    }

    fn commit_then(&self, offset: u64, parts: Vec<Bytes>, next: DeferredWrite) -> DiskFuture<()> {
        let file = Arc::clone(&self.file);
        let committer = Arc::clone(&self.inner.committer);
        self.inner.commit_thread.call(move || {
            committer.lock().commit(&file, offset, &parts)?;
            next()
        })
    }

    fn defer_write(&self, offset: u64, bytes: Bytes) -> DeferredWrite {
        let file = Arc::clone(&self.file);
        Box::new(move || file.write_all_at(&bytes, offset))
    }

    fn sync(&self) -> DiskFuture<()> {
        let file = Arc::clone(&self.file);
        self.inner.general_pool.call(move || file.sync_data().map_err(sync_error))
    }

    fn truncate(&self, len: u64) -> DiskFuture<()> {
        let file = Arc::clone(&self.file);
        self.inner.general_pool.call(move || file.set_len(len))
    }
}

/// Locks the `LOCK` file of the directory `root`.
fn try_lock(file: File, root: &Path) -> Result<File, DiskOpenError> {
    let path = root.to_owned();
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(DiskOpenError::Locked { path }),
        Err(TryLockError::Error(source)) => Err(DiskOpenError::Io { path, source }),
    }
}

fn open_file(path: &Path, create: bool) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(create).truncate(false).open(path)
}

/// Fills `bytes` from `offset` and returns the number of bytes read, which is smaller only at the end of the file.
pub(super) fn read_up_to(file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset + filled as u64) {
            Ok(0) => break,
            Ok(n) => filled += n,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn directory_stays_locked_until_the_last_call_has_finished() {
        let directory = tempfile::tempdir().unwrap();
        let disk = OsDisk::open(directory.path()).unwrap();
        let (finish, wait) = mpsc::channel::<()>();
        let call = disk.run_on_path("", move |_| wait.recv().map_err(io::Error::other));
        drop(disk);
        assert!(matches!(OsDisk::open(directory.path()), Err(DiskOpenError::Locked { .. })));
        finish.send(()).unwrap();
        call.await.unwrap();
        OsDisk::open(directory.path()).unwrap();
    }

    #[tokio::test]
    async fn dropped_file_is_passed_to_the_closing_thread() {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = OsDisk::open(directory.path()).unwrap();
        let (sender, closing) = mpsc::channel();
        Arc::get_mut(&mut disk.inner).unwrap().closer = Closer(sender);

        drop(disk.open("segment", true).await.unwrap());

        assert_eq!(Arc::strong_count(&closing.try_recv().unwrap()), 1);
    }
}
