//! The data directory of a node: log, row store and snapshot files of all its groups.

use crate::disk::Disk;
use crate::error::{OpenError, StorageError, io};
use crate::file;
use crate::group_storage::GroupStorage;
use crate::ledger::{self, Ledger};
use crate::left::{self, AllLeft, LEFT};
use crate::log::{self, DAMAGED, DamagedEntry, FoundEntry, Log, UNSYNCED, record::Kind};
use crate::open::{self, Opened};
use crate::options::StorageOptions;
use crate::snapshot;
use crate::stats::StorageStats;
use crate::store::{Key, OpenStore, Store, StoreError};
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_types::{GroupId, LogId, probe};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Mutex as AsyncMutex, watch};

/// Says that the row store was lost while the node ran: the next start rebuilds it.
pub(crate) const STORE_BROKEN: &str = "store.broken";

/// Everything that a node has on disk. Clones are handles of the same.
///
/// After any error but a refusal ([`StorageError::is_refusal`]) nothing works any more and the node must exit:
/// a failed sync is never retried (DESIGN §2.12).
#[derive(Clone)]
pub struct Storage {
    shared: Arc<Shared>,
}

/// For each group, the number of log entries that [`Storage::salvage`] has left out.
pub type CutEntries = BTreeMap<GroupId, u64>;

/// A group's ledger, locked for as long as a change of it takes.
pub(crate) type SharedLedger = Arc<AsyncMutex<Ledger>>;

pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) store: Arc<dyn Store>,
    opener: Arc<dyn OpenStore>,
    pub(crate) log: Arc<Log>,
    ledgers: Mutex<BTreeMap<GroupId, SharedLedger>>,
    left: Mutex<AllLeft>,
    /// Held while what is in `left` changes, on disk and then in memory.
    leaving: AsyncMutex<()>,
}

impl Shared {
    pub(crate) fn left(&self) -> MutexGuard<'_, AllLeft> {
        self.left.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// See [`GroupStorage::owed`]. Works for groups that are not on this disk, and does not make them known.
    pub(crate) fn owed(&self, group: GroupId) -> Option<LogId> {
        let had = self.left().get(&group)?.last;
        let last = self.log.lock().groups.get(&group).and_then(|group| group.mark.last);
        had.filter(|_| last < had)
    }

    /// Changes what is known of groups that left. Durable on return.
    async fn change_left(&self, change: impl FnOnce(&mut AllLeft)) -> Result<(), StorageError> {
        let _one = self.leaving.lock().await;
        let before = self.left().clone();
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            left::write(&*self.disk, &after).await?;
            *self.left() = after;
        }
        Ok(())
    }

    fn ledger(&self, group: GroupId) -> SharedLedger {
        let mut ledgers = self.ledgers.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(ledgers.entry(group).or_default())
    }

    /// Stops the storage, unless only this call was refused. A lost row store is noted first, so that the next
    /// start rebuilds it.
    pub(crate) async fn fail(&self, error: StorageError) -> StorageError {
        match error {
            error if error.is_refusal() => error,
            error @ (StorageError::Stopped(_) | StorageError::Closed) => error,
            error => {
                if matches!(error, StorageError::Store(_) | StorageError::Rows { .. }) {
                    let note =
                        file::replace_checked(&*self.disk, STORE_BROKEN, error.to_string().as_bytes()).await;
                    if let Err(error) = note {
                        tracing::warn!(%error, "the loss of the row store could not be noted");
                    }
                }
                self.log.fail(error).await
            }
        }
    }
}

