//! [`ClusterWatch`]: notices the events after which a serving node must halt.

use super::failure::{Failure, FailureSignal};
use crate::api::Broker;
use crate::cluster::formation::{PeerCheck, check_peers};
use crate::cluster::halt::Halt;
use crate::cluster::identity::{Identity, Lineage};
use crate::cluster::identity_file::IdentityFile;
use crate::cluster::peer_pool::PeerPool;
use crate::cluster::recovery::Order;
use crate::config::Config;
use futures::future::join_all;
use quorate_machine::System;
use quorate_storage::Storage;
use quorate_types::NodeId;
use quorate_wire::Dial;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// The pause between two checks of the peers, while one does not answer. Also the pause between two calls of a vacant node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between those checks if all peers have answered. An address can still lead to another cluster later.
const CALM_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Watches for orders, for a recovery without this node, and for peers of another cluster.
pub(super) struct ClusterWatch {
    pub(super) broker: Broker,
    pub(super) identity: Identity,
    pub(super) identity_file: Arc<IdentityFile>,
    pub(super) storage: Storage,
    pub(super) pool: Arc<PeerPool>,
    pub(super) failure: FailureSignal,
}

impl ClusterWatch {
    /// Runs until the node stops or halts.
    pub(super) async fn run(self, mut inbox: mpsc::Receiver<Order>) {
        let stop = self.broker.stopping();
        let mut successor = self.pool.dialler().successor();
        let recovered = async { successor.wait_for(Option::is_some).await.ok()?.clone() };

        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            Some(successor) = recovered => self.follow_recovery(&successor).await,
            Some(cause) = self.wait_for_order(&mut inbox) => self.failure.halt(cause).await,
            () = self.wait_for_foreign_peer() => self.failure.halt(Halt::Foreign).await,
            never = self.call_vacant_nodes() => match never {},
        }
    }

    /// Only a node without data may switch to the recovered cluster. Any other data is not part of it.
    async fn follow_recovery(&self, successor: &Lineage) {
        tracing::warn!(new_cluster = %successor.cluster, "the cluster was recovered without this node");
        if self.storage.groups().into_iter().any(|id| self.storage.group(id).last().is_some()) {
            return self.failure.halt(Halt::LeftBehind).await;
        }

        let switched = self.identity_file.update(|identity| identity.switch_to(successor)).await;
        self.failure.fail(match switched {
            Ok(()) => Failure::Restart("it joins the recovered cluster"),
            Err(error) => Failure::Start(error.to_string()),
        });
    }

    async fn wait_for_order(&self, inbox: &mut mpsc::Receiver<Order>) -> Option<Halt> {
        loop {
            match inbox.recv().await? {
                Order::Rebuild => return Some(Halt::Rebuild),
                order if order.halts(&self.identity) => return Some(Halt::Recovery),
                Order::Halt(_) | Order::Adopt(_) => {}
            }
        }
    }

    async fn wait_for_foreign_peer(&self) {
        let config = self.broker.config();

        loop {
            let peers = self.read_system(|system| remaining_peers(config, &self.identity, Some(system)));
            let peers = peers.unwrap_or_else(|| remaining_peers(config, &self.identity, None));

            match check_peers(&self.identity, peers, &self.pool).await {
                PeerCheck::Complete => sleep(CALM_CHECK_INTERVAL).await,
                PeerCheck::Incomplete => sleep(CHECK_INTERVAL).await,
                PeerCheck::Foreign { node, cluster } => {
                    return tracing::error!(%node, %cluster, "a peer belongs to another cluster: check the data directory and the peers");
                }
            }
        }
    }

    /// The setting `peers` of a lost node may list no survivor. It then learns of this cluster only from a hello.
    async fn call_vacant_nodes(&self) -> Infallible {
        loop {
            let vacant = self.read_system(System::vacant_nodes).unwrap_or_default();
            join_all(vacant.into_iter().map(|node| self.pool.dialler().open(node))).await;

            sleep(CHECK_INTERVAL).await;
        }
    }

    fn read_system<T>(&self, query: impl FnOnce(&System) -> T) -> Option<T> {
        self.broker.services().ok()?.cluster.local.state.read(query)
    }
}

/// The known peers that the cluster has not removed. Removed nodes may have formed a cluster of their own, as the nodes of a lost
/// region do when they return with empty disks.
pub(super) fn remaining_peers(config: &Config, identity: &Identity, system: Option<&System>) -> Vec<NodeId> {
    let removed = system.map(System::removed_nodes).unwrap_or_default();

    // Nodes that have joined later are not in the settings.
    let known = system.map(System::serving_nodes).filter(|nodes| !nodes.is_empty());
    let known = known.unwrap_or_else(|| identity.nodes.clone());
    let mut peers = BTreeSet::from_iter(known.into_iter().map(|record| record.node));
    peers.extend(config.peers.keys());

    peers.retain(|node| !removed.contains(node) && !identity.removed_nodes.contains(node));
    peers.into_iter().collect()
}
