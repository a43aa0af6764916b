//! The simulated disk: an in-memory file system that loses unsynced data in a crash and can inject faults.

use super::rng::{Rng, wait_for_latency};
use super::sim_files::Files;
use super::{COMMIT_PAGE_BYTES, DeferredWrite, Disk, DiskFile, DiskFuture, sync_error};
use bytes::Bytes;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A test's handle to a simulated disk. A node uses the disk through [`SimDisk::mount`]. [`SimDisk::crash`] invalidates
/// all earlier mounts and open files, so that destructors and tasks that are still running cannot save anything.
///
/// The disk is deterministic: the same seed and the same calls produce the same bytes.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    stalled: watch::Sender<bool>,
    commits_stalled: watch::Sender<bool>,
}

#[derive(Default)]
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
    /// The error kind of a failed sync. The default is `Other`.
    sync_failure: Option<io::ErrorKind>,
    /// Number of operations that succeed before the power is cut.
    operations_left: Option<u64>,
    /// The power is cut in the middle of the first commit that has this many bytes.
    torn_commit_bytes_min: Option<usize>,
    /// Number of successful file syncs.
    syncs: u64,
}

fn disk_full_error() -> io::Error {
    io::Error::new(io::ErrorKind::StorageFull, "the simulated disk is full")
}

impl SimDisk {
    /// Creates an empty disk of 1 TiB without faults or latency.
    pub fn new(seed: u64) -> Self {
        let state = State {
            rng: Rng::new(seed),
            salts: Rng::new(!seed),
            capacity_bytes: 1 << 40,
            ..State::default()
        };
        let (stalled, commits_stalled) = (watch::Sender::new(false), watch::Sender::new(false));
        Self { state: Arc::new(Mutex::new(state)), stalled, commits_stalled }
    }

    /// Returns the [`Disk`] for a node process. It is valid until the next crash or kill.
    pub fn mount(&self) -> Arc<dyn Disk> {
        Arc::new(Mount { disk: self.clone(), epoch: self.state.lock().epoch })
    }

    /// Simulates a power cut and invalidates all mounts. Each unsynced change is lost, kept or torn, depending on the
    /// seed.
    pub fn crash(&self) {
        self.kill();
        let State { files, rng, .. } = &mut *self.state.lock();
        files.cut_power(rng);
    }

    /// Simulates the death of the process and invalidates all mounts. Unsynced data stays in the simulated page cache.
    /// Cancels a scheduled power cut or sync failure.
    pub fn kill(&self) {
        let mut state = self.state.lock();
        state.epoch += 1;
        state.syncs_left = None;
        state.operations_left = None;
        state.torn_commit_bytes_min = None;
    }

    /// Replaces the disk with an empty one and invalidates all mounts.
    pub fn wipe(&self) {
        self.kill();
        self.state.lock().files = Files::default();
    }

    /// Replaces the content with that of another disk, as the snapshot of a volume would, and invalidates all mounts. Unsynced
    /// changes are lost, kept or torn.
    pub fn copy_from(&self, original: &Self) {
        let files = original.state.lock().files.clone();
        self.state.lock().files = files;
        self.crash();
    }

    /// Returns the path, the length and the offset of the last non-zero write of each file, sorted by path.
    pub fn files(&self) -> Vec<(String, u64, u64)> {
        self.state.lock().files.extents()
    }

    /// Returns the path and the offset of the first occurrence of `bytes` in each file.
    pub fn find(&self, bytes: &[u8]) -> Vec<(String, usize)> {
        let paths = self.files().into_iter().map(|(path, ..)| path);
        let mut state = self.state.lock();

        let find_in = |path: String| {
            let content = state.files.inode_at(&path).ok()?.bytes();
            Some((path, content.windows(bytes.len()).position(|window| window == bytes)?))
        };
        paths.filter_map(find_in).collect()
    }