impl Storage {
    /// Opens the data directory, creating what is missing: reads the log, cuts a torn tail, opens the row store
    /// and rebuilds it from log and snapshots if it is damaged. Must run on a tokio runtime, which then runs the
    /// writer.
    ///
    /// # Errors
    /// [`OpenError`]; see [`OpenError::is_damage`].
    pub fn open(
        disk: Arc<dyn Disk>,
        store: Arc<dyn OpenStore>,
        options: StorageOptions,
    ) -> BoxFuture<'static, Result<Self, OpenError>> {
        // Boxed, so that nobody who calls it compiles all of it once more.
        Box::pin(async move {
            let opened = open::open(&disk, &*store, options).await?;
            Self::new(disk, store, opened).await
        })
    }

    /// Opens what is left of a data directory, also one that [`Storage::open`] refuses as damaged. Only for the recovery of a cluster,
    /// because votes and confirmed entries may be forgotten.
    ///
    /// Each group's log begins after its checkpoint, and ends before the first entry that is missing. The second result is the number of
    /// entries that this leaves out, by group. Missing blocks are reported by [`Storage::damaged`]. The caller must not append or replace
    /// anything before [`Storage::accept_salvage`]. Until then, later starts find the directory as damaged as it was.
    ///
    /// # Errors
    /// [`OpenError`] when the disk fails, or when the row store and the snapshot of any group are both lost.
    pub fn salvage(
        disk: Arc<dyn Disk>,
        store: Arc<dyn OpenStore>,
    ) -> BoxFuture<'static, Result<(Self, CutEntries), OpenError>> {
        Box::pin(async move {
            let (opened, cut) = open::open_salvaged(&disk, &*store).await?;
            Ok((Self::new(disk, store, opened).await?, cut))
        })
    }

    /// Accepts the losses of [`Storage::salvage`], and forgets the votes of groups that have left this disk. Durable on return. The
    /// directory can be opened again when each missing block has been replaced.
    ///
    /// # Errors
    /// When the disk refuses.
    pub async fn accept_salvage(&self) -> Result<(), StorageError> {
        left::write(&*self.shared.disk, &AllLeft::new()).await?;
        self.shared.log.accept_salvage().await?;
        // The rows may not name all blocks that the salvage has kept.
        let mut places = Vec::new();
        for (id, group) in &self.shared.log.lock().groups {
            places.extend(group.blocks_from(0).map(|(index, slot)| ledger::place(*id, index, slot)));
        }
        Ok(self.shared.store.apply(places).await?)
    }

    async fn new(disk: Arc<dyn Disk>, store: Arc<dyn OpenStore>, opened: Opened) -> Result<Self, OpenError> {
        let share = |(group, ledger)| (group, Arc::new(AsyncMutex::new(ledger)));
        let ledgers = opened.ledgers.into_iter().map(share).collect();
        let shared = Shared {
            disk,
            store: opened.store,
            opener: store,
            log: opened.log,
            ledgers: Mutex::new(ledgers),
            left: Mutex::new(opened.left),
            leaving: AsyncMutex::default(),
        };
        let storage = Self { shared: Arc::new(shared) };
        for group in opened.removed {
            storage.remove_group(group).await?;
        }
        Ok(storage)
    }

    /// Groups that have anything on disk.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.shared.log.lock().groups.keys().copied().collect();
        groups.extend(self.shared.ledgers.lock().unwrap_or_else(PoisonError::into_inner).keys());
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// One group's part. A group that is not on disk is empty and comes into being with its first write.
    #[must_use]
    pub fn group(&self, id: GroupId) -> GroupStorage {
        GroupStorage::new(id, Arc::clone(&self.shared), self.shared.ledger(id))
    }

    /// Removes everything of a group but its vote and how far it had come: [`GroupStorage::owed`]. Done to the end by the next start if
    /// a power cut interrupts it.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn remove_group(&self, id: GroupId) -> Result<(), StorageError> {
        match self.try_remove(id).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.shared.fail(error).await),
        }
    }

    async fn try_remove(&self, id: GroupId) -> Result<(), StorageError> {
        let ledger = self.shared.ledger(id);
        let mut ledger = ledger.lock().await;
        let store = &*self.shared.store;
        self.note_left(id).await?;
        // From here on the next start goes on with the removal.
        store
            .apply(vec![(Key::Removed(id).encode(), Some(vec![1])), (Key::Applied(id).encode(), None)])
            .await?;
        self.shared
            .log
            .change(|state| {
                let group = state.groups.remove(&id).unwrap_or_default();
                let released = group.release_all();
                Ok(Some(log::marking(Kind::Remove, id, &group.mark, released)))
            })
            .await?;
        snapshot::remove(&*self.shared.disk, id, None).await?;
        ledger::clear(store, Key::GroupStart(id).encode(), Key::Removed(id).encode()).await?;
        store.apply(vec![(Key::Removed(id).encode(), None)]).await?;
        *ledger = Ledger::default();
        ledger.removed = true;
        self.shared.ledgers.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
        Ok(())
    }

    /// A removal that goes on after a power cut may find nothing of the group any more: what was noted stays.
    async fn note_left(&self, id: GroupId) -> Result<(), StorageError> {
        let mark = self.shared.log.lock().groups.get(&id).map(|group| group.mark.clone());
        let Some(mark) = mark.filter(|mark| mark.vote.is_some() || mark.last.is_some()) else {
            return Ok(());
        };
        let change = |all: &mut AllLeft| {
            let left = all.entry(id).or_default();
            left.vote = mark.vote.or_else(|| left.vote.take());
            left.last = left.last.max(mark.last);
        };
        self.shared.change_left(change).await
    }

    /// Forgets what is still known of removed groups that are gone everywhere: none of them comes back.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn forget_left(&self, is_gone: impl Fn(GroupId) -> bool) -> Result<(), StorageError> {
        match self.shared.change_left(|all| all.retain(|group, _| !is_gone(*group))).await {
            Ok(()) => Ok(()),
            Err(error) => Err(self.shared.fail(error).await),
        }
    }

    /// The entries whose bytes on this disk are damaged. Reads of them wait until [`Storage::repair`] or until they are not needed.
    #[must_use]
    pub fn damaged(&self) -> Vec<DamagedEntry> {
        self.shared.log.damaged()
    }

    /// Changes each time when damage was found or repaired.
    #[must_use]
    pub fn damage(&self) -> watch::Receiver<u64> {
        self.shared.log.damage()
    }

    /// Writes a damaged entry once more, with bytes that another replica had. Durable on return. Returns false if they are not what was
    /// written, or if the entry is not needed any more.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn repair(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<bool, StorageError> {
        self.shared.log.repair(entry, bytes).await
    }

    /// The original bytes of a damaged entry, if only one of its bits has flipped. `None` if more is wrong.
    ///
    /// Larger damage can be mistaken for a flipped bit, once in 2^32 for each bit of the entry. So this is for entries that no other
    /// replica can repair.
    pub async fn corrected(&self, entry: &DamagedEntry) -> Option<Bytes> {
        self.shared.log.corrected(entry).await
    }

    /// The bytes that the disk has in the place of a damaged entry, with zeros for unreadable pages. `None` if its file is missing.
    pub async fn remains(&self, entry: &DamagedEntry) -> Option<Bytes> {
        self.shared.log.remains(entry).await
    }

    /// Writes `bytes` in the place of a damaged entry, whether or not they are the original ones. Durable on return. Only for the recovery
    /// of a cluster: no other replica may have the entry.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn replace(&self, entry: &DamagedEntry, bytes: Bytes) -> Result<(), StorageError> {
        self.shared.log.replace(entry, bytes).await
    }

    /// Looks for an entry that is damaged on another node. Needs no running replica, and does not wait if the entry is damaged here, too.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn find(&self, entry: &DamagedEntry) -> Result<FoundEntry, StorageError> {
        let found = self.shared.log.find(entry).await?;
        // A replica that was on this disk before may have had the entry.
        let had = self.shared.owed(entry.group).is_some_and(|last| last >= entry.id);
        Ok(if found == FoundEntry::Absent && had { FoundEntry::Damaged } else { found })
    }

    /// Number of copies of the row store that were set aside because they could not be used, and that still exist.
    ///
    /// # Errors
    /// When the copies cannot be listed; the storage continues.
    pub async fn stores_aside(&self) -> Result<usize, StorageError> {
        Ok(self.shared.opener.count_aside().await?)
    }

    /// Deletes the copies of the row store that were set aside. Each may be the only good copy of something until the replicas on this
    /// node are known to be whole.
    ///
    /// # Errors
    /// When the copies cannot be deleted; the storage continues.
    pub async fn remove_stores_aside(&self) -> Result<(), StorageError> {
        Ok(self.shared.opener.remove_aside().await?)
    }

    /// Set once the storage has stopped for good, to the error that stopped it.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<Arc<StorageError>>> {
        self.shared.log.failed()
    }

    /// Figures for the metrics page.
    #[must_use]
    pub fn stats(&self) -> StorageStats {
        self.shared.log.stats()
    }

    /// Bytes that may still be written to the disk.
    ///
    /// # Errors
    /// When the disk does not answer; the storage goes on.
    pub async fn free_bytes(&self) -> Result<u64, StorageError> {
        self.shared.disk.free_bytes().await.map_err(io("measuring", "the free space"))
    }

    /// Bytes that the row store takes on disk.
    ///
    /// # Errors
    /// Only fatal ones.
    pub async fn store_bytes(&self) -> Result<u64, StorageError> {
        match self.shared.store.size_bytes().await {
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(self.shared.fail(error.into()).await),
        }
    }

    /// Writes what is queued and stops. Later calls are refused. Not needed for durability.
    pub async fn close(&self) {
        self.shared.log.close().await;
        if let Err(error @ StoreError::Broken { .. }) = self.shared.store.close().await {
            tracing::warn!(%error, "closing the row store");
        }
    }
}

