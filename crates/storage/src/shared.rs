//! The state that [`Storage`](crate::Storage) shares with the storage of each group, and the handling of fatal errors.

use crate::departed_groups::{self, DepartedGroups};
use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::file;
use crate::group_rows::GroupRows;
use crate::log::Log;
use crate::store::{Store, StoreError};
use parking_lot::Mutex;
use quorate_types::{GroupId, LogId};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;

/// A marker file that is written when the row store fails at run time. It makes the next start rebuild the store.
pub(crate) const STORE_BROKEN_MARKER: &str = "store.broken";

/// A group's [`GroupRows`]. The lock is held for the whole of a checkpoint, snapshot, install or removal.
pub(crate) type SharedGroupRows = Arc<AsyncMutex<GroupRows>>;

pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) rows_by_group: Mutex<BTreeMap<GroupId, SharedGroupRows>>,
    pub(crate) departed_groups: Mutex<DepartedGroups>,
    /// Held while `departed_groups` is updated, first on disk and then in memory.
    pub(crate) departed_groups_update: AsyncMutex<()>,
}

impl Shared {
    /// See [`crate::GroupStorage::catch_up_target`]. Also works for a group that is not on this disk, and does not
    /// create it.
    pub(crate) fn catch_up_target(&self, group: GroupId) -> Option<LogId> {
        let previous_last = self.departed_groups.lock().get(&group)?.last;
        let last = self.log.state.lock().groups.get(&group).and_then(|group| group.metadata.last);
        previous_last.filter(|_| last < previous_last)
    }

    /// Updates the retained vote and last log ID of the groups that were removed from this node. Durable on return.
    pub(crate) async fn update_departed_groups(
        &self,
        change: impl FnOnce(&mut DepartedGroups),
    ) -> Result<()> {
        let _guard = self.departed_groups_update.lock().await;
        let old_groups = self.departed_groups.lock().clone();
        let mut new_groups = old_groups.clone();
        change(&mut new_groups);
        if new_groups != old_groups {
            departed_groups::write(&*self.disk, &new_groups).await?;
            *self.departed_groups.lock() = new_groups;
        }
        Ok(())
    }

    pub(crate) fn group_rows(&self, group: GroupId) -> SharedGroupRows {
        Arc::clone(self.rows_by_group.lock().entry(group).or_default())
    }

    /// Stops the storage if `result` is a fatal error. A failure of the row store is first recorded in a marker file,
    /// so that the next start rebuilds the store.
    pub(crate) async fn stop_if_fatal<T>(&self, result: Result<T>) -> Result<T> {
        let error = match result {
            // A call that arrives after `Storage::close` does not mean that the store is damaged.
            Err(StorageError::Store(StoreError::Closed)) if self.log.state.lock().is_closed => {
                return Err(StorageError::Closed);
            }
            Err(StorageError::Stopped(_) | StorageError::Closed) => return result,
            Err(error) if !error.is_refusal() => error,
            result => return result,
        };
        if matches!(error, StorageError::Store(_) | StorageError::Rows { .. }) {
            let marker =
                file::replace_checked(&*self.disk, STORE_BROKEN_MARKER, error.to_string().as_bytes()).await;
            if let Err(error) = marker {
                tracing::warn!(%error, "could not record the failure of the row store");
            }
        }
        Err(self.log.fail(error).await)
    }
}
