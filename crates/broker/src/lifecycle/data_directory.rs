//! Opens the data directory, decides whether the node can serve from it, and moves data aside.
//!
//! A member of a cluster never resets its damaged data on its own. It halts, and asks the other nodes to rebuild it. Only after a
//! majority has agreed does it move its data aside and rejoin with a new incarnation, which makes it a new Raft voter. A node that
//! belongs to no cluster yet moves its data aside without asking.

use super::StartError;
use crate::cluster::dialler::StoredAddresses;
use crate::cluster::halt::Halt;
use crate::cluster::identity::{Identity, IdentityError};
use crate::cluster::identity_file::IdentityFile;
use crate::cluster::recovery::Plan;
use crate::cluster::state::ClusterState;
use crate::config::Config;
use crate::environment::Environment;
use quorate_storage::{
    Disk, NewerFormat, OpenError, Storage, StorageError, check_log_exists, set_aside, unused_aside_name,
};
use quorate_types::{GroupId, Incarnation, simulation};
use std::sync::Arc;

/// The state in which a node starts.
pub(super) enum Opened {
    /// The node finds its cluster, and serves.
    Usable(Storage),
    /// The node runs no group. It has no storage if only a salvage can open its log.
    Halted(Halt, Option<Storage>),
}

impl Opened {
    pub(super) const fn halt(&self) -> Option<Halt> {
        match self {
            Self::Usable(_) => None,
            Self::Halted(cause, _) => Some(*cause),
        }
    }

    pub(super) const fn storage(&self) -> Option<&Storage> {
        match self {
            Self::Usable(storage) => Some(storage),
            Self::Halted(_, storage) => storage.as_ref(),
        }
    }
}

/// Opens the identity and the storage.
///
/// # Errors
/// If the node was removed, if the directory needs another binary, or if the identity or the storage cannot be read or written.
/// Damaged data is no error.
pub(super) async fn open(
    config: &Config,
    environment: &Environment,
) -> Result<(Identity, Opened), StartError> {
    let disk = &*environment.disk;
    let mut identity =
        Identity::load(disk, config.node, &*environment.entropy, environment.clock.now()).await?;
    check_formats(disk).await.map_err(OpenError::Newer)?;

    // This is the first write, so a directory of another version stays as it is.
    identity.save(disk).await?;
    finish_move(&mut identity, environment).await?;

    let plan = Plan::read(disk).await.filter(|plan| plan.is_pending_for(&identity));
    let stored = Halt::read(disk).await.map_err(OpenError::Storage)?;
    let cause = plan.as_ref().map(|_| Halt::Recovery).or(stored);
    if cause == Some(Halt::Removed) {
        return Err(IdentityError::Removed.into());
    }
    // An interrupted repair can look like an intact log.
    if plan.is_some_and(|plan| plan.salvaged.contains(&identity.node)) {
        return Ok((identity, Opened::Halted(Halt::Recovery, None)));
    }

    let opened = match open_storage(&mut identity, config, environment).await {
        Ok(storage) => {
            let diverged = storage.diverged_groups().await.map_err(OpenError::Storage)?;
            match cause.or(diverged.contains(&GroupId::SYSTEM).then_some(Halt::Diverged)) {
                Some(cause) => Opened::Halted(cause, Some(storage)),
                None => Opened::Usable(storage),
            }
        }
        Err(StartError::Open(damage)) if damage.is_damage() && identity.cluster.is_some() => {
            tracing::error!(%damage, "the data of this node is damaged");
            Opened::Halted(cause.unwrap_or(Halt::Damaged), None)
        }
        Err(StartError::Open(damage)) if damage.is_damage() => {
            let incarnation = Incarnation::new(environment.entropy.next_u64());
            identity = begin_move(&identity, Identity { incarnation, ..identity.clone() }, disk).await?;
            finish_move(&mut identity, environment).await?;
            Opened::Usable(open_storage(&mut identity, config, environment).await?)
        }
        Err(error) => return Err(error),
    };
    Ok((identity, opened))
}

/// Refuses a newer format in any file. The machine version in the identity usually has done so already.
async fn check_formats(disk: &dyn Disk) -> Result<(), NewerFormat> {
    Plan::check_format(disk).await?;
    Halt::check_format(disk).await?;
    StoredAddresses::check_format(disk).await?;

    quorate_storage::check_formats(disk).await?;
    quorate_journal::check_formats(disk).await
}

/// Stores and returns the identity `next`, which has a new incarnation. The next start moves the data of `former` aside.
///
/// # Errors
/// If the disk fails.
pub(super) async fn begin_move(
    former: &Identity,
    next: Identity,
    disk: &dyn Disk,
) -> Result<Identity, IdentityError> {
    let aside = unused_aside_name(disk).await?;
    tracing::warn!(aside, "the data is moved aside, and this node is rebuilt from the others");

    // With its identity, the subdirectory is a data directory of its own.
    let created = disk.create_dir(&aside).await;
    created.map_err(|source| StorageError::Io { operation: "creating", path: aside.clone(), source })?;
    former.save_in(disk, &format!("{aside}/")).await?;

    // Save the new incarnation before moving the data. With the old incarnation and an empty log, this node would be a
    // voter that has forgotten its votes.
    let next = Identity { moving_aside: Some(aside), has_log: false, ..next };
    next.save(disk).await?;
    Ok(next)
}

async fn open_storage(
    identity: &mut Identity,
    config: &Config,
    environment: &Environment,
) -> Result<Storage, StartError> {
    let disk = &environment.disk;
    if identity.has_log && !simulation::bug_enabled("overlook the lost end of the log") {
        check_log_exists(&**disk).await?;
    }
    let storage =
        Storage::open(Arc::clone(disk), Arc::clone(&environment.store), config.storage.clone()).await?;

    if !identity.has_log {
        identity.has_log = true;
        identity.save(&**disk).await?;
    }
    Ok(storage)
}

/// Moves the rest of the former incarnation's data aside, if a move has begun.
async fn finish_move(identity: &mut Identity, environment: &Environment) -> Result<(), StartError> {
    let Some(aside) = &identity.moving_aside else { return Ok(()) };
    let disk = &*environment.disk;
    set_aside(disk, aside).await.map_err(OpenError::Storage)?;
    // In production the row store is in the data directory, and has just been moved. A simulated row store is not on
    // the disk, and must be set aside separately.
    environment.store.set_aside().await.map_err(|error| OpenError::Storage(error.into()))?;
    Halt::clear(disk).await.map_err(OpenError::Storage)?;

    identity.moving_aside = None;
    Ok(identity.save(disk).await?)
}

/// Keeps the list of nodes in the identity file current, until the node stops.
pub(super) async fn persist_node_list(file: Arc<IdentityFile>, mut state: ClusterState) {
    loop {
        let (nodes, removed_nodes) =
            state.read(|system| (system.nodes(), system.removed_nodes())).unwrap_or_default();

        let updated = file.update(|identity| {
            if !nodes.is_empty() && nodes != identity.nodes {
                identity.nodes = nodes;
                identity.removed_nodes = removed_nodes;
            }
        });
        // The file still has the previous list. The next change triggers another attempt.
        if let Err(error) = updated.await {
            tracing::warn!(%error, "cannot update the list of nodes in the identity file");
        }

        if !state.wait_for_change().await {
            return;
        }
    }
}

#[cfg(test)]
#[path = "data_directory_tests.rs"]
mod tests;
