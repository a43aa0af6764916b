//! Opening a data directory: log first, then the row store, which is rebuilt when it cannot be used.

use crate::disk::Disk;
use crate::envelope::Malformed;
use crate::error::{OpenError, StorageError, io};
use crate::file::{self, remove_if_there};
use crate::ledger::{self, Ledger, LedgerError};
use crate::left::{self, AllLeft};
use crate::log::{DAMAGED, Log, Replay, record::Kind, replay, salvage};
use crate::options::StorageOptions;
use crate::snapshot::{self, StoredSnapshot};
use crate::storage::{CutEntries, STORE_BROKEN};
use crate::store::{Change, Key, OpenStore, Store, StoreError};
use quorate_types::GroupId;
use quorate_types::probe;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Free disk without which no row store is rebuilt: an empty one takes a segment of 8 MiB, and some for what it holds.
const REBUILD_BYTES_MIN: u64 = 16 << 20;

impl Rows {
    /// Whether the rows of the groups that have `snapshots` are as new as they must be: what the log has purged can come from nowhere
    /// else. sled takes some damage for the end of its own log, and opens with rows from long ago, or with none.
    fn reach(&self, log: &Replay, snapshots: &BTreeSet<GroupId>) -> bool {
        let is_purged = |group: &GroupId| snapshots.contains(group) && !self.removed.contains(group);
        log.groups().filter(is_purged).all(|group| {
            let applied = self.ledgers.get(&group).and_then(|(ledger, _)| ledger.applied);
            log.purged(group)
                .is_none_or(|purged| applied.is_some_and(|applied| applied.index >= purged.index))
        })
    }
}

/// What a start found.
pub(crate) struct Opened {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) log: Arc<Log>,
    pub(crate) ledgers: BTreeMap<GroupId, Ledger>,
    /// Groups whose removal a power cut interrupted.
    pub(crate) removed: Vec<GroupId>,
    /// What is known of those that were removed.
    pub(crate) left: AllLeft,
}

/// How far a store was filled: the value of [`Key::Complete`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filling {
    /// A rebuild was interrupted: everything in the store comes from log and snapshots, and is not worth keeping.
    Begun = 0,
    Done = 1,
}

/// The row store as a start finds it.
enum Found {
    Usable(Arc<dyn Store>, Rows),
    /// An earlier rebuild was interrupted.
    HalfRebuilt(Arc<dyn Store>),
    /// It cannot be opened or read, or is not complete.
    Unusable,
}

/// What the row store says.
#[derive(Default)]
struct Rows {
    ledgers: BTreeMap<GroupId, (Ledger, BTreeSet<u64>)>,
    removed: Vec<GroupId>,
}

pub(crate) async fn open(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
    options: StorageOptions,
) -> Result<Opened, OpenError> {
    snapshot::prepare(&**disk).await?;
    refuse_damaged(disk).await?;
    let left = left::read(&**disk).await?;
    let mut log = replay(disk, &options).await?;
    let (store, rows) = open_rows(disk, opener, &log).await?;
    remove_strays(&**disk, &log, &rows).await?;
    for (group, (ledger, alive)) in &rows.ledgers {
        if rows.removed.contains(group) {
            continue;
        }
        if alive.iter().any(|index| !log.holds(*group, *index)) {
            let reason = "a block that is alive is not in the log";
            return Err(OpenError::Incomplete { group: *group, reason });
        }
        log.settle(*group, ledger.applied, alive);
    }
    let behind: Vec<GroupId> = rows
        .ledgers
        .iter()
        .filter(|(group, (ledger, _))| {
            let purged = log.purged(**group).map(|purged| purged.index);
            ledger.installed.is_some_and(|installed| purged.is_none_or(|purged| purged < installed.index))
        })
        .map(|(group, _)| *group)
        .collect();
    log.finish()?;
    let log = Log::start(Arc::clone(disk), options, log);
    for group in behind {
        if let Some((ledger, alive)) = rows.ledgers.get(&group) {
            finish_install(&log, group, ledger, alive).await?;
        }
    }
    let ledgers = rows.ledgers.into_iter().map(|(group, (ledger, _))| (group, ledger)).collect();
    Ok(Opened { store, log, ledgers, removed: rows.removed, left })
}

