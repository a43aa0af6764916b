//! Images: the complete state of a replica as of one entry, for snapshot files, transfers to followers and backups.
//!
//! An image is read from the row store right after a checkpoint, so the replica is blocked only while the checkpoint
//! collects the changed rows. Encoding the image from memory would block it for a time that grows with the state. The
//! pages of a backlog are the exception: the replica keeps them encoded, and the image shares their memory.
//!
//! The rows reference entry blocks. An image that is being sent or backed up *pins* its blocks, so that they
//! stay on disk.

use super::{Replica, State};
use crate::codec;
use crate::type_config::{SnapshotMeta, log_id};
use bytes::Bytes;
use quorate_machine::{LoadError, Machine, entries_in_row, is_page_row};
use quorate_storage::{Recovered, Row};
use quorate_types::{GroupId, LogId, simulation};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Snapshot transfers that start within this time share one image. Reading an image scans all rows, and a follower that
/// has just restarted may need several attempts.
const IMAGE_REUSE_WINDOW: Duration = Duration::from_secs(30);

/// Maximum time for which blocks are retained for a backup, so that a stalled backup cannot fill the disk.
const BACKUP_RETENTION_MAX: Duration = Duration::from_secs(24 * 3600);

/// The state of a group as of one entry, for a backup. Its blocks are retained while it is alive, for up to a day.
///
/// The retention also ends if the replica installs a snapshot. A released block then reads as missing, and the backup
/// must be restarted.
pub struct FrozenState {
    group: GroupId,
    image: Arc<Image>,
}

impl FrozenState {
    /// Loads a state machine from the captured rows.
    ///
    /// # Errors
    /// [`LoadError`] if the rows are inconsistent, which would be a bug.
    pub fn machine(&self) -> Result<Machine, LoadError> {
        Machine::load_own(self.group, self.image.keys_and_values())
    }
}

/// The state machine's rows as of one entry, and the blocks that they reference. openraft's snapshot data.
#[derive(Default)]
pub(crate) struct Image {
    pub(crate) rows: Vec<Row>,
    /// Indexes of the entries whose blocks the state needs, ascending. Empty unless the image pins its blocks.
    pub(crate) live_blocks: Vec<u64>,
    /// Until this time the blocks are retained even if newer entries drop them. `None` unless the image was read for a
    /// transfer or a backup.
    pub(crate) pinned_until: Option<Instant>,
    /// When the image was read; `None` if other transfers may not reuse it.
    read_at: Option<Instant>,
}

impl Image {
    /// Creates an image that retains no blocks, from rows that this replica has stored or received from the leader.
    pub(crate) fn stored(rows: Vec<Row>) -> Self {
        Self { rows, ..Self::default() }
    }

    /// Loads a state machine from the rows.
    pub(crate) fn machine(&self, group: GroupId) -> Result<Machine, LoadError> {
        Machine::load(group, self.keys_and_values())
    }

    fn keys_and_values(&self) -> impl Iterator<Item = (Vec<u8>, Bytes)> {
        self.rows.iter().map(|row| (row.key.clone(), row.value.clone()))
    }

    pub(super) fn size_bytes(&self) -> u64 {
        self.rows.iter().map(|row| (row.key.len() + row.value.len()) as u64).sum()
    }

    pub(super) fn pins_block(&self, index: u64, now: Instant) -> bool {
        self.pinned_until.is_some_and(|until| now < until) && self.live_blocks.binary_search(&index).is_ok()
    }

    fn is_fresh(&self, now: Instant) -> bool {
        self.read_at.is_some_and(|read| now.saturating_duration_since(read) < IMAGE_REUSE_WINDOW)
            && self.pinned_until.is_some_and(|until| now < until)
    }
}

/// Retains the log entries after index `last` for a follower while it is alive, unless they exceed
/// [`Replica::catch_up_bytes`].
pub(crate) struct LogRetentionGuard {
    last: AtomicU64,
    log_released: Arc<Notify>,
}

