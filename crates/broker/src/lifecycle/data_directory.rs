//! Opens the data directory, and handles damaged data.
//!
//! A member of a cluster never resets its damaged data on its own. It keeps its data and its cluster ID, and
//! asks the other nodes to rebuild it. Only after a majority has agreed does it move its data aside and
//! rejoin with a new incarnation, which makes it a new Raft voter. If no majority agrees, it stops and leaves
//! its data in place. A node that belongs to no cluster yet moves its data aside without asking.

use super::StartError;
use super::registration::register_request;
use super::startup::own_record;
use crate::cluster::dialler::Dialler;
use crate::cluster::identity::{Identity, IdentityError};
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::state::ClusterState;
use crate::config::Config;
use crate::environment::Environment;
use crate::net::BoundPort;
use quorate_storage::{Disk, OpenError, Storage, check_log_exists, set_aside, unused_aside_name};
use quorate_types::{ClusterId, Incarnation, NodeId, Reason, simulation};
use quorate_wire::peer::RegisterRequest;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};

/// How long a damaged node asks the others to rebuild it before it stops. Nodes that were started together need a few
/// seconds to elect a leader. If the node stops, its supervisor restarts it and it asks again.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two rounds of rebuild requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one rebuild request. A node that takes longer currently has no majority.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens the identity and the storage. If the data is damaged, it is moved aside after the node's cluster, if it has
/// one, has agreed to rebuild this node.
///
/// # Errors
/// [`StartError::Damaged`] if the cluster cannot rebuild the node. The data and the incarnation are then unchanged.
/// Other errors if the identity or the storage cannot be read or written.
pub(super) async fn open(
    config: &Config,
    environment: &Environment,
    ports: &[BoundPort],
) -> Result<(Identity, Storage), StartError> {
    let (disk, entropy) = (&*environment.disk, &*environment.entropy);
    let mut identity = Identity::open(disk, config.node, entropy, environment.clock.now()).await?;
    finish_move(&mut identity, environment).await?;

    let damage = match open_storage(&mut identity, config, environment).await {
        Err(StartError::Open(error)) if error.is_damage() => error,
        opened => return Ok((identity, opened?)),
    };
    let former = identity.clone();
    identity.incarnation = Incarnation::new(entropy.next_u64());
    if let Some(cluster) = identity.cluster {
        tracing::error!(%damage, "the data of this node is damaged: asking the other nodes to rebuild it");
        let me = own_record(config, &identity, ports);
        let request = RegisterRequest { rebuild: true, ..register_request(cluster, &me, &config.zone) };
        let dialler = Dialler::load(environment, &identity, &me.peer_address, &config.peers).await;
        if let Err(reason) = register_for_rebuild(request, PeerPool::new(dialler)).await {
            return Err(StartError::Damaged { damage, reason });
        }
    }
    let aside = unused_aside_name(disk).await.map_err(OpenError::Storage)?;
    tracing::warn!(aside, "the damaged data is moved aside, and this node is rebuilt from the others");
    save_former_identity(&former, disk, &aside).await?;
    identity.moving_aside = Some(aside);
    identity.has_log = false;
    // Save the new incarnation before moving the data. With the old incarnation and an empty log, this node would be a
    // voter that has forgotten its votes.
    identity.save(disk).await?;
    finish_move(&mut identity, environment).await?;
    let storage = open_storage(&mut identity, config, environment).await?;
    Ok((identity, storage))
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

/// Why a rebuild cannot be requested.
#[derive(Debug, Error)]
pub enum RebuildError {
    /// The identity cannot be read, or the request cannot be written.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No other node could supply the data.
    #[error("the data directory does not belong to a cluster with other nodes: check the path")]
    NoOtherNodes,
}

/// Makes a stopped node replace its data at its next start, as if that data were damaged. The node keeps the data in a
/// subdirectory. Returns the node's ID. Durable on return.
///
/// # Errors
/// [`RebuildError`]. The data directory is unchanged.
pub async fn request_rebuild(environment: &Environment) -> Result<NodeId, RebuildError> {
    let disk = &*environment.disk;
    let identity =
        Identity::read(disk).await?.filter(|identity| identity.nodes.len().max(identity.first.len()) > 1);
    let identity = identity.ok_or(RebuildError::NoOtherNodes)?;

    quorate_storage::request_rebuild(disk).await.map_err(IdentityError::Storage)?;
    Ok(identity.node)
}

/// Withdraws a [`request_rebuild`] of a stopped node. Returns whether there was one.
///
/// # Errors
/// [`RebuildError`] if a disk operation fails.
pub async fn cancel_rebuild(environment: &Environment) -> Result<bool, RebuildError> {
    Ok(quorate_storage::cancel_rebuild(&*environment.disk).await.map_err(IdentityError::Storage)?)
}

/// Saves the former identity next to the moved data, so that `quorate cluster recover` can still use that data.
async fn save_former_identity(former: &Identity, disk: &dyn Disk, aside: &str) -> Result<(), StartError> {
    let created = disk.create_dir(aside).await;
    created.map_err(|source| {
        let (operation, path) = ("creating", aside.to_owned());
        OpenError::Storage(quorate_storage::StorageError::Io { operation, path, source })
    })?;
    Ok(former.save_in(disk, &format!("{aside}/")).await?)
}

/// Moves the rest of the former incarnation's data aside, if a move has begun.
async fn finish_move(identity: &mut Identity, environment: &Environment) -> Result<(), StartError> {
    let Some(aside) = &identity.moving_aside else { return Ok(()) };
    let disk = &*environment.disk;
    set_aside(disk, aside).await.map_err(OpenError::Storage)?;
    // In production the row store is in the data directory, and has just been moved. A simulated row store is not on
    // the disk, and must be set aside separately.
    environment.store.set_aside().await.map_err(|error| OpenError::Storage(error.into()))?;
    identity.moving_aside = None;
    Ok(identity.save(disk).await?)
}

/// Asks the cluster to rebuild all replicas of this node, by registering its new incarnation. Returns once group 0 has
/// committed that incarnation, which proves that a majority works without this node.
///
/// # Errors
/// The reason why the cluster cannot rebuild the node.
async fn register_for_rebuild(request: RegisterRequest, pool: PeerPool) -> Result<(), String> {
    let peers = pool.dialler().known_nodes();
    if peers.is_empty() {
        return Err("it is the only node of its cluster".to_owned());
    }
    let started = Instant::now();
    let mut reason = "no other node answered".to_owned();
    while started.elapsed() < REBUILD_TIMEOUT {
        for node in &peers {
            let mut client = pool.client(*node);
            let Ok(answer) = timeout(REQUEST_TIMEOUT, client.register(request.clone())).await else {
                continue;
            };
            let Err(status) = answer else { return Ok(()) };
            let refusal = quorate_wire::refusal_of(&status);
            reason = format!("node {node} answered: {refusal}");
            if refusal.reason == Reason::NodeRemoved {
                return Err(reason);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
    Err(reason)
}

/// Switches a node without data to `cluster`, the ID that `quorate cluster recover` gave to its cluster. This takes
/// effect at the next start. Returns false if the node has data or the identity cannot be saved. A node with data must
/// not switch, because its data is not part of the recovered cluster.
pub(super) async fn join_recovered(
    mut identity: Identity,
    cluster: ClusterId,
    disk: &dyn Disk,
    storage: &Storage,
) -> bool {
    if storage.groups().into_iter().any(|id| storage.group(id).last().is_some()) {
        return false;
    }
    identity.former_clusters.extend(identity.cluster.replace(cluster));
    identity.first.clear();
    let saved = identity.save(disk).await;
    saved.inspect_err(|error| tracing::error!(%error, "cannot save the ID of the recovered cluster")).is_ok()
}

/// Keeps the list of nodes in the identity file current, until the node stops.
pub(super) async fn persist_node_list(mut identity: Identity, disk: Arc<dyn Disk>, mut state: ClusterState) {
    loop {
        let (nodes, removed_nodes) =
            state.read(|system| (system.nodes(), system.removed_nodes())).unwrap_or_default();

        if !nodes.is_empty() && nodes != identity.nodes {
            let mut current = identity.clone();
            current.nodes = nodes;
            current.removed_nodes = removed_nodes;

            match current.save(&*disk).await {
                Ok(()) => identity = current,
                // The file still has the previous list. The next change triggers another attempt.
                Err(error) => tracing::warn!(%error, "cannot update the list of nodes in the identity file"),
            }
        }
        if !state.wait_for_change().await {
            return;
        }
    }
}

#[cfg(test)]
#[path = "data_directory_tests.rs"]
mod tests;
