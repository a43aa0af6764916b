//! Startup: replays the log, then opens the row store and rebuilds it from the snapshots if it is unusable.
//!
//! The row store lists the live blocks, and the log holds their bytes.

use crate::data_directory::STORE_DIR;
use crate::departed_groups::{self, DepartedGroups};
use crate::disk::Disk;
use crate::envelope::Malformed;
use crate::error::{OpenError, Result, StorageError, corrupt, io};
use crate::file::{self, remove_if_exists};
use crate::formats::NewerFormat;
use crate::group_rows::{self, GroupRows};
use crate::log::{DAMAGED_MARKER, Log, Replay, record::Kind, replay, salvage};
use crate::options::StorageOptions;
use crate::shared::{STORE_BROKEN_MARKER, Shared};
use crate::snapshot;
use crate::storage::{DiscardedEntries, Storage};
use crate::store::{Key, OpenStore, Store, StoreError};
use parking_lot::Mutex;
use quorate_types::{GroupId, LogId, simulation};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Mutex as AsyncMutex;

/// Minimum free disk space for rebuilding the row store. An empty store takes one 8 MiB sled segment, and its rows need
/// more.
const REBUILD_BYTES_MIN: u64 = 16 << 20;

/// The value of [`Key::Complete`] while a rebuild has started but not finished. The store then holds only data from the
/// log and the snapshots, so it can be cleared.
const REBUILDING: u8 = 0;
/// The value of [`Key::Complete`] at all other times.
const COMPLETE: u8 = 1;

/// A usable row store and its contents.
struct LoadedStore {
    store: Arc<dyn Store>,
    /// For each group, its checkpoint metadata and the indexes of its live blocks.
    rows_by_group: BTreeMap<GroupId, (GroupRows, BTreeSet<u64>)>,
    /// Groups whose removal a power cut interrupted. They are not in `rows_by_group`.
    removed_groups: Vec<GroupId>,
}

/// Implements [`Storage::open`]. Also completes the removals of groups that a power cut interrupted.
pub(crate) async fn open(
    disk: Arc<dyn Disk>,
    opener: Arc<dyn OpenStore>,
    options: StorageOptions,
) -> Result<Storage, OpenError> {
    snapshot::prepare(&*disk).await?;
    check_damage_marker(&*disk).await?;
    let departed_groups = departed_groups::open(&*disk).await?;
    let mut log = replay(&*disk, &options).await?;
    let loaded = open_rows(&*disk, &*opener, &log).await?;
    loaded.check_log_reaches_rows(&log)?;
    remove_orphan_snapshots(&*disk, &loaded.known_groups(&log)).await?;
    for (group, (group_rows, live_blocks)) in &loaded.rows_by_group {
        log.set_live_blocks(*group, group_rows.applied, live_blocks);
    }
    let log = Log::start(disk, options, log)?;
    loaded.finish_installs(&log).await?;
    let removed_groups = loaded.removed_groups.clone();
    let storage = loaded.into_storage(log, departed_groups);
    for group in removed_groups {
        storage.remove_group(group).await?;
    }
    Ok(storage)
}

/// Opens the readable part of a damaged data directory. Also returns the number of discarded log entries of each group.
pub(crate) async fn open_salvaged(
    disk: Arc<dyn Disk>,
    opener: Arc<dyn OpenStore>,
) -> Result<(Storage, DiscardedEntries), OpenError> {
    snapshot::prepare(&*disk).await?;
    let mut log = salvage(&*disk).await?;
    let loaded = open_rows(&*disk, &*opener, &log).await?;
    // The next start of the node finishes the removal of these groups.
    loaded.removed_groups.iter().for_each(|group| log.remove_group(*group));
    let (mut discarded, empty) = (BTreeMap::new(), Default::default());
    for group in loaded.known_groups(&log) {
        let (group_rows, live_blocks) = loaded.rows_by_group.get(&group).unwrap_or(&empty);
        // A store that was rebuilt from a snapshot lists only blocks that exist in the log. The snapshot also lists the
        // missing ones.
        let newest_snapshot = snapshot::newest(&*disk, group).await?;
        let base_snapshot = newest_snapshot.filter(|snapshot| Some(snapshot.last) == group_rows.applied);
        let mut live_blocks = live_blocks.clone();
        live_blocks.extend(base_snapshot.into_iter().flat_map(|snapshot| snapshot.live_blocks));
        discarded.insert(group, log.keep_usable(group, group_rows.applied, &live_blocks));
        log.set_live_blocks(group, group_rows.applied, &live_blocks);
    }
    let log = Log::start(disk, StorageOptions::default(), log)?;
    Ok((loaded.into_storage(log, DepartedGroups::new()), discarded))
}

