//! Writing the state to the store, and deciding when.

use super::{Image, Replica, State};
use crate::codec;
use crate::options::ConsensusOptions;
use quorate_storage::{Checkpoint, StorageError};
use quorate_types::NodeId;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

/// Confirms wait while changed rows are gathered and written, on all nodes at much the same time. So few of them are written at once,
/// unless that would go on all the time: a checkpoint of so many rows is due when as much time has passed as the last one took, so many
/// times.
const STEP_ROWS: usize = 512;
const STEP_PAUSES: u32 = 20;

/// All replicas of a group count the same log, so their snapshots would be due at the same time for ever. The first one of each is
/// therefore delayed by a part of the time between two, by the number of its node.
const SNAPSHOT_PHASES: u64 = 3;

/// The delay of a node's first snapshot, in parts of the time between two.
pub(super) fn snapshot_delay(node: NodeId) -> u64 {
    node.get() % SNAPSHOT_PHASES
}

impl Replica {
    /// Writes what changed since the last checkpoint: rows, membership and dropped blocks, atomically and durably.
    /// Nothing when nothing changed.
    ///
    /// # Errors
    /// When storage fails, or a panic has left the state half-changed: the node must stop.
    pub(crate) async fn checkpoint(&self) -> Result<(), StorageError> {
        self.write_changes().await.map(drop)
    }

    /// Writes a checkpoint. No other checkpoint is written until the returned guard is dropped.
    ///
    /// Cancel-safe: a task holds the lock until the changes are durable. Otherwise the next caller could read the store without
    /// them, or overtake them with a newer checkpoint, and they would be lost.
    pub(super) async fn write_changes(&self) -> Result<OwnedMutexGuard<()>, StorageError> {
        let writing = Arc::clone(&self.writing).lock_owned().await;
        let begun = Instant::now();
        let Some(checkpoint) = self.whole()?.take_checkpoint(begun) else { return Ok(writing) };
        let storage = self.storage.clone();
        let write = tokio::spawn(async move { storage.checkpoint(checkpoint).await.map(|()| writing) });
        let writing = write.await.unwrap_or(Err(StorageError::Closed))?;
        self.lock().checkpoint_took = begun.elapsed();
        Ok(writing)
    }

    /// When the next checkpoint is due by time; `None` while nothing changed.
    pub(crate) fn checkpoint_deadline(&self, options: &ConsensusOptions) -> Option<Instant> {
        self.lock().dirty.map(|since| since + options.checkpoint_interval)
    }

    /// Whether a checkpoint is due, by time, bytes or rows.
    pub(crate) fn checkpoint_due(&self, options: &ConsensusOptions) -> bool {
        let state = self.lock();
        let Some(since) = state.dirty else { return false };
        let (age, rows) = (since.elapsed(), state.machine.changed_rows());
        age >= options.checkpoint_interval
            || (rows >= STEP_ROWS && age >= state.checkpoint_took * STEP_PAUSES)
            || state.bytes_since_checkpoint >= options.checkpoint_bytes
            || rows >= options.checkpoint_rows
    }

    /// Whether a snapshot is due.
    pub(crate) fn snapshot_due(&self, options: &ConsensusOptions) -> bool {
        let state = self.lock();
        let base = state.snapshot_index.map_or(0, |index| index + 1);
        let entries = (state.applied_index() + 1).saturating_sub(base);
        let delayed = |after: u64| after.saturating_add(after / SNAPSHOT_PHASES * state.snapshot_delay);
        state.bytes_since_snapshot >= delayed(options.snapshot_bytes)
            || entries >= delayed(options.snapshot_entries)
    }

    /// Until the returned guard is dropped no block is given up: a leader was told that they are here.
    pub(crate) fn hold_drops(self: &Arc<Self>) -> HeldDrops {
        self.lock().receiving += 1;
        HeldDrops { replica: Arc::clone(self) }
    }
}

impl State {
    fn take_checkpoint(&mut self, now: Instant) -> Option<Checkpoint> {
        self.forget_old_transfer(now);
        let pins: Vec<Arc<Image>> = self.pins.iter().filter_map(std::sync::Weak::upgrade).collect();
        let receiving = self.receiving > 0;
        let needed = |index: &u64| receiving || pins.iter().any(|pin| pin.pins(*index, now));
        let (kept, dropped): (Vec<u64>, Vec<u64>) = self.dropped.drain(..).partition(needed);
        self.dropped = kept;
        if self.dirty.is_none() && dropped.is_empty() {
            return None;
        }
        let applied = self.machine.applied()?;
        self.dirty = None;
        self.bytes_since_checkpoint = 0;
        self.rows_seen = 0;
        let meta = codec::encode_snapshot_meta(&self.meta());
        Some(Checkpoint { applied, meta, rows: self.machine.take_changes(), dropped })
    }
}

/// While it lives, the replica drops no block.
pub(crate) struct HeldDrops {
    replica: Arc<Replica>,
}

impl Drop for HeldDrops {
    fn drop(&mut self) {
        self.replica.lock().receiving -= 1;
    }
}
