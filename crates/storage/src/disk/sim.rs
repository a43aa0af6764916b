//! The simulated disk: an in-memory file system that loses unsynced data in a crash and can inject faults.

use super::rng::Rng;
use super::sim_files::Files;
use super::{COMMIT_PAGE_BYTES, Disk, DiskFile, DiskFuture, sync_error};
use bytes::Bytes;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// A test's handle to a simulated disk. A node uses the disk through [`SimDisk::mount`]. [`SimDisk::crash`] invalidates
/// all earlier mounts and open files, so that destructors and tasks that are still running cannot save anything.
///
/// The disk is deterministic: the same seed and the same calls produce the same bytes.
#[derive(Clone)]
pub struct SimDisk {
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    stalled: watch::Sender<bool>,
    commits_stalled: watch::Sender<bool>,
}

struct State {
    files: Files,
    rng: Rng,
    /// Generates segment salts. It is separate from `rng` so that changes to the log do not change the faults of a
    /// seed.
    salts: Rng,
    /// Incremented by each crash or kill. Mounts from an earlier epoch are invalid.
    epoch: u64,
    capacity_bytes: u64,
    latency_max: Duration,
    /// Number of syncs that succeed before one fails.
    syncs_left: Option<u64>,
    /// The error kind of a failed sync.
    sync_failure: io::ErrorKind,
    /// Number of operations that succeed before the power is cut.
    operations_left: Option<u64>,
    /// Number of successful file syncs.
    syncs: u64,
}

fn power_lost_error() -> io::Error {
    io::Error::other("the simulated machine has lost power")
}

fn disk_full_error() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full")
}

impl SimDisk {
    /// Creates an empty disk of 1 TiB without faults or latency.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let state = State {
            files: Files::default(),
            rng: Rng::new(seed),
            salts: Rng::new(!seed),
            epoch: 0,
            capacity_bytes: 1 << 40,
            latency_max: Duration::ZERO,
            syncs_left: None,
            sync_failure: io::ErrorKind::Other,
            operations_left: None,
            syncs: 0,
        };
        let (stalled, commits_stalled) = (watch::Sender::new(false), watch::Sender::new(false));
        Self { shared: Arc::new(Shared { state: Mutex::new(state), stalled, commits_stalled }) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the [`Disk`] for a node process. It is valid until the next crash or kill.
    #[must_use]
    pub fn mount(&self) -> Arc<dyn Disk> {
        Arc::new(Mount { disk: self.clone(), epoch: self.lock().epoch })
    }

    /// Simulates a power cut and invalidates all mounts. Each unsynced change is lost, kept or torn, depending on the
    /// seed.
    pub fn crash(&self) {
        self.kill();
        let State { files, rng, .. } = &mut *self.lock();
        files.cut_power(rng);
    }

    /// Simulates the death of the process and invalidates all mounts. Unsynced data stays in the simulated page cache.
    pub fn kill(&self) {
        let mut state = self.lock();
        state.epoch += 1;
        state.syncs_left = None;
        state.operations_left = None;
    }

    /// Replaces the disk with an empty one and invalidates all mounts.
    pub fn wipe(&self) {
        self.kill();
        self.lock().files = Files::default();
    }

    /// Returns the path, the length and the offset of the last non-zero write of each file, sorted by path.
    #[must_use]
    pub fn files(&self) -> Vec<(String, u64, u64)> {
        self.lock().files.extents()
    }

    /// Durably truncates a file to `len` bytes.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn truncate_file(&self, path: &str, len: usize) -> io::Result<()> {
        self.lock().files.truncate_durably(path, len)
    }

    /// Cuts the power after `operations` more calls: all later calls fail. Call [`SimDisk::crash`] afterwards to
    /// discard the unsynced data.
    pub fn cut_power_after(&self, operations: u64) {
        self.lock().operations_left = Some(operations);
    }

    /// Returns true if the limit of [`SimDisk::cut_power_after`] has been reached.
    #[must_use]
    pub fn is_power_cut(&self) -> bool {
        self.lock().operations_left == Some(0)
    }

    /// Lets `syncs` more syncs succeed and fails the next one. As on Linux, later syncs do not write the data that the
    /// failed sync lost. They succeed, except that the first sync on each other handle that was open at the time also
    /// fails.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.lock().syncs_left = Some(syncs);
    }

    /// Sets the error kind of failed syncs. For example, a thin volume with a full pool reports `StorageFull`.
    pub fn fail_syncs_with(&self, kind: io::ErrorKind) {
        self.lock().sync_failure = kind;
    }

    /// Sets the size of the disk. A write that does not fit is written in part and then fails with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.lock().capacity_bytes = bytes;
    }

    /// Gives every call a random latency of at most `max`.
    pub fn set_latency(&self, max: Duration) {
        self.lock().latency_max = max;
    }

    /// Stalls or resumes the disk. While it is stalled, calls neither take effect nor return.
    pub fn stall(&self, stalled: bool) {
        self.shared.stalled.send_replace(stalled);
    }

    /// Like [`SimDisk::stall`], but affects only commits.
    pub fn stall_commits(&self, stalled: bool) {
        self.shared.commits_stalled.send_replace(stalled);
    }

    /// Durably flips one bit of a file.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn flip_bit(&self, path: &str, offset: usize, bit: u8) -> io::Result<()> {
        self.lock().files.flip(path, offset, bit)
    }

    /// Makes a sector of a file unreadable until it is written again.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn lose_sector(&self, path: &str, offset: u64) -> io::Result<()> {
        self.lock().files.lose_sector(path, offset)
    }

    /// Returns the total size of all files in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.lock().files.used_bytes()
    }

    /// Returns the number of successful file syncs.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.lock().syncs
    }
}

