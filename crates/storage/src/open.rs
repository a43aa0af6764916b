//! Startup: replays the log, then opens the row store and rebuilds it from the snapshots if it is unusable.
//!
//! A *live block* is the message payloads of an applied entry that the state machine still needs. The row store lists
//! the live blocks, and the log holds their bytes. A group's *purge point* is the last entry that Raft has purged.

use crate::departed_groups::{self, DepartedGroups};
use crate::disk::Disk;
use crate::envelope::Malformed;
use crate::error::{OpenError, StorageError, io};
use crate::file::{self, remove_if_exists};
use crate::group_rows::{self, GroupRows, GroupRowsError};
use crate::log::{DAMAGED_MARKER, Log, QueuedRecord, Replay, record::Kind, replay, salvage};
use crate::options::StorageOptions;
use crate::shared::STORE_BROKEN_MARKER;
use crate::snapshot::{self, StoredSnapshot};
use crate::storage::DiscardedEntries;
use crate::store::{Change, Key, OpenStore, Store, StoreError};
use quorate_types::GroupId;
use quorate_types::simulation;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Minimum free disk space for rebuilding the row store. An empty store takes one 8 MiB sled segment, and its rows need
/// more.
const REBUILD_BYTES_MIN: u64 = 16 << 20;

impl StoreContents {
    /// Returns true if the rows of every group in `snapshots` reach the log's purge point, before which entries cannot
    /// be applied again. This check is needed because sled mistakes some damage for the end of its own log, and then
    /// opens with old rows or none.
    fn covers_purged_entries(&self, log: &Replay, snapshots: &BTreeSet<GroupId>) -> bool {
        let has_snapshot =
            |group: &GroupId| snapshots.contains(group) && !self.removed_groups.contains(group);
        log.groups().filter(has_snapshot).all(|group| {
            let applied = self.rows_by_group.get(&group).and_then(|(group_rows, _)| group_rows.applied);
            log.purged(group)
                .is_none_or(|purged| applied.is_some_and(|applied| applied.index >= purged.index))
        })
    }
}

/// The result of opening a data directory.
pub(crate) struct OpenedStorage {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) rows_by_group: BTreeMap<GroupId, GroupRows>,
    /// Groups whose removal a power cut interrupted.
    pub(crate) removed_groups: Vec<GroupId>,
    /// The retained state of groups that were removed.
    pub(crate) departed_groups: DepartedGroups,
}

/// The progress of populating a store. Stored as the value of [`Key::Complete`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RebuildState {
    /// A rebuild has started but not finished. The store holds only data from the log and the snapshots, so it can be
    /// cleared.
    InProgress = 0,
    Done = 1,
}

/// The condition of the row store at startup.
enum StoreCondition {
    Usable(Arc<dyn Store>, StoreContents),
    /// An earlier rebuild was interrupted.
    PartlyRebuilt(Arc<dyn Store>),
    /// The store cannot be opened or read, or it is incomplete.
    Unusable,
}

/// The contents of the row store: for each group, its checkpoint metadata and the indexes of its live blocks.
#[derive(Default)]
struct StoreContents {
    rows_by_group: BTreeMap<GroupId, (GroupRows, BTreeSet<u64>)>,
    /// Groups whose removal a power cut interrupted.
    removed_groups: Vec<GroupId>,
}

