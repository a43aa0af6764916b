//! Operations on a data directory that is not open: detecting a node's data, and moving it aside.

use crate::departed_groups::DEPARTED_GROUPS_FILE;
use crate::disk::Disk;
use crate::error::{OpenError, Result, io};
use crate::file;
use crate::log::{self, DAMAGED_MARKER, END_FILE, UNSYNCED_MARKER};
use crate::shared::STORE_BROKEN_MARKER;
use crate::snapshot;
use quorate_types::GroupId;
use quorate_types::simulation;
use std::collections::BTreeSet;

/// The names of this crate's data in the data directory. Each may also appear with the suffix `.tmp`.
const DATA_NAMES: [&str; 8] = [
    END_FILE,
    log::DIR,
    DAMAGED_MARKER,
    UNSYNCED_MARKER,
    STORE_DIR,
    STORE_BROKEN_MARKER,
    snapshot::DIR,
    DEPARTED_GROUPS_FILE,
];
/// The directory of the row store. The implementation of [`crate::OpenStore`] must use this name.
pub const STORE_DIR: &str = "store";
/// The name prefix of row stores that were moved aside.
const STORE_ASIDE_PREFIX: &str = "store.aside-";
/// The name prefix of the marker file of a replica whose state differs from the other replicas. The group's ID follows.
const DIVERGED_PREFIX: &str = "diverged-";

/// The name prefix of the directories into which [`set_aside`] moves data.
const ASIDE_PREFIX: &str = "aside-";

/// Returns true if `name` belongs to this crate. Other names must be left alone: for example, the root of a volume has
/// a `lost+found` directory that only root may move.
fn is_data(name: &str) -> bool {
    DATA_NAMES.contains(&name.strip_suffix(".tmp").unwrap_or(name))
        || name.starts_with(STORE_ASIDE_PREFIX)
        || name.starts_with(DIVERGED_PREFIX)
}

/// Returns true if the data directory contains data of a node, including data that was moved aside. If it does and the
/// identity file is missing, the node must not start as a new node.
///
/// # Errors
/// Fails if the directory cannot be listed.
pub async fn has_data(disk: &dyn Disk) -> Result<bool> {
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    Ok(names.iter().any(|name| is_data(name) || name.starts_with(ASIDE_PREFIX)))
}

/// Returns the first name of the form `aside-N` that does not exist in the data directory.
///
/// # Errors
/// Fails if the directory cannot be listed.
pub async fn unused_aside_name(disk: &dyn Disk) -> Result<String> {
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    let mut number = 1_u64;
    while names.contains(&format!("{ASIDE_PREFIX}{number}")) {
        number += 1;
    }
    Ok(format!("{ASIDE_PREFIX}{number}"))
}

/// Moves the log, the row store, the snapshots, the departed groups and the marker files into the directory
/// `aside_dir`. Deletes nothing, and does not move other files such as the identity file. The storage must not be open.
///
/// An interrupted move must be repeated with the same name before the storage is opened, because a partly moved log
/// looks damaged.
///
/// # Errors
/// Fails if a disk operation fails.
pub async fn set_aside(disk: &dyn Disk, aside_dir: &str) -> Result<()> {
    simulation::reached("quarantine");
    disk.create_dir(aside_dir).await.map_err(io("creating", aside_dir))?;
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    for name in names.iter().filter(|name| is_data(name)) {
        disk.rename(name, &format!("{aside_dir}/{name}")).await.map_err(io("renaming", name))?;
    }
    for dir in [aside_dir, ""] {
        disk.sync_dir(dir).await.map_err(io("syncing", dir))?;
    }
    Ok(())
}

/// Checks that a data directory that was opened before has not lost its whole log. Without this check,
/// [`Storage::open`](crate::Storage::open) would take it for a new directory.
///
/// # Errors
/// [`OpenError::LogLost`] if the file that records the end of the log is missing.
pub async fn check_log_exists(disk: &dyn Disk) -> Result<(), OpenError> {
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    if names.iter().any(|name| name == END_FILE) {
        return Ok(());
    }
    Err(OpenError::LogLost { path: END_FILE, reason: "the record of its end is missing" })
}

/// Makes every later [`Storage::open`](crate::Storage::open) report damage, until the data is moved aside or salvaged. Durable
/// on return.
///
/// # Errors
/// Fails if a disk operation fails.
pub async fn mark_damaged(disk: &dyn Disk, reason: &str) -> Result<()> {
    file::replace_checked(disk, DAMAGED_MARKER, reason.as_bytes()).await
}

pub(crate) fn diverged_marker(group: GroupId) -> String {
    format!("{DIVERGED_PREFIX}{group}")
}

/// Lists the groups that have a [`diverged_marker`].
pub(crate) async fn diverged_groups(disk: &dyn Disk) -> Result<BTreeSet<GroupId>> {
    let names = disk.list("").await.map_err(io("listing", "the data directory"))?;
    let numbers = names.iter().filter_map(|name| name.strip_prefix(DIVERGED_PREFIX)?.parse().ok());
    Ok(numbers.map(GroupId::new).collect())
}