impl State {
    fn draw_latency(&mut self) -> Duration {
        self.rng.duration_below(self.latency_max)
    }

    /// Counts one operation. Fails if the mount is invalid or the power has been cut.
    fn count_operation(&mut self, epoch: u64) -> io::Result<()> {
        if epoch != self.epoch || self.operations_left == Some(0) {
            return Err(power_lost_error());
        }
        if let Some(remaining) = &mut self.operations_left {
            *remaining -= 1;
        }
        Ok(())
    }

    fn write(&mut self, inode: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(|_| disk_full_error())?;
        let len = self.files.bytes(inode)?.len();
        let growth_bytes = (offset + bytes.len()).saturating_sub(len) as u64;
        let free_bytes = self.capacity_bytes.saturating_sub(self.files.used_bytes());
        if growth_bytes > free_bytes {
            let fitting_len =
                usize::try_from(free_bytes).unwrap_or(usize::MAX).saturating_add(len).saturating_sub(offset);
            self.files.write(inode, offset, bytes.get(..fitting_len).unwrap_or_default())?;
            return Err(disk_full_error());
        }
        self.files.write(inode, offset, bytes)
    }

    fn sync(&mut self, inode: u64, reported_failures: &Mutex<u64>) -> io::Result<()> {
        match &mut self.syncs_left {
            Some(0) => {
                self.syncs_left = None;
                self.files.fail_write(inode)?;
            }
            Some(remaining) => *remaining -= 1,
            None => {}
        }
        if !self.files.sync(inode, &mut reported_failures.lock().unwrap_or_else(PoisonError::into_inner))? {
            let failure = io::Error::new(self.sync_failure, "the simulated disk failed a write");
            return Err(sync_error(failure));
        }
        self.syncs += 1;
        Ok(())
    }
}

#[derive(Clone)]
struct Mount {
    disk: SimDisk,
    epoch: u64,
}

impl Mount {
    fn call<T, F>(&self, call: F) -> DiskFuture<T>
    where
        T: Send + 'static,
        F: FnOnce(&mut State) -> io::Result<T> + Send + 'static,
    {
        let Self { disk, epoch } = self.clone();
        Box::pin(async move {
            let mut stalled = disk.shared.stalled.subscribe();
            // The sender lives in `shared`, so the wait cannot fail.
            let _ = stalled.wait_for(|stalled| !stalled).await;
            let latency = disk.lock().draw_latency();
            if latency.is_zero() {
                // A real disk never completes an operation without the caller yielding.
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(latency).await;
            }
            let mut state = disk.lock();
            state.count_operation(epoch)?;
            call(&mut state)
        })
    }
}