pub(crate) async fn open(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
    options: StorageOptions,
) -> Result<OpenedStorage, OpenError> {
    snapshot::prepare(&**disk).await?;
    check_damage_marker(disk).await?;
    let departed_groups = departed_groups::read(&**disk).await?;
    let mut log = replay(disk, &options).await?;
    let (store, contents) = open_rows(disk, opener, &log).await?;
    remove_orphan_snapshots(&**disk, &log, &contents).await?;
    for (group, (group_rows, live_blocks)) in &contents.rows_by_group {
        if contents.removed_groups.contains(group) {
            continue;
        }
        if live_blocks.iter().any(|index| !log.contains(*group, *index)) {
            let reason = "a live block is missing from the log";
            return Err(OpenError::Incomplete { group: *group, reason });
        }
        log.set_live_blocks(*group, group_rows.applied, live_blocks);
    }
    let unfinished_installs: Vec<GroupId> = contents
        .rows_by_group
        .iter()
        .filter(|(group, (group_rows, _))| {
            let purged = log.purged(**group).map(|purged| purged.index);
            group_rows.installed.is_some_and(|installed| purged.is_none_or(|purged| purged < installed.index))
        })
        .map(|(group, _)| *group)
        .collect();
    log.finish()?;
    let log = Log::start(Arc::clone(disk), options, log);
    for group in unfinished_installs {
        if let Some((group_rows, live_blocks)) = contents.rows_by_group.get(&group) {
            finish_install(&log, group, group_rows, live_blocks).await?;
        }
    }
    let rows_by_group =
        contents.rows_by_group.into_iter().map(|(group, (group_rows, _))| (group, group_rows)).collect();
    Ok(OpenedStorage { store, log, rows_by_group, removed_groups: contents.removed_groups, departed_groups })
}

/// Opens the readable part of a damaged data directory. Also returns the number of discarded log entries of each group.
pub(crate) async fn open_salvaged(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
) -> Result<(OpenedStorage, DiscardedEntries), OpenError> {
    snapshot::prepare(&**disk).await?;
    let mut log = salvage(&**disk).await?;
    let (store, contents) = open_rows(disk, opener, &log).await?;
    // The next start of the node finishes the removal of these groups.
    contents.removed_groups.iter().for_each(|group| log.remove_group(*group));
    let groups: BTreeSet<GroupId> = log.groups().chain(contents.rows_by_group.keys().copied()).collect();
    let (mut discarded, empty) = (BTreeMap::new(), Default::default());
    for group in groups {
        let (group_rows, live_blocks) = contents.rows_by_group.get(&group).unwrap_or(&empty);
        // A store that was rebuilt from a snapshot lists only blocks that exist in the log. The snapshot also lists the
        // missing ones.
        let base_snapshot = snapshot::newest(&**disk, group)
            .await?
            .filter(|snapshot| Some(snapshot.last) == group_rows.applied);
        let mut live_blocks = live_blocks.clone();
        live_blocks.extend(base_snapshot.into_iter().flat_map(|snapshot| snapshot.live_blocks));
        discarded.insert(group, log.keep_usable(group, group_rows.applied, &live_blocks));
        log.set_live_blocks(group, group_rows.applied, &live_blocks);
    }
    log.finish()?;
    let log = Log::start(Arc::clone(disk), StorageOptions::default(), log);
    let rows_by_group =
        contents.rows_by_group.into_iter().map(|(group, (group_rows, _))| (group, group_rows)).collect();
    Ok((
        OpenedStorage {
            store,
            log,
            rows_by_group,
            removed_groups: Vec::new(),
            departed_groups: DepartedGroups::new(),
        },
        discarded,
    ))
}

/// Opens the row store, and rebuilds it if it cannot be used.
async fn open_rows(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
    log: &Replay,
) -> Result<(Arc<dyn Store>, StoreContents), OpenError> {
    match open_store(disk, opener, log).await? {
        StoreCondition::Usable(store, contents) => Ok((store, contents)),
        StoreCondition::PartlyRebuilt(store) => rebuild(disk, store, log).await,
        StoreCondition::Unusable => {
            check_free_space(&**disk).await?;
            opener.set_aside().await.map_err(StorageError::from)?;
            let store = opener.open().await.map_err(StorageError::from)?;
            rebuild(disk, store, log).await
        }
    }
}

/// Fails if an earlier run recorded damage. This is necessary because a replay does not read every byte of the log.
async fn check_damage_marker(disk: &Arc<dyn Disk>) -> Result<(), OpenError> {
    let damaged = |reason| StorageError::Corrupt { path: DAMAGED_MARKER.to_owned(), offset: 0, reason };
    match file::read_checked(&**disk, DAMAGED_MARKER).await? {
        None => Ok(()),
        Some(why) => {
            tracing::warn!(why = %String::from_utf8_lossy(&why), "the previous run found damage in the log");
            Err(damaged(Malformed::Checksum).into())
        }
    }
}