impl LoadedStore {
    /// Reads every row, so that a damaged row store is found and rebuilt in the same start.
    async fn load(store: &Arc<dyn Store>) -> Result<Self> {
        let (mut rows_by_group, mut removed_groups) = (BTreeMap::new(), Vec::new());
        for group in group_rows::groups(&**store).await? {
            if store.get(Key::Removed(group).encode()).await?.is_some() {
                removed_groups.push(group);
                continue;
            }
            let mut group_rows = GroupRows::load(&**store, group).await?.unwrap_or_default();
            group_rows::keep_generation(&**store, group, group_rows.generation).await?;
            group_rows.preloaded_rows = Some(group_rows.read_rows(&**store, group, |_| true).await?);
            let live_blocks = group_rows::live_blocks(&**store, group).await?;
            rows_by_group.insert(group, (group_rows, live_blocks));
        }
        Ok(Self { store: Arc::clone(store), rows_by_group, removed_groups })
    }

    /// Returns the groups that are in the log or in this store.
    fn known_groups(&self, log: &Replay) -> BTreeSet<GroupId> {
        log.groups().chain(self.rows_by_group.keys().copied()).collect()
    }

    /// Returns true if the store is older than the log and the snapshots allow. sled mistakes some damage for the end of
    /// its own log, and then opens with old rows or none.
    fn is_rolled_back(&self, log: &Replay, snapshots: &BTreeMap<GroupId, LogId>) -> bool {
        let is_behind = snapshots.iter().filter(|(group, _)| !self.removed_groups.contains(group)).any(
            |(group, snapshot)| {
                let applied = self.rows_by_group.get(group).and_then(|(group_rows, _)| group_rows.applied);
                // A snapshot beyond the end of the log belongs to an install that was interrupted before it changed the rows.
                let snapshot = Some(*snapshot).filter(|snapshot| log.last(*group) >= Some(*snapshot));
                !reaches(applied, log.purged(*group)) || !reaches(applied, snapshot)
            },
        );

        // The replay has shown that no segment is lost. So a later checkpoint has released these blocks.
        let lists_released_blocks = self
            .rows_by_group
            .iter()
            .any(|(group, (_, live_blocks))| live_blocks.iter().any(|index| !log.contains(*group, *index)));

        is_behind
            || (lists_released_blocks && !log.is_salvaged())
            || self.groups_ahead_of(log).any(|group| log.last(group).is_none())
    }

    /// Returns the groups whose rows include entries that the log does not have.
    fn groups_ahead_of(&self, log: &Replay) -> impl Iterator<Item = GroupId> {
        let ahead = self.rows_by_group.iter().filter(move |(group, (rows, _))| {
            !log.is_salvaged() && rows.installed != rows.applied && !reaches(log.last(**group), rows.applied)
        });
        ahead.map(|(group, _)| *group)
    }

    /// Fails if the log ends before a checkpoint, which is written only after its entries are durable.
    fn check_log_reaches_rows(&self, log: &Replay) -> Result<(), OpenError> {
        match self.groups_ahead_of(log).next() {
            Some(group) => Err(OpenError::Incomplete { group, reason: "the log ends before the checkpoint" }),
            None => Ok(()),
        }
    }

