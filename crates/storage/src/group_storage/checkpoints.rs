//! Writing and reading a group's checkpoint: the rows of its state machine as of one entry.
//!
//! A checkpoint also records which entry blocks are live.

use super::GroupStorage;
use crate::error::Result;
use crate::group_rows;
use crate::snapshot::Row;
use crate::store::Change;
use quorate_types::{LogId, simulation};
use std::collections::BTreeSet;

/// The changes that one checkpoint writes to the row store.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// The last entry whose effects are in the rows.
    pub applied: LogId,
    /// Opaque data of the caller, such as the membership. At most 65,280 bytes.
    pub meta: Vec<u8>,
    /// The rows that changed since the last checkpoint. A value of `None` deletes the row.
    pub rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// The indexes of entries at or before `applied` whose blocks are no longer needed.
    pub dropped: Vec<u64>,
}

/// The state of a group as of its last checkpoint or installed snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// The last entry whose effects are in the rows, or `None` if the group has no checkpoint.
    pub applied: Option<LogId>,
    /// The opaque data that was stored with the checkpoint or snapshot.
    pub meta: Option<Vec<u8>>,
    /// Every row, ordered by key.
    pub rows: Vec<Row>,
}

impl GroupStorage {
    /// Returns the `applied` and `meta` of the last checkpoint or installed snapshot, without reading any rows.
    pub async fn checkpoint_metadata(&self) -> (Option<LogId>, Option<Vec<u8>>) {
        let group_rows = self.group_rows.lock().await;
        (group_rows.applied, group_rows.meta.clone())
    }

    /// Atomically stores the changes since the last checkpoint. Durable on return. Does nothing if the stored
    /// checkpoint is newer.
    ///
    /// # Errors
    /// A refusal if a key or `meta` is too large, and `Closed` if the group was removed. All other errors are fatal.
    pub async fn checkpoint(&self, checkpoint: Checkpoint) -> Result<()> {
        self.run_to_completion(self.clone().try_checkpoint(checkpoint)).await
    }

    async fn try_checkpoint(self, checkpoint: Checkpoint) -> Result<()> {
        let Checkpoint { applied, meta, rows, dropped } = checkpoint;
        self.check_sizes(&meta, rows.iter().map(|(key, _)| key))?;
        let mut group_rows = self.lock_rows().await?;
        if group_rows.applied.is_some_and(|durable| applied < durable) {
            return Ok(());
        }
        // An entry can be committed and applied before it is durable on this node. The rows must not get ahead of the
        // durable log.
        if !simulation::bug_enabled("write rows ahead of the log") {
            self.shared.log.barrier().await?;
        }
        group_rows.preloaded_rows = None;
        let previous_index = group_rows.applied.map(|before| before.index);
        let dropped_set: BTreeSet<u64> = dropped.iter().copied().collect();
        let mut changes: Vec<Change> = Vec::new();
        for (key, value) in rows {
            changes.extend(group_rows.row_changes(self.id, &key, value.as_deref()));
        }
        // The store lists only the blocks up to the previous checkpoint.
        let stored_drops =
            dropped_set.iter().filter(|index| previous_index.is_some_and(|before| **index <= before));
        changes.extend(stored_drops.map(|index| group_rows::delete_live_block(self.id, *index)));
        self.inspect(|group| {
            let new_blocks = group.blocks_between(previous_index, applied.index);
            let live_blocks = new_blocks.filter(|(index, _)| !dropped_set.contains(index));
            changes.extend(live_blocks.map(|(index, _)| group_rows::put_live_block(self.id, index)));
        });
        group_rows.applied = Some(applied);
        group_rows.meta = Some(meta);
        changes.push(group_rows.metadata_change(self.id));
        self.shared.store.apply(changes).await?;
        self.release_blocks(&dropped, applied.index);
        Ok(())
    }

    /// Releases the blocks that the checkpoint at `applied` made unnecessary. That checkpoint must already be durable.
    fn release_blocks(&self, dropped: &[u64], applied: u64) {
        let mut state = self.shared.log.state.lock();
        let Some(group) = state.groups.get_mut(&self.id) else { return };
        let mut released = group.drop_blocks(dropped);
        // An abandoned snapshot transfer leaves received blocks behind. The log has now supplied those entries, so
        // release the blocks. Otherwise they would pin their segments forever.
        released.extend(group.release_received(applied));
        if !released.is_empty() {
            state.release(released);
            drop(state);
            self.shared.log.wake_maintenance.notify_one();
        }
    }

    /// Returns the state as of the last checkpoint or installed snapshot.
    ///
    /// # Errors
    /// All errors are fatal. Damaged rows are rebuilt at the next start.
    pub async fn recovered(&self) -> Result<Recovered> {
        self.recovered_part(|_| true).await
    }

    /// Like [`Self::recovered`], but returns only the rows whose key `is_wanted`. The others are not read.
    ///
    /// The first byte of a key is the row's *kind*. `is_wanted` must give the same answer for all rows of a kind.
    ///
    /// # Errors
    /// As for [`Self::recovered`].
    pub async fn recovered_part(&self, is_wanted: fn(&[u8]) -> bool) -> Result<Recovered> {
        let mut group_rows = self.group_rows.lock().await;
        let rows = match group_rows.preloaded_rows.take() {
            Some(rows) => Ok(rows.into_iter().filter(|row| is_wanted(&row.key)).collect()),
            None => group_rows.read_rows(&*self.shared.store, self.id, is_wanted).await,
        };
        let rows = self.shared.stop_if_fatal(rows).await?;
        Ok(Recovered { applied: group_rows.applied, meta: group_rows.meta.clone(), rows })
    }
}