/// The names in the data directory that belong to log, row store, snapshots and removed groups, each also with `.tmp` behind it.
const OURS: [&str; 7] = [log::DIR, DAMAGED, UNSYNCED, STORE, STORE_BROKEN, snapshot::DIR, LEFT];
/// The directory of the row store, by whoever opens it.
const STORE: &str = "store";
/// What begins the names of row stores that were set aside.
const STORES_ASIDE: &str = "store.aside-";
/// What begins the names of directories into which [`set_aside`] moves data.
const ASIDE: &str = "aside-";

/// Whether it is data of a node. Everything else in the directory is somebody else's: the root of a volume has a
/// `lost+found`, which nobody but root may move.
fn is_data(name: &str) -> bool {
    OURS.contains(&name.strip_suffix(".tmp").unwrap_or(name)) || name.starts_with(STORES_ASIDE)
}

/// Whether the data directory holds, or held, data of a node. If it does and the identity is missing, the node must not start as
/// an empty one.
///
/// # Errors
/// When the disk refuses.
pub async fn has_data(disk: &dyn Disk) -> Result<bool, StorageError> {
    let found = disk.list("").await.map_err(io("listing", "the data directory"))?;
    Ok(found.iter().any(|name| is_data(name) || name.starts_with(ASIDE)))
}