    /// Completes the installs that a power cut interrupted after they were committed to the row store but before they
    /// were recorded in the log.
    async fn finish_installs(&self, log: &Log) -> Result<()> {
        for (id, (group_rows, live_blocks)) in &self.rows_by_group {
            let purged = log.state.lock().groups.get(id).and_then(|group| group.metadata.purged);
            let Some(last) = group_rows.installed.filter(|last| !reaches(purged, Some(*last))) else {
                continue;
            };
            simulation::reached("snapshot install finished after a restart");
            let live: Vec<u64> = live_blocks.iter().copied().collect();
            log.change_group(Kind::Install, *id, |group| Some(group.install(last, &live))).await?;
        }
        Ok(())
    }

    fn into_storage(self, log: Arc<Log>, departed: DepartedGroups) -> Storage {
        let share = |(group, (group_rows, _))| (group, Arc::new(AsyncMutex::new(group_rows)));
        let shared = Arc::new(Shared {
            disk: Arc::clone(&log.disk),
            store: self.store,
            log,
            rows_by_group: Mutex::new(self.rows_by_group.into_iter().map(share).collect()),
            departed_groups: Mutex::new(departed),
            departed_groups_update: AsyncMutex::default(),
        });
        Storage { shared }
    }
}

/// Returns true if the index of `id` is at least that of `target`. `None` is before every entry.
fn reaches(id: Option<LogId>, target: Option<LogId>) -> bool {
    id.map(|id| id.index) >= target.map(|target| target.index)
}

/// Fails if an earlier run recorded damage. This is necessary because a replay does not read every byte of the log.
async fn check_damage_marker(disk: &dyn Disk) -> Result<()> {
    let Some(why) = file::read_checked(disk, DAMAGED_MARKER).await? else { return Ok(()) };

    tracing::warn!(why = %String::from_utf8_lossy(&why), "the previous run found damage in the log");
    Err(corrupt(DAMAGED_MARKER, 0, Malformed::Checksum))
}

/// Deletes the snapshots of groups that are in neither the log nor the row store. Such a file remains if the group was
/// removed while the snapshot was being written, or if a power cut interrupted an install. A replica that started from
/// it would lack its blocks.
async fn remove_orphan_snapshots(disk: &dyn Disk, known_groups: &BTreeSet<GroupId>) -> Result<()> {
    for (group, _) in snapshot::list(disk).await? {
        if !known_groups.contains(&group) {
            snapshot::remove(disk, group, None).await?;
        }
    }
    Ok(())
}

/// Opens the row store and reads the data of every group. Rebuilds the store if it is damaged or incomplete.
async fn open_rows(disk: &dyn Disk, opener: &dyn OpenStore, log: &Replay) -> Result<LoadedStore, OpenError> {
    let is_marked_broken = match file::read_checked(disk, STORE_BROKEN_MARKER).await {
        Ok(marker) => marker.is_some(),
        Err(StorageError::Corrupt { .. }) => true,
        Err(error) => return Err(error.into()),
    };
    let store = match opener.open().await {
        Ok(store) => store,
        Err(error) => {
            confirm_damage(error.into())?;
            return replace_store(disk, opener, log).await;
        }
    };
    // The list is sorted, so the newest snapshot of each group remains.
    let snapshots: BTreeMap<GroupId, LogId> = snapshot::list(disk).await?.into_iter().collect();
    match store.get(Key::Complete.encode()).await {
        Ok(Some(state)) if state == [REBUILDING] => {
            tracing::warn!("a rebuild of the row store was interrupted; restarting the rebuild");
            match rebuild(disk, Arc::clone(&store), log).await {
                Err(OpenError::Storage(error @ (StorageError::Store(_) | StorageError::Rows { .. }))) => {
                    confirm_damage(error)?;
                }
                rebuilt => return rebuilt,
            }
        }
        Ok(_) if is_marked_broken => {
            tracing::warn!("the row store failed in the previous run; rebuilding it")
        }
        Ok(state) => match LoadedStore::load(&store).await {
            Ok(loaded) if state.is_some() && !loaded.is_rolled_back(log, &snapshots) => {
                return Ok(loaded);
            }
            // The data directory is new.
            Ok(loaded) if loaded.known_groups(log).is_empty() && snapshots.is_empty() => {
                write_rebuild_state(&*store, COMPLETE).await?;
                return Ok(loaded);
            }
            Ok(_) => tracing::warn!("the row store is incomplete; rebuilding it"),
            Err(error) => confirm_damage(error)?,
        },
        Err(error) => confirm_damage(error.into())?,
    }
    // Close the store so that it can be moved aside.
    drop(store.close().await);
    drop(store);
    replace_store(disk, opener, log).await
}

