//! Writing a group's snapshots, and receiving and installing snapshots from other replicas.
//!
//! A snapshot holds the rows and lists the live entry blocks. The blocks themselves are in the log, so a
//! replica receives the ones that it lacks before the install.

use super::{GroupStorage, Recovered};
use crate::error::{Result, StorageError, io};
use crate::group_rows::{self, GroupRows};
use crate::log::GroupLog;
use crate::log::record::Kind;
use crate::snapshot::{self, Row, StoredSnapshot};
use crate::store::Change;
use bytes::Bytes;
use quorate_types::LogId;
use std::collections::BTreeMap;

impl GroupStorage {
    /// Writes a snapshot file and deletes the group's older ones. Durable on return.
    ///
    /// # Errors
    /// [`StorageError::Closed`] if the group was removed. All other errors are fatal.
    pub async fn write_snapshot(&self, meta: Vec<u8>, last: LogId, rows: Vec<Row>) -> Result<()> {
        let live =
            self.inspect(|group| group.blocks_between(None, last.index).map(|(index, _)| index).collect());
        let stored_snapshot = StoredSnapshot { last, meta, rows, live_blocks: live.unwrap_or_default() };
        self.run_to_completion(self.clone().try_write_snapshot(stored_snapshot)).await
    }

    async fn try_write_snapshot(self, snapshot: StoredSnapshot) -> Result<()> {
        let _guard = self.lock_rows().await?;
        // If the row store is lost, it is rebuilt from the snapshot and the log. So the durable log must reach the
        // snapshot.
        self.shared.log.barrier().await?;
        snapshot::write(&*self.shared.disk, self.id, &snapshot).await?;
        snapshot::remove(&*self.shared.disk, self.id, Some(snapshot.last)).await
    }

    /// Writes the last checkpoint as a snapshot, and purges the log up to it. Durable on return. Does nothing if there
    /// is no checkpoint. Only for a group that is not running.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn purge_to_checkpoint(&self) -> Result<()> {
        let Recovered { applied, meta, rows } = self.recovered().await?;
        let Some((applied, meta)) = applied.zip(meta) else { return Ok(()) };
        self.write_snapshot(meta, applied, rows).await?;
        self.purge(applied).await
    }

    /// Returns the newest snapshot whose file is intact.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn snapshot(&self) -> Result<Option<StoredSnapshot>> {
        let _guard = self.group_rows.lock().await;
        self.shared.stop_if_fatal(snapshot::newest(&*self.shared.disk, self.id).await).await
    }

    /// Returns the index and CRC-32C of the live blocks up to entry `upto` (`u64::MAX` for all), and of all blocks that
    /// were received with a snapshot but are not installed yet.
    pub fn held_blocks(&self, upto: u64) -> Vec<(u64, u32)> {
        let list_blocks = |group: &GroupLog| {
            let mut checksums: BTreeMap<u64, u32> =
                group.blocks_between(None, upto).map(|(index, slot)| (index, slot.crc)).collect();
            checksums.extend(group.received().map(|(index, slot)| (index, slot.crc)));
            checksums.into_iter().collect()
        };
        self.inspect(list_blocks).unwrap_or_default()
    }

    /// Returns the total size of the live blocks that `is_selected` accepts by their index, in bytes.
    pub fn block_bytes(&self, is_selected: impl Fn(u64) -> bool) -> u64 {
        let add_up = |group: &GroupLog| {
            let blocks = group.blocks_between(None, u64::MAX).filter(|(index, _)| is_selected(*index));
            blocks.map(|(_, slot)| u64::from(slot.len)).sum()
        };
        self.inspect(add_up).unwrap_or_default()
    }

    /// Returns the free space on the disk, in bytes.
    ///
    /// # Errors
    /// The disk cannot be measured.
    pub async fn free_bytes(&self) -> Result<u64> {
        self.shared.disk.free_bytes().await.map_err(io("measuring", "the free space"))
    }

    /// Queues a block that was received with a snapshot. It is durable after the next [`GroupStorage::sync`] or
    /// [`GroupStorage::install`]. The install makes it part of the group.
    ///
    /// # Errors
    /// A refusal if the block is too large. All other errors are fatal.
    pub fn receive_block(&self, id: LogId, bytes: Bytes) -> Result<()> {
        self.shared.log.receive(self.id, id, bytes)
    }

    /// Waits until all previously appended entries and received blocks are durable.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn sync(&self) -> Result<()> {
        self.shared.log.barrier().await
    }

    /// Replaces the group's state with a snapshot. Atomic across a power cut, and durable on return.
    ///
    /// The rows are replaced and the log is purged up to `last`. Of the blocks up to `last`, exactly those in `live`
    /// remain; each must be in the log or have been received. Entries after `last` remain only if the log agrees with
    /// the snapshot at `last`.
    ///
    /// # Errors
    /// A refusal if a block is missing or a key or `meta` is too large, and [`StorageError::Closed`] if the group was
    /// removed. These errors change no data. All other errors are fatal.
    pub async fn install(&self, meta: Vec<u8>, last: LogId, rows: Vec<Row>, live: Vec<u64>) -> Result<()> {
        let mut snapshot = StoredSnapshot { last, meta, rows, live_blocks: live };
        snapshot.live_blocks.sort_unstable();
        self.run_to_completion(self.clone().try_install(snapshot)).await
    }

    async fn try_install(self, snapshot: StoredSnapshot) -> Result<()> {
        self.check_sizes(&snapshot.meta, snapshot.rows.iter().map(|row| &row.key))?;
        let (last, live) = (snapshot.last, &snapshot.live_blocks);
        // While this lock is held, no checkpoint can release a received block.
        let mut group_rows = self.lock_rows().await?;
        let missing_index = self.inspect(|group| group.first_missing_block(live));
        if let Some(index) = missing_index.unwrap_or(live.first().copied()) {
            return Err(StorageError::MissingBlock { group: self.id, last, index });
        }
        let (disk, store, log) = (&*self.shared.disk, &*self.shared.store, &self.shared.log);
        // First make the received blocks and the snapshot file durable, so that the rows can be rebuilt from them.
        log.barrier().await?;
        snapshot::write(disk, self.id, &snapshot).await?;
        let generation = group_rows.generation + 1;
        let mut new_rows = GroupRows::write_generation(store, self.id, generation, &snapshot).await?;
        new_rows.installed = Some(last);
        // This atomic write is the commit point of the install.
        let mut commit: Vec<Change> = group_rows::live_blocks(store, self.id)
            .await?
            .into_iter()
            .filter(|index| live.binary_search(index).is_err())
            .map(|index| group_rows::delete_live_block(self.id, index))
            .collect();
        commit.extend(new_rows.commit_changes(self.id, live));
        store.apply(commit).await?;
        *group_rows = new_rows;
        log.change_group(Kind::Install, self.id, |group| Some(group.install(last, live))).await?;
        log.wake_maintenance.notify_one();
        group_rows::keep_generation(store, self.id, generation).await?;
        snapshot::remove(disk, self.id, Some(last)).await
    }
}
