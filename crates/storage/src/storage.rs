//! The data directory of a node: the log, the row store and the snapshot files of all its groups.

use crate::data_directory;
use crate::departed_groups::{self, DepartedGroups};
use crate::disk::Disk;
use crate::error::{OpenError, Result, StorageError, io};
use crate::file;
use crate::group_rows::{self, GroupRows};
use crate::group_storage::GroupStorage;
use crate::log::{DamagedEntry, FoundEntry, Log, QueuedRecord, record::Kind};
use crate::open;
use crate::options::StorageOptions;
use crate::shared::Shared;
use crate::snapshot;
use crate::stats::StorageStats;
use crate::store::{Key, OpenStore, StoreError};
use futures::future::BoxFuture;
use quorate_types::{GroupId, LogId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::watch;

/// A handle to all on-disk data of a node. Clones share the same storage.
///
/// Unless a method says otherwise, every error except a refusal ([`StorageError::is_refusal`]) is fatal: the storage
/// stops, and the node must exit. In particular, a failed sync is never retried.
#[derive(Clone)]
pub struct Storage {
    pub(crate) shared: Arc<Shared>,
}

/// For each group, the number of log entries that [`Storage::salvage`] discarded.
pub type DiscardedEntries = BTreeMap<GroupId, u64>;

impl Storage {
    /// Opens the data directory and creates any missing files. Replays the log, cuts off a write that a crash
    /// interrupted, and opens the row store. A damaged row store is rebuilt from the log and the snapshots. Must be
    /// called on a tokio runtime, which then runs the log's background tasks.
    ///
    /// # Errors
    /// [`OpenError`]; see [`OpenError::is_damage`].
    pub fn open(
        disk: Arc<dyn Disk>,
        store: Arc<dyn OpenStore>,
        options: StorageOptions,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        // Boxed so that this large future is not compiled again for every caller.
        Box::pin(open::open(disk, store, options))
    }

    /// Opens the readable part of a data directory, even if [`Storage::open`] rejects it as damaged. Use this only to
    /// recover a cluster, because votes and confirmed entries may be lost.
    ///
    /// Each group's log begins after its checkpoint and ends before the first missing entry. The second return value is
    /// the number of discarded entries of each group. [`Log::damaged`] reports missing blocks (payloads of applied
    /// entries that are still needed). The caller must not append or replace anything before calling
    /// [`Storage::accept_salvage`]. Until that call, a later start still finds the original damage.
    ///
    /// # Errors
    /// [`OpenError`] when the disk fails, or when the row store and the snapshot of any group are both lost.
    pub fn salvage(
        disk: Arc<dyn Disk>,
        store: Arc<dyn OpenStore>,
    ) -> BoxFuture<'static, Result<(Self, DiscardedEntries), OpenError>> {
        Box::pin(open::open_salvaged(disk, store))
    }

    /// Accepts the data loss of [`Storage::salvage`] and discards the votes of groups that were removed from this node.
    /// Durable on return. The directory can be opened normally once every missing block has been replaced.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn accept_salvage(&self) -> Result<()> {
        departed_groups::write(&*self.shared.disk, &DepartedGroups::new()).await?;
        self.shared.log.accept_salvage().await?;
        // The row store may not list every block that the salvage retained.
        let mut changes = Vec::new();
        for (id, group) in &self.shared.log.state.lock().groups {
            let blocks = group.blocks_from(0);
            changes.extend(blocks.map(|(index, _)| group_rows::put_live_block(*id, index)));
        }
        Ok(self.shared.store.apply(changes).await?)
    }

    /// Returns the groups that have data on this disk, and those that were passed to [`Storage::group`] but have no
    /// data yet.
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups: BTreeSet<GroupId> = self.shared.log.state.lock().groups.keys().copied().collect();
        groups.extend(self.shared.rows_by_group.lock().keys());
        groups.into_iter().collect()
    }

    /// Returns the storage of one group. A group that is not on disk is empty and is created by its first write.
    pub fn group(&self, id: GroupId) -> GroupStorage {
        GroupStorage::new(id, Arc::clone(&self.shared))
    }

    /// Deletes all data of a group except its vote and its last log ID (see [`GroupStorage::catch_up_target`]). If a
    /// power cut interrupts the removal, the next start completes it.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn remove_group(&self, id: GroupId) -> Result<()> {
        self.shared.stop_if_fatal(self.try_remove(id).await).await
    }

    async fn try_remove(&self, id: GroupId) -> Result<()> {
        let group_rows = self.shared.group_rows(id);
        let mut group_rows = group_rows.lock().await;
        let store = &*self.shared.store;
        self.record_departure(id).await?;
        // Once this marker is stored, the next start completes an interrupted removal.
        let marker = (Key::Removed(id).encode(), Some(vec![1]));
        store.apply(vec![marker, (Key::Applied(id).encode(), None)]).await?;
        let removal = self.shared.log.change(|state| {
            let group = state.groups.remove(&id).unwrap_or_default();
            Some(QueuedRecord::with_metadata(Kind::Remove, id, &group.metadata, group.release_all()))
        });
        removal.await?;
        snapshot::remove(&*self.shared.disk, id, None).await?;
        group_rows::clear(store, Key::GroupStart(id).encode(), Key::Removed(id).encode()).await?;
        store.apply(vec![(Key::Removed(id).encode(), None)]).await?;
        *group_rows = GroupRows::default();
        group_rows.is_removed = true;
        self.shared.rows_by_group.lock().remove(&id);
        Ok(())
    }

    /// Saves the group's vote and last log ID. A removal that is resumed after a power cut may no longer find them in
    /// the log, so values that were saved earlier are preserved.
    async fn record_departure(&self, id: GroupId) -> Result<()> {
        let metadata = self.shared.log.state.lock().groups.get(&id).map(|group| group.metadata.clone());
        let Some(metadata) = metadata.filter(|metadata| metadata.vote.is_some() || metadata.last.is_some())
        else {
            return Ok(());
        };
        let change = |groups: &mut DepartedGroups| {
            let departed = groups.entry(id).or_default();
            departed.vote = metadata.vote.or_else(|| departed.vote.take());
            departed.last = departed.last.max(metadata.last);
        };
        self.shared.update_departed_groups(change).await
    }

    /// Discards the retained vote and last log ID of groups that were deleted from the whole cluster and so cannot
    /// return.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn forget_departed_groups(&self, is_deleted: impl Fn(GroupId) -> bool) -> Result<()> {
        let result =
            self.shared.update_departed_groups(|groups| groups.retain(|group, _| !is_deleted(*group))).await;
        self.shared.stop_if_fatal(result).await
    }

    /// Replaces the [catch-up target](GroupStorage::catch_up_target) of each listed group. Durable on return.
    ///
    /// # Errors
    /// All errors are fatal.
    pub async fn set_catch_up_targets(&self, targets: &BTreeMap<GroupId, LogId>) -> Result<()> {
        let change = |groups: &mut DepartedGroups| {
            for (group, target) in targets {
                groups.entry(*group).or_default().last = Some(*target);
            }
        };
        self.shared.stop_if_fatal(self.shared.update_departed_groups(change).await).await
    }

    /// Records that the state of a group differs from that of its other replicas. Durable on return. The record
    /// stays until the data is moved aside, or until [`Storage::unmark_diverged`].
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn mark_diverged(&self, group: GroupId) -> Result<()> {
        file::replace_checked(&*self.shared.disk, &data_directory::diverged_marker(group), &[]).await
    }

    /// Undoes [`Storage::mark_diverged`]. Durable on return.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn unmark_diverged(&self, group: GroupId) -> Result<()> {
        file::remove_durably(&*self.shared.disk, &data_directory::diverged_marker(group)).await
    }

    /// Returns the groups that were passed to [`Storage::mark_diverged`].
    ///
    /// # Errors
    /// Fails if the data directory cannot be listed.
    pub async fn diverged_groups(&self) -> Result<BTreeSet<GroupId>> {
        data_directory::diverged_groups(&*self.shared.disk).await
    }

    /// Returns the log of all groups, to list and repair its damaged entries.
    pub fn log(&self) -> &Log {
        &self.shared.log
    }

    /// Looks up an entry that is damaged on another node. The local replica need not be running. Does not wait for a
    /// repair if the entry is also damaged on this node.
    ///
    /// # Errors
    /// Fails if the storage has stopped or the read fails. A failed read does not stop the storage.
    pub async fn find(&self, entry: &DamagedEntry) -> Result<FoundEntry> {
        let lookup = self.shared.log.find(entry).await?;
        // A replica that was on this disk before may have had the entry.
        let had_entry = self.shared.catch_up_target(entry.group).is_some_and(|last| last >= entry.id);
        Ok(if lookup == FoundEntry::Absent && had_entry { FoundEntry::Damaged } else { lookup })
    }

    /// Returns a channel that is set to the fatal error when the storage stops.
    pub fn failed(&self) -> watch::Receiver<Option<Arc<StorageError>>> {
        self.shared.log.failed.subscribe()
    }

    /// Returns the statistics for the metrics page.
    pub fn stats(&self) -> StorageStats {
        self.shared.log.stats()
    }

    /// Returns the free space of the disk in bytes.
    ///
    /// # Errors
    /// Fails if the free space cannot be determined. This error is not fatal.
    pub async fn free_bytes(&self) -> Result<u64> {
        self.shared.disk.free_bytes().await.map_err(io("measuring", "the free space"))
    }

    /// Writes all queued records and stops the storage. Later calls fail. Durability does not depend on calling this.
    pub async fn close(&self) {
        self.shared.log.close().await;
        if let Err(error @ StoreError::Broken { .. }) = self.shared.store.close().await {
            tracing::warn!(%error, "could not close the row store");
        }
    }
}