    /// Durably truncates a file to `len` bytes.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn truncate_file(&self, path: &str, len: usize) -> io::Result<()> {
        self.state.lock().files.inode_at(path).map(|inode| inode.truncate_durably(len))
    }

    /// Durably deletes a file, or a directory with all its files.
    pub fn delete(&self, path: &str) {
        self.state.lock().files.delete_durably(path);
    }

    /// Durably overwrites the 512-byte sector that contains `offset` with zeros.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn zero_sector(&self, path: &str, offset: usize) -> io::Result<()> {
        self.state.lock().files.inode_at(path).map(|inode| inode.zero_sector(offset))
    }

    /// Cuts the power after `operations` more calls: all later calls fail. A commit counts as two calls. Call
    /// [`SimDisk::crash`] afterwards to discard the unsynced data.
    pub fn cut_power_after(&self, operations: u64) {
        self.state.lock().operations_left = Some(operations);
    }

    /// Like [`SimDisk::cut_power_after`], but in the middle of the next commit that has at least `bytes_min`. Each of its sectors
    /// is then kept or lost.
    pub fn tear_commit(&self, bytes_min: usize) {
        self.state.lock().torn_commit_bytes_min = Some(bytes_min);
    }

    /// Returns true after the cut of [`SimDisk::cut_power_after`] or [`SimDisk::tear_commit`].
    pub fn is_power_cut(&self) -> bool {
        self.state.lock().operations_left == Some(0)
    }

    /// Lets `syncs` more syncs succeed and fails the next one. As on Linux, later syncs do not write the data that the
    /// failed sync lost. They succeed, except that the first sync on each other handle that was open at the time also
    /// fails.
    pub fn fail_sync_after(&self, syncs: u64) {
        self.state.lock().syncs_left = Some(syncs);
    }

    /// Sets the error kind of failed syncs. For example, a thin volume with a full pool reports `StorageFull`.
    pub fn fail_syncs_with(&self, kind: io::ErrorKind) {
        self.state.lock().sync_failure = Some(kind);
    }

    /// Sets the size of the disk. A write that does not fit is written in part and then fails with `StorageFull`.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().capacity_bytes = bytes;
    }

    /// Gives every call a random latency of at most `max`.
    pub fn set_latency(&self, max: Duration) {
        self.state.lock().latency_max = max;
    }

    /// Stalls or resumes the disk. While it is stalled, new calls neither take effect nor return.
    pub fn stall(&self, stalled: bool) {
        self.stalled.send_replace(stalled);
    }

    /// Like [`SimDisk::stall`], but affects only commits.
    pub fn stall_commits(&self, stalled: bool) {
        self.commits_stalled.send_replace(stalled);
    }

    /// Durably flips one bit of a file.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn flip_bit(&self, path: &str, offset: usize, bit: u8) -> io::Result<()> {
        self.state.lock().files.inode_at(path).map(|inode| inode.flip_bit(offset, bit))
    }

    /// Makes the 4,096-byte page that contains `offset` unreadable, until a write covers that whole page.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist.
    pub fn lose_sector(&self, path: &str, offset: u64) -> io::Result<()> {
        self.state.lock().files.inode_at(path).map(|inode| inode.lose_sector(offset))
    }

    /// Returns the total size of all files in bytes.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().files.used_bytes()
    }

    /// Returns the number of successful file syncs.
    pub fn syncs(&self) -> u64 {
        self.state.lock().syncs
    }
}

impl State {
    fn draw_latency(&mut self) -> Duration {
        self.rng.duration_below(self.latency_max)
    }

    /// Counts one operation. Fails if the mount is invalid or the power has been cut.
    fn count_operation(&mut self, epoch: u64) -> io::Result<()> {
        if epoch != self.epoch || self.operations_left == Some(0) {
            return Err(io::Error::other("the simulated machine has lost power"));
        }
        self.operations_left = self.operations_left.map(|remaining| remaining - 1);
        Ok(())
    }

    fn write(&mut self, inode: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(|_| disk_full_error())?;
        let free_bytes = usize::try_from(self.free_bytes()).unwrap_or(usize::MAX);
        let inode = self.files.inode(inode)?;
        let len_max = inode.bytes().len().saturating_add(free_bytes);
        if offset + bytes.len() > len_max {
            inode.write(offset, bytes.get(..len_max.saturating_sub(offset)).unwrap_or_default())?;
            return Err(disk_full_error());
        }
        inode.write(offset, bytes)
    }

    /// Cuts the power if [`SimDisk::tear_commit`] has selected the commit that was just written.
    fn tear_if_selected(&mut self, inode: u64, commit_bytes: usize) -> io::Result<()> {
        if self.torn_commit_bytes_min.is_some_and(|min| commit_bytes >= min) {
            self.files.inode(inode)?.tear_last_change(&mut self.rng);
            self.operations_left = Some(0);
        }
        Ok(())
    }