impl LogRetentionGuard {
    /// Records that the follower has the log up to `last`.
    pub(crate) fn advance_to(&self, last: u64) {
        self.last.fetch_max(last, Ordering::Relaxed);
    }
}

impl Drop for LogRetentionGuard {
    fn drop(&mut self) {
        self.log_released.notify_one();
    }
}

impl Replica {
    /// Resets the counters that trigger the next snapshot. Called before a snapshot file is written.
    pub(crate) fn begin_snapshot(&self) {
        let mut state = self.lock();
        // The log may soon be purged up to the new snapshot, which would leave a gap after the cached image.
        state.transfer_image = None;
        state.bytes_since_snapshot = 0;
        state.snapshot_index = state.machine.applied().map(|id| id.index);
        state.snapshot_delay = 0;
        simulation::reached("snapshot built");
    }

    /// Reads all rows as of the last applied entry or a later one. Entries can be applied during the read. Cancel-safe.
    ///
    /// # Errors
    /// When storage fails, or a panic has left the state half-changed: the node must stop.
    pub(crate) async fn read_state(&self) -> io::Result<(SnapshotMeta, Vec<Row>)> {
        let (write_guard, pages) = self.write_changes(Machine::pages).await.map_err(io::Error::other)?;
        let Recovered { applied, meta, mut rows } =
            self.storage.recovered_part(|key| !is_page_row(key)).await.map_err(io::Error::other)?;
        drop(write_guard);
        let Some(meta) = meta.filter(|_| applied.is_some()) else {
            // No entry had been applied at the time of the checkpoint, so the state is small.
            let state = self.lock();
            return Ok((state.meta(), state.rows()));
        };

        rows.extend(pages.map(|(key, value)| Row { key, value }));
        // Both parts are sorted, so this only merges them.
        rows.sort_by(|one, other| one.key.cmp(&other.key));
        plant_missing_row_bug(&mut rows);

        Ok((codec::decode_snapshot_meta(meta.into()).map_err(io::Error::other)?, rows))
    }

    /// Reads all rows, and retains the blocks that they reference until `until` or until the image is dropped.
    async fn read_image(
        self: &Arc<Self>,
        until: Instant,
        read_at: Option<Instant>,
    ) -> io::Result<(SnapshotMeta, Arc<Image>)> {
        // Entries applied during the read may drop blocks that the rows still reference.
        let block_guard = self.prevent_block_drops();
        let (meta, rows) = self.read_state().await?;
        let live_blocks = live_blocks_of(&rows);
        let image = Arc::new(Image { rows, live_blocks, pinned_until: Some(until), read_at });
        let mut state = self.lock();
        state.pinned_images.retain(|pin| pin.strong_count() > 0);
        state.pinned_images.push(Arc::downgrade(&image));
        drop(state);
        drop(block_guard);
        Ok((meta, image))
    }

    /// Returns the snapshot for openraft. During startup this is the stored snapshot, from which openraft restores.
    ///
    /// Afterwards openraft asks only in order to send a snapshot to a follower, and applies no entries while it waits.
    /// The returned image is then empty, and the sender reads the rows later with [`Self::image_to_send`].
    pub(crate) fn current_snapshot(&self) -> Option<(SnapshotMeta, Arc<Image>)> {
        let state = self.lock();
        if !state.is_running {
            return state.stored_snapshot.clone();
        }
        state.machine.applied()?;
        let current = state.transfer_image.as_ref().filter(|(_, image)| image.is_fresh(Instant::now()));
        let meta = current.map_or_else(|| state.meta(), |(meta, _)| meta.clone());
        Some((meta, Arc::default()))
    }

