//! Opening the data directory, and what a node does when its data is damaged.
//!
//! A damaged node never begins anew by itself. It keeps its data and its cluster, and asks the other nodes to rebuild it. Only when a
//! majority of them has agreed does it move its data aside and return under a new incarnation. If nobody can rebuild it, it stops
//! and leaves the data directory as it is.

use super::StartError;
use super::startup::describe;
use crate::cluster::formation::{PeerList, peer_of};
use crate::cluster::identity::Identity;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::state::ClusterState;
use crate::config::Config;
use crate::environment::Environment;
use crate::node::Addresses;
use quorate_machine::NodeRecord;
use quorate_storage::{Disk, OpenError, Storage, set_aside, unused_aside};
use quorate_types::{ClusterId, Incarnation, Reason};
use quorate_wire::peer::RegisterRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// How long a damaged node asks the others to rebuild it before it stops. Nodes that were started together need some seconds to elect
/// a leader. Whatever supervises the process starts it again, and it asks again.
const REBUILD_WITHIN: Duration = Duration::from_secs(30);
/// Time between two rounds of asking.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// A node that takes longer to answer has no majority at this moment.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Opens the identity and the storage. If the data is damaged, it is moved aside after a majority of the cluster has agreed to
/// rebuild this node.
///
/// # Errors
/// [`StartError::Damaged`] when nobody can rebuild the node. The data directory is then as it was.
pub(super) async fn open(
    config: &Config,
    environment: &Environment,
    addresses: &Addresses,
) -> Result<(Identity, Storage), StartError> {
    let (disk, entropy) = (&*environment.disk, &*environment.entropy);
    let mut identity = Identity::open(disk, config.node, entropy, environment.clock.now()).await?;
    finish_move(&mut identity, environment).await?;
    let storage = async || {
        let (disk, store) = (Arc::clone(&environment.disk), Arc::clone(&environment.store));
        Storage::open(disk, store, config.storage.clone()).await
    };
    let damage = match storage().await {
        Err(error) if error.is_damage() => error,
        opened => return Ok((identity, opened?)),
    };
    let former = identity.clone();
    identity.incarnation = Incarnation::new(entropy.next_u64());
    if let Some(cluster) = identity.cluster {
        tracing::error!(%damage, "the data of this node is damaged: asking the other nodes to rebuild it");
        let rebuild = Rebuild {
            me: describe(config, &identity, addresses),
            cluster,
            zone: config.zone.clone(),
            peers: peers(config, &identity),
            pool: PeerPool::new(Arc::clone(&environment.connect)),
        };
        if let Err(reason) = rebuild.request().await {
            return Err(StartError::Damaged { damage, reason });
        }
    }
    let aside = unused_aside(disk).await.map_err(OpenError::Storage)?;
    tracing::warn!(aside, "the damaged data is moved aside, and this node is rebuilt from the others");
    keep_identity(&former, disk, &aside).await?;
    identity.moving_aside = Some(aside);
    // Before the data moves: under the former incarnation an empty log would be a voter that has forgotten its votes.
    identity.save(disk).await?;
    finish_move(&mut identity, environment).await?;
    Ok((identity, storage().await?))
}

/// The former identity stays with the data, which `quorate cluster recover` can still use.
async fn keep_identity(former: &Identity, disk: &dyn Disk, aside: &str) -> Result<(), StartError> {
    let created = disk.create_dir(aside).await;
    created.map_err(|source| {
        let (doing, path) = ("creating", aside.to_owned());
        OpenError::Storage(quorate_storage::StorageError::Io { doing, path, source })
    })?;
    Ok(former.save_in(disk, &format!("{aside}/")).await?)
}

/// Moves the rest of the former incarnation's data aside, if a move has begun.
async fn finish_move(identity: &mut Identity, environment: &Environment) -> Result<(), StartError> {
    let Some(aside) = &identity.moving_aside else { return Ok(()) };
    let disk = &*environment.disk;
    set_aside(disk, aside).await.map_err(OpenError::Storage)?;
    // In production the rows have moved with the rest. A simulated row store is not on the disk.
    environment.store.set_aside().await.map_err(|error| OpenError::Storage(error.into()))?;
    identity.moving_aside = None;
    Ok(identity.save(disk).await?)
}

/// The other nodes: as configured, and as this node last knew them.
fn peers(config: &Config, identity: &Identity) -> PeerList {
    let mut peers = config.peers.clone();
    peers.extend(identity.first.iter().chain(&identity.nodes).map(|r| (r.node, r.peer_address.clone())));
    peers.remove(&config.node);
    peers
}

/// A request to the cluster to give this node all its replicas anew.
struct Rebuild {
    /// With the new incarnation.
    me: NodeRecord,
    cluster: ClusterId,
    zone: String,
    peers: PeerList,
    pool: PeerPool,
}

impl Rebuild {
    /// Returns once group 0 has committed the new incarnation. This proves that a majority works without this node.
    ///
    /// # Errors
    /// Why nobody can rebuild the node.
    async fn request(&self) -> Result<(), String> {
        if self.peers.is_empty() {
            return Err("it is the only node of its cluster".to_owned());
        }
        let started = Instant::now();
        let mut reason = "no other node answered".to_owned();
        while started.elapsed() < REBUILD_WITHIN {
            for (node, address) in &self.peers {
                match self.ask(address).await {
                    Ok(()) => return Ok(()),
                    Err(Some(status)) => {
                        let refusal = quorate_wire::refusal_of(&status);
                        reason = format!("node {node} answered: {refusal}");
                        if refusal.reason == Reason::NodeRemoved {
                            return Err(reason);
                        }
                    }
                    Err(None) => {}
                }
            }
            sleep(ASK_EVERY).await;
        }
        Err(reason)
    }

    /// # Errors
    /// The node's refusal. `None` if it did not answer.
    async fn ask(&self, address: &str) -> Result<(), Option<tonic::Status>> {
        let mut client = self.pool.client(address).map_err(|_| None)?;
        let request = RegisterRequest {
            cluster_id: self.cluster.to_string(),
            node: Some(peer_of(&self.me)),
            boot: 0,
            zone: self.zone.clone(),
            join: false,
        };
        match timeout(ANSWER_WITHIN, client.register(request)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(status)) => Err(Some(status)),
            Err(_) => Err(None),
        }
    }
}

/// Lets a node that has no data yet belong to the recovered cluster from its next start on. Returns whether it does: a node with data must
/// not, because its data is not part of that cluster.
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
    identity.save(disk).await.is_ok()
}

/// Keeps the list of nodes in the identity file current, until the node stops.
pub(super) async fn remember_nodes(
    mut identity: Identity,
    disk: Arc<dyn Disk>,
    state: ClusterState,
    stop: CancellationToken,
) {
    let mut changed = state.changed();
    loop {
        changed.mark_unchanged();
        let nodes = state.read(quorate_machine::System::nodes).unwrap_or_default();
        if !nodes.is_empty() && nodes != identity.nodes {
            let before = std::mem::replace(&mut identity.nodes, nodes);
            if let Err(error) = identity.save(&*disk).await {
                // The former list is still there, and the next change is another occasion.
                tracing::warn!(%error, "the list of nodes in the identity file is not current");
                identity.nodes = before;
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            heard = changed.changed() => if heard.is_err() { return },
        }
    }
}

#[cfg(test)]
#[path = "data_directory_tests.rs"]
mod tests;
