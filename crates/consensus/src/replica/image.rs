//! The state of a replica as of one entry, for snapshot files, followers and copies.
//!
//! It is read out of the row store, right after a checkpoint. Encoding it from memory would stop the replica for longer and longer as the
//! state grows; so it is stopped only while the rows are gathered that changed since the checkpoint before.

use super::{Replica, State};
use crate::codec;
use crate::type_config::{SnapshotMeta, log_id};
use quorate_machine::{LoadError, Machine, entry_of_block};
use quorate_storage::{Recovered, Row};
use quorate_types::{GroupId, LogId, probe};
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Attempts to send a snapshot within this time share one image: reading one costs a look at all rows, and a follower that just came back
/// may need several attempts.
const REUSE: Duration = Duration::from_secs(30);

/// How long blocks are kept for a copy that is being taken, at most: a stream that nobody reads must not fill the disk for ever.
const COPY_MAX: Duration = Duration::from_secs(24 * 3600);

/// Rows that are looked at without letting other tasks run.
const ROWS_AT_A_TIME: usize = 1_000;

/// The state of a group as of one entry. The blocks that it refers to are kept as long as it lives, up to a day.
pub struct Frozen {
    group: GroupId,
    image: Arc<Image>,
}

impl Frozen {
    /// The machine as it was.
    ///
    /// # Errors
    /// [`LoadError`] when its rows do not make one, which would be a bug.
    pub fn machine(&self) -> Result<Machine, LoadError> {
        let rows = self.image.rows.iter().map(|row| (row.key.clone(), row.value.clone()));
        Machine::load(self.group, rows)
    }
}

/// Rows of the machine as of one entry, and the blocks that they refer to. What openraft calls the snapshot's data.
pub(crate) struct Image {
    pub(crate) rows: Vec<Row>,
    /// Indexes of the entries whose blocks the state needs, ascending.
    pub(crate) live: Vec<u64>,
    /// Until then the blocks are kept although newer entries drop them; `None` for an image that is not sent.
    until: Option<Instant>,
    /// Since when other transfers may use it, too.
    read: Option<Instant>,
}

impl Image {
    /// What was read from a snapshot file: restored here, never sent.
    pub(crate) fn stored(rows: Vec<Row>) -> Self {
        Self { rows, live: Vec::new(), until: None, read: None }
    }

    /// What a leader sent.
    pub(crate) fn received(rows: Vec<Row>, live: Vec<u64>) -> Self {
        Self { rows, live, until: None, read: None }
    }

    /// When a transfer of it must be over.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.until
    }

    pub(super) fn pins(&self, index: u64, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until) && self.live.binary_search(&index).is_ok()
    }

    fn is_fresh(&self, now: Instant) -> bool {
        self.read.is_some_and(|read| now.saturating_duration_since(read) < REUSE)
    }
}

/// While it lives, the log after an entry is kept.
pub(crate) struct KeptLog {
    last: u64,
    let_go: Arc<Notify>,
}

impl Drop for KeptLog {
    fn drop(&mut self) {
        self.let_go.notify_one();
    }
}

impl Replica {
    /// A snapshot file is about to be written: the next one is due when as much has happened again.
    pub(crate) fn begin_snapshot(&self) {
        let mut state = self.lock();
        // The log may soon be purged up to here: an older image would leave a gap to it.
        state.transfer = None;
        state.bytes_since_snapshot = 0;
        state.snapshot_index = state.machine.applied().map(|id| id.index);
        state.snapshot_delay = 0;
        probe::sometimes("snapshot built");
    }

    /// Reads the state, as of the newest entry when this is called or a later one. Does not stop entries from being applied. Cancel-safe.
    ///
    /// # Errors
    /// When storage fails, or a panic has left the state half-changed: the node must stop.
    pub(crate) async fn read_state(&self) -> io::Result<(SnapshotMeta, Vec<Row>)> {
        let writing = self.write_changes().await.map_err(io::Error::other)?;
        let Recovered { applied, meta, mut rows } =
            self.storage.recovered().await.map_err(io::Error::other)?;
        drop(writing);
        let Some(meta) = meta.filter(|_| applied.is_some()) else {
            // No entry was applied when the checkpoint was due: there are few rows.
            let state = self.lock();
            return Ok((state.meta(), state.rows()));
        };
        leave_out_a_row(&mut rows);
        Ok((codec::decode_snapshot_meta(meta.into()).map_err(io::Error::other)?, rows))
    }

