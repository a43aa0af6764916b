//! Writes checkpoints, and decides when checkpoints and snapshots are due.
//!
//! A checkpoint writes the rows that changed since the previous one to the row store, and releases the blocks (the
//! message payloads of log entries) that the state machine has dropped.

use super::{Image, Replica, State};
use crate::codec;
use crate::options::ConsensusOptions;
use quorate_machine::Machine;
use quorate_storage::{Checkpoint, StorageError};
use quorate_types::NodeId;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

/// A checkpoint is due early once this many rows have changed. Small checkpoints are better for latency: no entry is
/// applied while the rows are collected, and writing them competes with the log for the disk, on all nodes at about the
/// same time.
const EARLY_CHECKPOINT_ROWS: usize = 512;
/// An early checkpoint also needs this many bytes of log. A single message to many queues changes thousands of rows, but the
/// next message changes the same rows again.
const EARLY_CHECKPOINT_BYTES: u64 = 256 << 10;
/// An early checkpoint waits until the oldest unwritten change is this many times as old as the previous checkpoint
/// took, so that checkpoints do not run constantly.
const EARLY_CHECKPOINT_PAUSE_FACTOR: u32 = 20;

/// All replicas of a group apply the same log, so they would always write their snapshots at the same time. To stagger
/// them, each node raises the byte and entry thresholds of its first snapshot by 0, 1 or 2 thirds.
const SNAPSHOT_PHASES: u64 = 3;

/// The log grows to this many times the size of the last snapshot before the next one is written. Snapshots then take at most
/// a fifth of the disk's bandwidth, however large the state is (Raft dissertation §5.1.2).
const LOG_BYTES_PER_SNAPSHOT_BYTE: u64 = 4;

/// Returns the delay of a node's first snapshot, in thirds of the snapshot thresholds.
pub(super) fn snapshot_delay(node: NodeId) -> u64 {
    node.get() % SNAPSHOT_PHASES
}

impl Replica {
    /// Writes what changed since the last checkpoint: rows, membership and dropped blocks, atomically and durably.
    /// Does nothing if nothing changed.
    ///
    /// # Errors
    /// When storage fails, or a panic has left the state half-changed: the node must stop.
    pub(crate) async fn checkpoint(&self) -> Result<(), StorageError> {
        self.write_changes(|_| ()).await.map(drop)
    }

    /// Writes a checkpoint. No other checkpoint is written until the returned guard is dropped. Also returns the result of
    /// `inspect`, which is called with exactly the state that the checkpoint stores.
    ///
    /// Cancel-safe: a task holds the lock until the changes are durable. Otherwise the next caller could read the store without
    /// them, or overtake them with a newer checkpoint, and they would be lost.
    pub(super) async fn write_changes<T>(
        &self,
        inspect: impl FnOnce(&Machine) -> T,
    ) -> Result<(OwnedMutexGuard<()>, T), StorageError> {
        let write_guard = Arc::clone(&self.write_lock).lock_owned().await;
        let started = Instant::now();

        let (checkpoint, inspected) = {
            let mut state = self.lock_unpoisoned()?;
            (state.take_checkpoint(started), inspect(&state.machine))
        };
        let Some(checkpoint) = checkpoint else { return Ok((write_guard, inspected)) };

        let storage = self.storage.clone();
        let write = tokio::spawn(async move { storage.checkpoint(checkpoint).await.map(|()| write_guard) });
        let write_guard = write.await.unwrap_or(Err(StorageError::Closed))?;
        self.lock().checkpoint_duration = started.elapsed();

        Ok((write_guard, inspected))
    }

    /// Returns when the checkpoint interval expires, or `None` if nothing has changed.
    pub(crate) fn checkpoint_deadline(&self, options: &ConsensusOptions) -> Option<Instant> {
        self.lock().dirty_since.map(|since| since + options.checkpoint_interval)
    }