impl Disk for Mount {
    fn list(&self, dir: &str) -> DiskFuture<Vec<String>> {
        let dir = dir.to_owned();
        self.call(move |state| state.files.list(&dir))
    }

    fn open(&self, path: &str, create: bool) -> DiskFuture<Arc<dyn DiskFile>> {
        let (path, mount) = (path.to_owned(), self.clone());
        self.call(move |state| {
            let inode = state.files.open(&path, create)?;
            let reported_failures = Arc::new(Mutex::new(state.files.sample_failures(inode)?));
            Ok(Arc::new(SimFile { mount, inode, reported_failures }) as Arc<dyn DiskFile>)
        })
    }

    fn create_dir(&self, path: &str) -> DiskFuture<()> {
        let path = path.to_owned();
        self.call(move |state| {
            state.files.create_dir(&path);
            Ok(())
        })
    }

    fn remove(&self, path: &str) -> DiskFuture<()> {
        let path = path.to_owned();
        self.call(move |state| state.files.remove(&path))
    }

    fn rename(&self, from: &str, to: &str) -> DiskFuture<()> {
        let (from, to) = (from.to_owned(), to.to_owned());
        self.call(move |state| state.files.rename(&from, &to))
    }

    fn sync_dir(&self, dir: &str) -> DiskFuture<()> {
        let dir = dir.to_owned();
        self.call(move |state| {
            state.files.sync_dir(&dir);
            Ok(())
        })
    }

    fn free_bytes(&self) -> DiskFuture<u64> {
        self.call(|state| Ok(state.capacity_bytes.saturating_sub(state.files.used_bytes())))
    }

    fn random(&self) -> u64 {
        self.disk.lock().salts.next()
    }
}

struct SimFile {
    mount: Mount,
    inode: u64,
    /// The number of write failures of the file that this handle has already reported.
    reported_failures: Arc<Mutex<u64>>,
}

impl DiskFile for SimFile {
    fn size(&self) -> DiskFuture<u64> {
        let inode = self.inode;
        self.mount.call(move |state| Ok(state.files.bytes(inode)?.len() as u64))
    }

    fn read_at(&self, offset: u64, len: usize) -> DiskFuture<Bytes> {
        let inode = self.inode;
        self.mount.call(move |state| {
            state.files.check_sectors(inode, offset, len)?;
            let bytes = state.files.bytes(inode)?;
            let from = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
            let to = from.saturating_add(len).min(bytes.len());
            Ok(Bytes::copy_from_slice(bytes.get(from..to).unwrap_or_default()))
        })
    }

    fn write_at(&self, offset: u64, bytes: Bytes) -> DiskFuture<()> {
        let inode = self.inode;
        self.mount.call(move |state| state.write(inode, offset, &bytes))
    }

    fn commit_at(&self, offset: u64, parts: Vec<Bytes>) -> DiskFuture<()> {
        let (inode, mount, reported_failures) =
            (self.inode, self.mount.clone(), Arc::clone(&self.reported_failures));
        let mut bytes = parts.concat();
        drop(parts);
        // Pad to a whole page, as the production disk may do.
        let end = offset + bytes.len() as u64;
        let zeros = end.next_multiple_of(COMMIT_PAGE_BYTES) - end;
        bytes.resize(bytes.len() + usize::try_from(zeros).unwrap_or_default(), 0);
        let write = self.mount.call(move |state| state.write(inode, offset, &bytes));
        // The write and the sync are separate operations, so that the power can be cut between them.
        Box::pin(async move {
            let mut stalled = mount.disk.shared.commits_stalled.subscribe();
            // The sender lives in `shared`, so the wait cannot fail.
            let _ = stalled.wait_for(|stalled| !stalled).await;
            write.await?;
            mount.call(move |state| state.sync(inode, &reported_failures)).await
        })
    }

    fn sync(&self) -> DiskFuture<()> {
        let (inode, reported_failures) = (self.inode, Arc::clone(&self.reported_failures));
        self.mount.call(move |state| state.sync(inode, &reported_failures))
    }

    fn truncate(&self, len: u64) -> DiskFuture<()> {
        let inode = self.inode;
        self.mount.call(move |state| {
            state.files.truncate(inode, usize::try_from(len).map_err(|_| disk_full_error())?)
        })
    }
}