    fn free_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.files.used_bytes())
    }

    fn sync(&mut self, inode: u64, reported_failures: &Mutex<u64>) -> io::Result<()> {
        let must_fail = self.syncs_left == Some(0);
        self.syncs_left = self.syncs_left.and_then(|remaining| remaining.checked_sub(1));
        let inode = self.files.inode(inode)?;
        if must_fail {
            inode.fail_write();
        }
        if !inode.sync(&mut reported_failures.lock()) {
            let kind = self.sync_failure.unwrap_or(io::ErrorKind::Other);
            return Err(sync_error(io::Error::new(kind, "the simulated disk failed a write")));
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
            let mut stalled = disk.stalled.subscribe();
            // The disk holds the sender, so the wait cannot fail.
            let _ = stalled.wait_for(|stalled| !stalled).await;
            let latency = disk.state.lock().draw_latency();
            wait_for_latency(latency).await;
            let mut state = disk.state.lock();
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
            let reported_failures =
                Arc::new(Mutex::new(state.files.inode(inode)?.failures_reported_at_open()));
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
        self.call(|state| Ok(state.free_bytes()))
    }

    fn total_bytes(&self) -> DiskFuture<u64> {
        self.call(|state| Ok(state.capacity_bytes))
    }

    fn random(&self) -> u64 {
        self.disk.state.lock().salts.next()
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
        self.mount.call(move |state| Ok(state.files.inode(inode)?.bytes().len() as u64))
    }

    fn read_at(&self, offset: u64, len: usize) -> DiskFuture<Bytes> {
        let inode = self.inode;
        self.mount.call(move |state| state.files.inode(inode)?.read(offset, len).map(Bytes::copy_from_slice))
    }

    fn write_at(&self, offset: u64, bytes: Bytes) -> DiskFuture<()> {
        let inode = self.inode;
        self.mount.call(move |state| state.write(inode, offset, &bytes))
    }

    fn defer_write(&self, offset: u64, bytes: Bytes) -> DeferredWrite {
        let (Mount { disk, epoch }, inode) = (self.mount.clone(), self.inode);
        Box::new(move || {
            let mut state = disk.state.lock();
            state.count_operation(epoch)?;
            state.write(inode, offset, &bytes)
        })
    }

    fn commit_then(&self, offset: u64, parts: Vec<Bytes>, next: DeferredWrite) -> DiskFuture<()> {
        let mut bytes = parts.concat();
        drop(parts);
        let commit_bytes = bytes.len();
        // Pad to a whole page, as the production disk may do.
        let end = offset + bytes.len() as u64;
        let zeros = end.next_multiple_of(COMMIT_PAGE_BYTES) - end;
        bytes.resize(bytes.len() + usize::try_from(zeros).unwrap_or_default(), 0);
        let inode = self.inode;
        let write = self.mount.call(move |state| {
            // The production disk replaces the start of an unreadable page with zeros.
            let page = offset - offset % COMMIT_PAGE_BYTES;
            if state.files.inode(inode)?.read(page, 1).is_err() {
                let zeros = vec![0; usize::try_from(offset - page).unwrap_or_default()];
                return state.write(inode, page, &[zeros, bytes].concat());
            }
            state.write(inode, offset, &bytes)?;
            state.tear_if_selected(inode, commit_bytes)
        });
        let sync = self.sync();
        let mut stalled = self.mount.disk.commits_stalled.subscribe();
        // The write and the sync are separate operations, so that the power can be cut between them. Neither
        // starts before it is awaited.
        Box::pin(async move {
            // The disk holds the sender, so the wait cannot fail.
            let _ = stalled.wait_for(|stalled| !stalled).await;
            write.await?;
            sync.await?;
            next()
        })
    }

    fn sync(&self) -> DiskFuture<()> {
        let (inode, reported_failures) = (self.inode, Arc::clone(&self.reported_failures));
        self.mount.call(move |state| state.sync(inode, &reported_failures))
    }

    fn truncate(&self, len: u64) -> DiskFuture<()> {
        let inode = self.inode;
        self.mount.call(move |state| {
            let len = usize::try_from(len).map_err(|_| disk_full_error())?;
            state.files.inode(inode).map(|inode| inode.truncate(len))
        })
    }
}