    /// Returns an image for a follower, as of entry `at_least` or a later one. Reuses a recent image if possible.
    ///
    /// # Errors
    /// As [`Self::read_state`].
    pub(crate) async fn image_to_send(
        self: &Arc<Self>,
        at_least: Option<LogId>,
    ) -> io::Result<(SnapshotMeta, Arc<Image>)> {
        let now = Instant::now();
        let is_reusable = |(meta, image): &&(SnapshotMeta, Arc<Image>)| {
            image.is_fresh(now) && meta.last_log_id.as_ref().map(log_id) >= at_least
        };
        if let Some(current) = self.lock().transfer_image.as_ref().filter(is_reusable) {
            return Ok(current.clone());
        }
        let current = self.read_image(now + self.options.transfer_timeout, Some(now)).await?;

        // If a newer snapshot began during the read, the log may be purged beyond this image.
        let mut state = self.lock();
        if current.0.last_log_id.map(|id| id.index) >= state.snapshot_index {
            state.transfer_image = Some(current.clone());
        }
        Ok(current)
    }

    /// Makes the next transfer read a new image.
    pub(crate) fn forget_transfer_image(&self) {
        self.lock().transfer_image = None;
    }

    /// Captures the state for a backup.
    ///
    /// # Errors
    /// As [`Self::read_state`].
    pub(crate) async fn freeze_for_backup(self: &Arc<Self>) -> io::Result<FrozenState> {
        let (_, image) = self.read_image(Instant::now() + BACKUP_RETENTION_MAX, None).await?;
        Ok(FrozenState { group: self.group, image })
    }

    /// Returns a guard that retains the log after index `last` for a follower that is receiving entries or a snapshot.
    pub(crate) fn retain_log_after(&self, last: u64) -> Arc<LogRetentionGuard> {
        let log_released = Arc::clone(&self.log_released);
        let guard = Arc::new(LogRetentionGuard { last: AtomicU64::new(last), log_released });

        let mut guards = self.log_guards.lock();
        guards.retain(|guard| guard.strong_count() > 0);
        guards.push(Arc::downgrade(&guard));
        guard
    }

    /// Returns the indexes after which the log is retained for followers.
    pub(crate) fn log_retention_points(&self) -> Vec<u64> {
        let guards = self.log_guards.lock();
        guards.iter().filter_map(Weak::upgrade).map(|guard| guard.last.load(Ordering::Relaxed)).collect()
    }

    /// Returns whether openraft has finished starting.
    pub(crate) fn is_running(&self) -> bool {
        self.lock().is_running
    }

    /// Records the size of a newly written snapshot. Until openraft has started, also keeps it for [`Self::current_snapshot`].
    pub(crate) fn snapshot_written(&self, meta: &SnapshotMeta, image: &Arc<Image>) {
        let size_bytes = image.size_bytes();
        let mut state = self.lock();
        state.snapshot_size_bytes = size_bytes;
        if !state.is_running {
            state.stored_snapshot = Some((meta.clone(), Arc::clone(image)));
        }
    }
}

/// The indexes of the entries whose blocks a state needs, ascending. `rows` must be in key order.
pub(crate) fn live_blocks_of(rows: &[Row]) -> Vec<u64> {
    rows.iter().flat_map(|row| entries_in_row(&row.key, &row.value)).collect()
}

/// Drops a row if the simulator has enabled this deliberate bug, to test that its checks detect it.
fn plant_missing_row_bug(rows: &mut Vec<Row>) {
    if simulation::bug_enabled("a snapshot leaves out a row") {
        rows.pop();
    }
}

impl State {
    /// Encodes all rows from memory. This blocks the replica, so use it only for a small state or during startup.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut rows =
            self.machine.image().into_iter().map(|(key, value)| Row { key, value: value.into() }).collect();
        plant_missing_row_bug(&mut rows);
        rows
    }

    /// Drops the cached image if it is too old for new transfers.
    pub(super) fn expire_transfer_image(&mut self, now: Instant) {
        self.transfer_image.take_if(|(_, image)| !image.is_fresh(now));
        self.pinned_images.retain(|pin| pin.strong_count() > 0);
    }
}