/// Opens what is left of a damaged data directory. Also returns how many entries of each group's log had to be left out.
pub(crate) async fn open_salvaged(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
) -> Result<(Opened, CutEntries), OpenError> {
    snapshot::prepare(&**disk).await?;
    let mut log = salvage(&**disk).await?;
    let (store, rows) = open_rows(disk, opener, &log).await?;
    // The next start of the node finishes their removal.
    rows.removed.iter().for_each(|group| log.forget(*group));
    let groups: BTreeSet<GroupId> = log.groups().chain(rows.ledgers.keys().copied()).collect();
    let (mut cut, nothing) = (BTreeMap::new(), Default::default());
    for group in groups {
        let (ledger, alive) = rows.ledgers.get(&group).unwrap_or(&nothing);
        // Rows that were rebuilt from a snapshot name only the blocks that the log has.
        let source =
            snapshot::newest(&**disk, group).await?.filter(|found| Some(found.last) == ledger.applied);
        let mut alive = alive.clone();
        alive.extend(source.into_iter().flat_map(|found| found.live));
        cut.insert(group, log.keep_usable(group, ledger.applied, &alive));
        log.settle(group, ledger.applied, &alive);
    }
    log.finish()?;
    let log = Log::start(Arc::clone(disk), StorageOptions::default(), log);
    let ledgers = rows.ledgers.into_iter().map(|(group, (ledger, _))| (group, ledger)).collect();
    Ok((Opened { store, log, ledgers, removed: Vec::new(), left: AllLeft::new() }, cut))
}

/// Opens the row store, and rebuilds it if it cannot be used.
async fn open_rows(
    disk: &Arc<dyn Disk>,
    opener: &dyn OpenStore,
    log: &Replay,
) -> Result<(Arc<dyn Store>, Rows), OpenError> {
    match open_store(disk, opener, log).await? {
        Found::Usable(store, rows) => Ok((store, rows)),
        Found::HalfRebuilt(store) => rebuild(disk, store, log).await,
        Found::Unusable => {
            check_room(&**disk).await?;
            opener.set_aside().await.map_err(StorageError::from)?;
            let store = opener.open().await.map_err(StorageError::from)?;
            rebuild(disk, store, log).await
        }
    }
}

/// What was found damaged stays so, also where a replay would not look.
async fn refuse_damaged(disk: &Arc<dyn Disk>) -> Result<(), OpenError> {
    let damaged = |reason| StorageError::Corrupt { path: DAMAGED.to_owned(), offset: 0, reason };
    match file::read_checked(&**disk, DAMAGED).await? {
        None => Ok(()),
        Some(why) => {
            tracing::warn!(why = %String::from_utf8_lossy(&why), "the log was found damaged in the last run");
            Err(damaged(Malformed::Checksum).into())
        }
    }
}

/// Removes snapshots of groups of which neither log nor row store knows anything: the group was removed while one was written,
/// or the power went in the middle of an install. A replica that began with it would miss its blocks.
async fn remove_strays(disk: &dyn Disk, log: &Replay, rows: &Rows) -> Result<(), StorageError> {
    let known: BTreeSet<GroupId> = log.groups().chain(rows.ledgers.keys().copied()).collect();
    for (group, _) in snapshot::list(disk).await? {
        if !known.contains(&group) {
            snapshot::remove(disk, group, None).await?;
        }
    }
    Ok(())
}

/// A snapshot was made the group's state, and the power went before the log heard of it.
async fn finish_install(
    log: &Log,
    group: GroupId,
    ledger: &Ledger,
    alive: &BTreeSet<u64>,
) -> Result<(), StorageError> {
    let Some(last) = ledger.installed else { return Ok(()) };
    probe::sometimes("install finished by a restart");
    let live: Vec<u64> = alive.iter().copied().collect();
    log.change(|state| {
        let found = state.groups.entry(group).or_default();
        let released = found.install(last, &live);
        Ok(Some(crate::log::marking(Kind::Install, group, &found.mark, released)))
    })
    .await
}

/// Opens the store and reads what it says of each group.
async fn open_store(disk: &Arc<dyn Disk>, opener: &dyn OpenStore, log: &Replay) -> Result<Found, OpenError> {
    let noted = match file::read_checked(&**disk, STORE_BROKEN).await {
        Ok(noted) => noted.is_some(),
        Err(StorageError::Corrupt { .. }) => true,
        Err(error) => return Err(error.into()),
    };
    let store = match opener.open().await {
        Ok(store) => store,
        Err(error) => {
            tracing::warn!(%error, "the row store does not open: it is rebuilt");
            return Ok(Found::Unusable);
        }
    };
    let snapshots: BTreeSet<GroupId> =
        snapshot::list(&**disk).await?.into_iter().map(|(group, _)| group).collect();
    match filling(&*store).await {
        Ok(Some(Filling::Begun)) => {
            tracing::warn!("a rebuild of the row store was interrupted: it begins again");
            return Ok(Found::HalfRebuilt(store));
        }
        Ok(_) if noted => tracing::warn!("the row store failed in the last run: it is rebuilt"),
        Ok(filling) => match load(&*store).await {
            Ok(rows) if filling.is_some() && rows.reach(log, &snapshots) => {
                return Ok(Found::Usable(store, rows));
            }
            Ok(rows) => {
                let is_new = log.is_empty() && rows.ledgers.is_empty() && snapshots.is_empty();
                if is_new {
                    note_filling(&*store, Filling::Done).await.map_err(StorageError::from)?;
                    return Ok(Found::Usable(store, rows));
                }
                tracing::warn!("the row store is not complete: it is rebuilt");
            }
            Err(error) => tracing::warn!(%error, "the row store is damaged: it is rebuilt"),
        },
        Err(error) => tracing::warn!(%error, "the row store is damaged: it is rebuilt"),
    }
    // Closed, so that it can be moved.
    drop(store.close().await);
    Ok(Found::Unusable)
}

