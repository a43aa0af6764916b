//! The storage of one Raft group: its log entries, its rows and its snapshots.
//!
//! A *checkpoint* writes the changed rows of the state machine to the row store. An entry block stays *live*,
//! and readable, after Raft has purged its entry, until a checkpoint or an installed snapshot drops it.

mod checkpoints;
mod entries;
mod snapshots;

pub use checkpoints::{Checkpoint, Recovered};

use crate::error::{Result, StorageError, check_len};
use crate::group_rows::{GroupRows, META_BYTES_MAX, ROW_KEY_BYTES_MAX};
use crate::log::{GroupLog, StopOnPanic};
use crate::shared::{Shared, SharedGroupRows};
use quorate_types::GroupId;
use std::sync::Arc;
use tokio::sync::MutexGuard;
use tokio::task::JoinError;

/// A handle to a group's log, rows and snapshots. Clones share the same storage.
///
/// All async methods are cancel safe. A cancelled checkpoint, snapshot or install runs to completion in the background.
/// A cancelled [`Self::purge_to_checkpoint`] may write its snapshot without purging. Any other cancelled call either
/// takes full effect or has no effect.
///
/// After the group is removed, checkpoints, snapshots and installs through older handles fail with
/// [`StorageError::Closed`].
#[derive(Clone)]
pub struct GroupStorage {
    id: GroupId,
    shared: Arc<Shared>,
    group_rows: SharedGroupRows,
}

impl GroupStorage {
    pub(crate) fn new(id: GroupId, shared: Arc<Shared>) -> Self {
        Self { id, group_rows: shared.group_rows(id), shared }
    }

    /// Returns the ID of the group.
    pub fn id(&self) -> GroupId {
        self.id
    }

    fn inspect<T>(&self, inspect: impl FnOnce(&GroupLog) -> T) -> Option<T> {
        self.shared.log.state.lock().groups.get(&self.id).map(inspect)
    }

    /// Runs `work` in its own task, so that a cancelled caller cannot leave a partial install in memory. A panic or a
    /// fatal error stops the storage.
    async fn run_to_completion(&self, work: impl Future<Output = Result<()>> + Send + 'static) -> Result<()> {
        let shared = Arc::clone(&self.shared);
        let work = tokio::spawn(async move {
            let _guard = StopOnPanic(&shared.log);
            shared.stop_if_fatal(work.await).await
        });
        // Unless the task panicked, joining fails only when the runtime shuts down.
        let join_error =
            |error: JoinError| if error.is_panic() { StorageError::Panicked } else { StorageError::Closed };
        work.await.map_err(join_error)?
    }

    /// Locks the group's rows for a change. Fails if the group was removed: a snapshot may still be in progress at that
    /// point, and its files would never be deleted.
    async fn lock_rows(&self) -> Result<MutexGuard<'_, GroupRows>> {
        let group_rows = self.group_rows.lock().await;
        if group_rows.is_removed { Err(StorageError::Closed) } else { Ok(group_rows) }
    }

    fn check_sizes<'a>(&self, meta: &[u8], keys: impl Iterator<Item = &'a Vec<u8>>) -> Result<()> {
        check_len(self.id, "the meta of a checkpoint", meta.len(), META_BYTES_MAX)?;
        check_len(self.id, "the key of a row", keys.map(Vec::len).max().unwrap_or(0), ROW_KEY_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{SimDisk, SimStore, Storage, StorageOptions};

    #[tokio::test]
    async fn panic_in_a_checkpoint_or_install_stops_the_storage() {
        let (disk, store) = (SimDisk::new(1).mount(), SimStore::new(1).mount());
        let storage = Storage::open(disk, store, StorageOptions::default()).await.unwrap();
        let group = storage.group(GroupId::new(1));
        let result = group.run_to_completion(async { panic!("the change is half done") }).await;
        assert!(matches!(result, Err(StorageError::Panicked)), "{result:?}");
        assert!(matches!(storage.failed().borrow().as_deref(), Some(StorageError::Panicked)));
        assert!(matches!(group.sync().await, Err(StorageError::Stopped(_))));
    }
}