/// Logs why the row store is about to be rebuilt. Fails if the store is not damaged, but has a newer format.
fn confirm_damage(error: StorageError) -> Result<(), NewerFormat> {
    if let StorageError::Store(StoreError::Version(found))
    | StorageError::Rows { reason: Malformed::Version(found), .. } = error
    {
        return Err(NewerFormat::numbered(STORE_DIR, found));
    }

    tracing::warn!(%error, "the row store is damaged; rebuilding it");
    Ok(())
}

async fn write_rebuild_state(store: &dyn Store, state: u8) -> Result<(), StoreError> {
    store.apply(vec![(Key::Complete.encode(), Some(vec![state]))]).await
}

/// Moves the row store aside and builds a new one. Fails if the disk has no space for that. A full disk also makes an
/// intact store fail, so the existing store is left in place until space is available.
async fn replace_store(
    disk: &dyn Disk,
    opener: &dyn OpenStore,
    log: &Replay,
) -> Result<LoadedStore, OpenError> {
    let free_bytes = disk.free_bytes().await.map_err(io("measuring", "the free space"))?;
    if free_bytes < REBUILD_BYTES_MIN {
        let text = format!(
            "{free_bytes} bytes are free, {REBUILD_BYTES_MIN} are needed: free disk space and restart"
        );
        let full = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
        return Err(io("rebuilding", "the row store")(full).into());
    }
    opener.set_aside().await?;
    rebuild(disk, opener.open().await?, log).await
}

/// Clears the store and fills it from the newest snapshot of each group. The log holds all later entries.
async fn rebuild(disk: &dyn Disk, store: Arc<dyn Store>, log: &Replay) -> Result<LoadedStore, OpenError> {
    simulation::reached("rows rebuilt");
    write_rebuild_state(&*store, REBUILDING).await?;
    let (first, end) = Key::all_groups();
    group_rows::clear(&*store, first, end).await?;
    let mut rows_by_group = BTreeMap::new();
    // A group that is not in the log was removed, even if its snapshot file still exists.
    for group in log.groups() {
        let snapshot = snapshot::newest(disk, group).await?;
        if !reaches(snapshot.as_ref().map(|snapshot| snapshot.last), log.purged(group)) {
            let reason = "the row store is lost, and no snapshot covers the purged part of the log";
            return Err(OpenError::Incomplete { group, reason });
        }
        let Some(mut snapshot) = snapshot else { continue };
        let mut group_rows = GroupRows::write_generation(&*store, group, 1, &snapshot).await?;
        // If the log ends before the snapshot, the install record was never written. `finish_installs` writes it.
        group_rows.installed = (log.last(group) < Some(snapshot.last)).then_some(snapshot.last);
        // A block that is missing from the log was dropped by an entry after the snapshot. That entry will be applied
        // again, which the replica verifies before it starts.
        snapshot.live_blocks.retain(|index| log.contains(group, *index));
        store.apply(group_rows.commit_changes(group, &snapshot.live_blocks)).await?;
        rows_by_group.insert(group, (group_rows, BTreeSet::from_iter(snapshot.live_blocks)));
    }
    write_rebuild_state(&*store, COMPLETE).await?;
    remove_if_exists(disk, STORE_BROKEN_MARKER).await?;
    disk.sync_dir("").await.map_err(io("syncing", "the data directory"))?;
    Ok(LoadedStore { store, rows_by_group, removed_groups: Vec::new() })
}