async fn filling(store: &dyn Store) -> Result<Option<Filling>, StoreError> {
    let value = store.get(Key::Complete.encode()).await?;
    let begun = |value: Vec<u8>| value == [Filling::Begun as u8];
    Ok(value.map(|value| if begun(value) { Filling::Begun } else { Filling::Done }))
}

async fn note_filling(store: &dyn Store, filling: Filling) -> Result<(), StoreError> {
    store.apply(vec![(Key::Complete.encode(), Some(vec![filling as u8]))]).await
}

async fn load(store: &dyn Store) -> Result<Rows, LedgerError> {
    let mut rows = Rows::default();
    for group in ledger::groups(store).await? {
        if store.get(Key::Removed(group).encode()).await?.is_some() {
            rows.removed.push(group);
            continue;
        }
        let mut ledger = Ledger::load(store, group).await?.unwrap_or_default();
        ledger::clear_old(store, group, &ledger).await?;
        ledger.check(store, group).await?;
        let places = ledger::places(store, group).await?;
        rows.ledgers.insert(group, (ledger, places));
    }
    Ok(rows)
}

/// A full disk makes a store fail that nothing else is wrong with, and leaves no room for another one: it stays where it is
/// until there is some.
async fn check_room(disk: &dyn Disk) -> Result<(), OpenError> {
    let free = disk.free_bytes().await.map_err(io("measuring", "the free space"))?;
    if free < REBUILD_BYTES_MIN {
        let text =
            format!("{free} bytes are free, {REBUILD_BYTES_MIN} are needed: make room and start again");
        let full = std::io::Error::new(std::io::ErrorKind::StorageFull, text);
        return Err(io("rebuilding", "the row store")(full).into());
    }
    Ok(())
}

/// Empties a store and fills it from the newest snapshot of each group; the log holds everything after it.
async fn rebuild(
    disk: &Arc<dyn Disk>,
    store: Arc<dyn Store>,
    log: &Replay,
) -> Result<(Arc<dyn Store>, Rows), OpenError> {
    probe::sometimes("rows rebuilt");
    note_filling(&*store, Filling::Begun).await.map_err(StorageError::from)?;
    let (first, end) = Key::all_groups();
    ledger::clear(&*store, first, end).await.map_err(StorageError::from)?;
    let mut rows = Rows::default();
    // A group of which the log knows nothing was removed, though its snapshot may still be there.
    let groups: BTreeSet<GroupId> = log.groups().collect();
    for group in groups {
        let found = snapshot::newest(&**disk, group).await?;
        let covered = found.as_ref().map(|found| found.last.index);
        if log.purged(group).is_some_and(|purged| covered.is_none_or(|covered| covered < purged.index)) {
            let reason = "the row store is lost, and no snapshot reaches the part of the log that is left";
            return Err(OpenError::Incomplete { group, reason });
        }
        if let Some(found) = found {
            let filled = refill(&*store, group, found, log).await.map_err(StorageError::from)?;
            rows.ledgers.insert(group, filled);
        }
    }
    note_filling(&*store, Filling::Done).await.map_err(StorageError::from)?;
    remove_if_there(&**disk, STORE_BROKEN).await?;
    disk.sync_dir("").await.map_err(io("syncing", "the data directory"))?;
    Ok((store, rows))
}

async fn refill(
    store: &dyn Store,
    group: GroupId,
    found: StoredSnapshot,
    log: &Replay,
) -> Result<(Ledger, BTreeSet<u64>), StoreError> {
    let mut ledger = Ledger::of(1);
    ledger.applied = Some(found.last);
    ledger.meta = Some(found.meta);
    // An install whose record was never written is finished after this.
    ledger.installed = log.last(group).is_none_or(|last| last < found.last).then_some(found.last);
    ledger::fill(store, group, &mut ledger, &found.rows).await?;
    // A block that is gone was dropped by an entry after the snapshot, which is going to be applied again.
    let live: BTreeSet<u64> = found.live.into_iter().filter(|index| log.holds(group, *index)).collect();
    let mut changes: Vec<Change> =
        live.iter().map(|index| ledger::place(group, *index, &crate::log::Slot::unknown())).collect();
    changes.push(ledger.change(group));
    store.apply(changes).await?;
    Ok((ledger, live))
}