/// The first name `aside-N` that is not taken in the data directory.
///
/// # Errors
/// When the disk refuses.
pub async fn unused_aside(disk: &dyn Disk) -> Result<String, StorageError> {
    let found = disk.list("").await.map_err(io("listing", "the data directory"))?;
    let mut number = 1_u64;
    while found.contains(&format!("{ASIDE}{number}")) {
        number += 1;
    }
    Ok(format!("{ASIDE}{number}"))
}

/// Moves log, row store, snapshots and notes into the directory `aside`, and deletes nothing. Other files, the identity among them,
/// stay where they are. The storage must not be open.
///
/// If the move is interrupted, it must be repeated with the same name before the storage is opened: half of a log is damage.
///
/// # Errors
/// When the disk refuses.
pub async fn set_aside(disk: &dyn Disk, aside: &str) -> Result<(), StorageError> {
    probe::sometimes("quarantine");
    disk.create_dir(aside).await.map_err(io("creating", aside))?;
    let found = disk.list("").await.map_err(io("listing", "the data directory"))?;
    for name in found.iter().filter(|name| is_data(name)) {
        disk.rename(name, &format!("{aside}/{name}")).await.map_err(io("renaming", name))?;
    }
    for dir in [aside, ""] {
        disk.sync_dir(dir).await.map_err(io("syncing", dir))?;
    }
    Ok(())
}