    /// Whether a checkpoint is due, by time, bytes or rows.
    pub(crate) fn is_checkpoint_due(&self, options: &ConsensusOptions) -> bool {
        let state = self.lock();
        let Some(since) = state.dirty_since else { return false };
        let (age, rows) = (since.elapsed(), state.machine.changed_row_count());
        let has_paused = age >= state.checkpoint_duration * EARLY_CHECKPOINT_PAUSE_FACTOR;
        let is_worth_it =
            rows >= EARLY_CHECKPOINT_ROWS && state.bytes_since_checkpoint >= EARLY_CHECKPOINT_BYTES;

        age >= options.checkpoint_interval
            || (is_worth_it && has_paused)
            || state.bytes_since_checkpoint >= options.checkpoint_bytes
            || rows >= options.checkpoint_rows
    }

    /// Whether a snapshot is due.
    pub(crate) fn is_snapshot_due(&self, options: &ConsensusOptions) -> bool {
        let state = self.lock();
        let base = state.snapshot_index.map_or(0, |index| index + 1);
        let entries = (state.applied_index() + 1).saturating_sub(base);
        let delayed =
            |threshold: u64| threshold.saturating_add(threshold / SNAPSHOT_PHASES * state.snapshot_delay);

        // A large state raises both thresholds by the same factor.
        let bytes_max = options.snapshot_bytes.max(LOG_BYTES_PER_SNAPSHOT_BYTE * state.snapshot_size_bytes);
        let entries_max = options.snapshot_entries.saturating_mul(bytes_max / options.snapshot_bytes.max(1));
        state.bytes_since_snapshot >= delayed(bytes_max) || entries >= delayed(entries_max)
    }

    /// Starts to purge the log down to [`Self::tail_bytes`], unless the snapshot would take more than the `gain_bytes` that it frees.
    pub(crate) fn shorten_log(&self, gain_bytes: u64) {
        let mut state = self.lock();
        if state.snapshot_index < Some(state.applied_index()) && gain_bytes > state.snapshot_size_bytes {
            state.make_snapshot_due();
        }
        self.log_released.notify_one();
    }

    /// Prevents checkpoints from releasing any block until the returned guard is dropped. Used while a snapshot is
    /// received, because its sender skips the blocks that this replica has, and while an [`Image`] is read.
    pub(crate) fn prevent_block_drops(self: &Arc<Self>) -> BlockDropGuard {
        self.lock().drop_guards += 1;
        BlockDropGuard { replica: Arc::clone(self) }
    }
}

impl State {
    pub(super) fn make_snapshot_due(&mut self) {
        // Above every threshold, with room to add more bytes without overflow.
        self.bytes_since_snapshot = u64::MAX / 2;
    }

    fn take_checkpoint(&mut self, now: Instant) -> Option<Checkpoint> {
        self.expire_transfer_image(now);
        let pins: Vec<Arc<Image>> = self.pinned_images.iter().filter_map(std::sync::Weak::upgrade).collect();
        let is_guarded = self.drop_guards > 0;
        let is_needed = |index: &u64| is_guarded || pins.iter().any(|pin| pin.pins_block(*index, now));
        let (kept, dropped): (Vec<u64>, Vec<u64>) = self.pending_drops.drain(..).partition(is_needed);
        self.pending_drops = kept;
        if self.dirty_since.is_none() && dropped.is_empty() {
            return None;
        }
        let applied = self.machine.applied()?;
        // A later checkpoint must release the retained blocks, even if no further entry arrives.
        self.dirty_since = self.dirty_since.filter(|_| !self.pending_drops.is_empty()).map(|_| now);
        self.bytes_since_checkpoint = 0;
        self.last_changed_rows = 0;
        let meta = codec::encode_snapshot_meta(&self.meta());
        Some(Checkpoint { applied, meta, rows: self.machine.take_changes(), dropped })
    }
}

/// Prevents the replica from releasing blocks while it is alive.
pub(crate) struct BlockDropGuard {
    replica: Arc<Replica>,
}

impl Drop for BlockDropGuard {
    fn drop(&mut self) {
        self.replica.lock().drop_guards -= 1;
    }
}