    /// The same, with the blocks to which the rows refer: these are kept until then, or until the image is dropped.
    async fn read_image(
        self: &Arc<Self>,
        until: Instant,
        read: Option<Instant>,
    ) -> io::Result<(SnapshotMeta, Arc<Image>)> {
        // Entries that are applied meanwhile may drop blocks to which the rows still refer.
        let held = self.hold_drops();
        let (meta, rows) = self.read_state().await?;
        let mut live = Vec::new();
        for rows in rows.chunks(ROWS_AT_A_TIME) {
            live.extend(rows.iter().filter_map(|row| entry_of_block(&row.key, &row.value)));
            tokio::task::yield_now().await;
        }
        live.sort_unstable();
        live.dedup();
        let image = Arc::new(Image { rows, live, until: Some(until), read });
        let mut state = self.lock();
        state.pins.retain(|pin| pin.strong_count() > 0);
        state.pins.push(Arc::downgrade(&image));
        drop(state);
        drop(held);
        Ok((meta, image))
    }

    /// What openraft restores from when it starts, or may send to a follower. In the second case it is empty, because openraft applies
    /// nothing while it waits for this: [`Self::image_to_send`] has the rows, when they are sent.
    pub(crate) fn current_snapshot(&self) -> Option<(SnapshotMeta, Arc<Image>)> {
        let state = self.lock();
        if !state.running {
            return state.stored.clone();
        }
        state.machine.applied()?;
        let current = state.transfer.as_ref().filter(|(_, image)| image.is_fresh(Instant::now()));
        let meta = current.map_or_else(|| state.meta(), |(meta, _)| meta.clone());
        Some((meta, Arc::new(Image::stored(Vec::new()))))
    }

    /// The state for a follower, as of entry `at_least` or a later one.
    ///
    /// # Errors
    /// As [`Self::read_state`].
    pub(crate) async fn image_to_send(
        self: &Arc<Self>,
        at_least: Option<LogId>,
    ) -> io::Result<(SnapshotMeta, Arc<Image>)> {
        let now = Instant::now();
        let fits = |(meta, image): &&(SnapshotMeta, Arc<Image>)| {
            image.is_fresh(now) && meta.last_log_id.as_ref().map(log_id) >= at_least
        };
        if let Some(current) = self.lock().transfer.as_ref().filter(fits) {
            return Ok(current.clone());
        }
        let current = self.read_image(now + self.bounds.transfer_timeout, Some(now)).await?;
        self.lock().transfer = Some(current.clone());
        Ok(current)
    }

    /// Reads the state for a copy.
    ///
    /// # Errors
    /// As [`Self::read_state`].
    pub(crate) async fn freeze_for_copy(self: &Arc<Self>) -> io::Result<Frozen> {
        let (_, image) = self.read_image(Instant::now() + COPY_MAX, None).await?;
        Ok(Frozen { group: self.group, image })
    }

    /// A follower takes a snapshot up to this entry: as long as what is returned lives, the log after it is kept.
    pub(crate) fn keep_log_after(&self, last: u64) -> Arc<KeptLog> {
        let kept = Arc::new(KeptLog { last, let_go: Arc::clone(&self.let_go) });
        self.lock().sending.push(Arc::downgrade(&kept));
        kept
    }

    /// The entries after which the log is kept for followers that take a snapshot.
    pub(crate) fn log_kept_after(&self) -> Vec<u64> {
        let mut state = self.lock();
        state.sending.retain(|kept| kept.strong_count() > 0);
        state.sending.iter().filter_map(Weak::upgrade).map(|kept| kept.last).collect()
    }

    /// Whether openraft has started. Before that it restores from what snapshot files hold.
    pub(crate) fn is_running(&self) -> bool {
        self.lock().running
    }

    /// A snapshot file is durable.
    pub(crate) fn snapshot_written(&self, meta: &SnapshotMeta, image: &Arc<Image>) {
        let mut state = self.lock();
        if !state.running {
            state.stored = Some((meta.clone(), Arc::clone(image)));
        }
    }
}

fn leave_out_a_row(rows: &mut Vec<Row>) {
    if probe::planted("a snapshot leaves out a row") {
        rows.pop();
    }
}

impl State {
    /// All rows. The replica is stopped meanwhile: only for a state that is small, or that nobody waits for.
    pub(super) fn rows(&self) -> Vec<Row> {
        let mut rows = self.machine.image().into_iter().map(|(key, value)| Row { key, value }).collect();
        leave_out_a_row(&mut rows);
        rows
    }

    /// Lets go of an image that no new transfer would use.
    pub(super) fn forget_old_transfer(&mut self, now: Instant) {
        if self.transfer.as_ref().is_some_and(|(_, image)| !image.is_fresh(now)) {
            self.transfer = None;
        }
        self.pins.retain(|pin| pin.strong_count() > 0);
    }
}