/// Deletes the snapshots of groups that are in neither the log nor the row store. Such a file remains if the group was
/// removed while the snapshot was being written, or if a power cut interrupted an install. A replica that started from
/// it would lack its blocks.
async fn remove_orphan_snapshots(
    disk: &dyn Disk,
    log: &Replay,
    contents: &StoreContents,
) -> Result<(), StorageError> {
    let known_groups: BTreeSet<GroupId> =
        log.groups().chain(contents.rows_by_group.keys().copied()).collect();
    for (group, _) in snapshot::list(disk).await? {
        if !known_groups.contains(&group) {
            snapshot::remove(disk, group, None).await?;
        }
    }
    Ok(())
}

/// Completes an install that a power cut interrupted after it was committed to the row store but before it was recorded
/// in the log.
async fn finish_install(
    log: &Log,
    group: GroupId,
    group_rows: &GroupRows,
    live_blocks: &BTreeSet<u64>,
) -> Result<(), StorageError> {
    let Some(last) = group_rows.installed else { return Ok(()) };
    simulation::reached("snapshot install finished after a restart");
    let live: Vec<u64> = live_blocks.iter().copied().collect();
    log.change(|state| {
        let group_log = state.groups.entry(group).or_default();
        let released = group_log.install(last, &live);
        Ok(Some(QueuedRecord::with_metadata(Kind::Install, group, &group_log.metadata, released)))
    })
    .await
}

/// Opens the row store and reads the data of every group.
async fn open_store(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
    log: &Replay,
) -> Result<StoreCondition, OpenError> {
    let is_marked_broken = match file::read_checked(&**disk, STORE_BROKEN_MARKER).await {
        Ok(is_marked_broken) => is_marked_broken.is_some(),
        Err(StorageError::Corrupt { .. }) => true,
        Err(error) => return Err(error.into()),
    };
    let store = match opener.open().await {
        Ok(store) => store,
        Err(error) => {
            tracing::warn!(%error, "could not open the row store; rebuilding it");
            return Ok(StoreCondition::Unusable);
        }
    };
    let snapshots: BTreeSet<GroupId> =
        snapshot::list(&**disk).await?.into_iter().map(|(group, _)| group).collect();
    match read_rebuild_state(&*store).await {
        Ok(Some(RebuildState::InProgress)) => {
            tracing::warn!("a rebuild of the row store was interrupted; restarting the rebuild");
            return Ok(StoreCondition::PartlyRebuilt(store));
        }
        Ok(_) if is_marked_broken => {
            tracing::warn!("the row store failed in the previous run; rebuilding it")
        }
        Ok(rebuild_state) => match load(&*store).await {
            Ok(contents) if rebuild_state.is_some() && contents.covers_purged_entries(log, &snapshots) => {
                return Ok(StoreCondition::Usable(store, contents));
            }
            Ok(contents) => {
                let is_new = log.is_empty() && contents.rows_by_group.is_empty() && snapshots.is_empty();
                if is_new {
                    write_rebuild_state(&*store, RebuildState::Done).await.map_err(StorageError::from)?;
                    return Ok(StoreCondition::Usable(store, contents));
                }
                tracing::warn!("the row store is incomplete; rebuilding it");
            }
            Err(error) => tracing::warn!(%error, "the row store is damaged; rebuilding it"),
        },
        Err(error) => tracing::warn!(%error, "the row store is damaged; rebuilding it"),
    }
    // Close the store so that it can be moved aside.
    drop(store.close().await);
    Ok(StoreCondition::Unusable)
}

async fn read_rebuild_state(store: &dyn Store) -> Result<Option<RebuildState>, StoreError> {
    let value = store.get(Key::Complete.encode()).await?;
    let in_progress = |value: Vec<u8>| value == [RebuildState::InProgress as u8];
    Ok(value.map(|value| if in_progress(value) { RebuildState::InProgress } else { RebuildState::Done }))
}

async fn write_rebuild_state(store: &dyn Store, rebuild_state: RebuildState) -> Result<(), StoreError> {
    store.apply(vec![(Key::Complete.encode(), Some(vec![rebuild_state as u8]))]).await
}

async fn load(store: &dyn Store) -> Result<StoreContents, GroupRowsError> {
    let mut contents = StoreContents::default();
    for group in group_rows::groups(store).await? {
        if store.get(Key::Removed(group).encode()).await?.is_some() {
            contents.removed_groups.push(group);
            continue;
        }
        let mut group_rows = GroupRows::load(store, group).await?.unwrap_or_default();
        group_rows::clear_other_generations(store, group, &group_rows).await?;
        group_rows.preload(store, group).await?;
        let live_blocks = group_rows::live_blocks(store, group).await?;
        contents.rows_by_group.insert(group, (group_rows, live_blocks));
    }
    Ok(contents)
}

/// Fails if the disk has no space for a new row store. A full disk also makes an intact store fail, so the existing
/// store is left in place until space is available.
async fn check_free_space(disk: &dyn Disk) -> Result<(), OpenError> {
    let free_bytes = disk.free_bytes().await.map_err(io("measuring", "the free space"))?;
    if free_bytes < REBUILD_BYTES_MIN {
        let text = format!(
            "{free_bytes} bytes are free, {REBUILD_BYTES_MIN} are needed: free disk space and restart"
        );
        let full = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
        return Err(io("rebuilding", "the row store")(full).into());
    }
    Ok(())
}

/// Clears the store and fills it from the newest snapshot of each group. The log holds all later entries.
async fn rebuild(
    disk: &Arc<dyn Disk>,
    store: Arc<dyn Store>,
    log: &Replay,
) -> Result<(Arc<dyn Store>, StoreContents), OpenError> {
    simulation::reached("rows rebuilt");
    write_rebuild_state(&*store, RebuildState::InProgress).await.map_err(StorageError::from)?;
    let (first, end) = Key::all_groups();
    group_rows::clear(&*store, first, end).await.map_err(StorageError::from)?;
    let mut contents = StoreContents::default();
    // A group that is not in the log was removed, even if its snapshot file still exists.
    let groups: BTreeSet<GroupId> = log.groups().collect();
    for group in groups {
        let stored_snapshot = snapshot::newest(&**disk, group).await?;
        let snapshot_index = stored_snapshot.as_ref().map(|stored_snapshot| stored_snapshot.last.index);
        if log
            .purged(group)
            .is_some_and(|purged| snapshot_index.is_none_or(|snapshot_index| snapshot_index < purged.index))
        {
            let reason = "the row store is lost, and no snapshot covers the purged part of the log";
            return Err(OpenError::Incomplete { group, reason });
        }
        if let Some(stored_snapshot) = stored_snapshot {
            let group_contents =
                restore_group(&*store, group, stored_snapshot, log).await.map_err(StorageError::from)?;
            contents.rows_by_group.insert(group, group_contents);
        }
    }
    write_rebuild_state(&*store, RebuildState::Done).await.map_err(StorageError::from)?;
    remove_if_exists(&**disk, STORE_BROKEN_MARKER).await?;
    disk.sync_dir("").await.map_err(io("syncing", "the data directory"))?;
    Ok((store, contents))
}

/// Writes a group's snapshot to the store. Returns its checkpoint metadata and the indexes of its live blocks.
async fn restore_group(
    store: &dyn Store,
    group: GroupId,
    snapshot: StoredSnapshot,
    log: &Replay,
) -> Result<(GroupRows, BTreeSet<u64>), StoreError> {
    let mut group_rows = GroupRows::with_generation(1);
    group_rows.applied = Some(snapshot.last);
    group_rows.meta = Some(snapshot.meta);
    // If the log ends before the snapshot, the install record was never written. `finish_install` writes it.
    group_rows.installed = log.last(group).is_none_or(|last| last < snapshot.last).then_some(snapshot.last);
    group_rows::write_rows(store, group, &mut group_rows, &snapshot.rows).await?;
    // A block that is missing from the log was dropped by an entry after the snapshot. That entry will be applied
    // again.
    let live: BTreeSet<u64> =
        snapshot.live_blocks.into_iter().filter(|index| log.contains(group, *index)).collect();
    let mut changes: Vec<Change> = live
        .iter()
        .map(|index| group_rows::put_live_block(group, *index, &crate::log::Slot::unknown()))
        .collect();
    changes.push(group_rows.metadata_change(group));
    store.apply(changes).await?;
    Ok((group_rows, live))
}
