//! Finds the node that can serve a call for a virtual host without a replica on this node.

use crate::cluster::peer_pool::PeerPool;
use crate::cluster::peers::Peers;
use crate::cluster::serving::Serving;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use parking_lot::Mutex;
use quorate_machine::{NodeRecord, System};
use quorate_types::{NodeId, Refusal};
use quorate_wire::{self as wire, ChannelOptions, Traffic};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::transport::Channel;

/// The proxy keeps connections for up to this many users. At the limit it forgets them all, so that the idle ones close.
const USERS_MAX: usize = 256;

/// Finds and connects to the node that can serve a call.
pub struct Proxy {
    gateway: Gateway,
    serving: Serving,
    peers: Peers,
    state: ClusterState,
    /// The connections to other nodes, by user.
    pools: Mutex<BTreeMap<String, PeerPool>>,
    /// Whether this node has a serving replica of every group, so that it can serve every call.
    has_all_groups: AtomicBool,
}

impl Proxy {
    pub(crate) fn new(gateway: Gateway, serving: Serving, peers: Peers, state: ClusterState) -> Self {
        Self {
            gateway,
            serving,
            peers,
            state,
            pools: Mutex::default(),
            has_all_groups: AtomicBool::new(true),
        }
    }

    /// Returns the channel for the calls of `user` to `node`.
    ///
    /// # Errors
    /// `UNAVAILABLE` while this node serves no clients.
    pub fn channel(&self, user: &str, node: NodeId) -> Result<Channel, Refusal> {
        self.serving.check()?;

        let mut pools = self.pools.lock();
        if pools.len() >= USERS_MAX && !pools.contains_key(user) {
            pools.clear();
        }
        let new_pool = || PeerPool::with_options(self.peers.pool.dialler().clone(), ChannelOptions::proxy());
        Ok(pools.entry(user.to_owned()).or_insert_with(new_pool).channel(node, Traffic::Bulk))
    }

    /// The node to which a call for `vhost` is forwarded. `None` if this node handles it, which includes reporting an
    /// unknown virtual host.
    pub fn remote_node(&self, vhost: &str) -> Option<NodeRecord> {
        let name = wire::vhost(vhost).ok()?;
        let group = self.state.read(|system| system.vhost(&name))??.group;

        self.gateway.node_with_replica(group)
    }

    pub(super) fn is_needed(&self) -> bool {
        !self.has_all_groups.load(Ordering::Relaxed)
    }

    /// Keeps `has_all_groups` up to date with the placement of groups, until the node stops.
    pub(crate) async fn follow_placement(self: Arc<Self>) {
        let me = self.gateway.me().node;
        let has_all = move |system: &System| {
            // A standby answers or refuses each call itself.
            system.is_standby(me) || system.groups().iter().all(|placed| placed.nodes.contains(&me))
        };
        let state = self.state.clone();
        state.follow(has_all, |has_all| self.has_all_groups.store(has_all, Ordering::Relaxed)).await;
    }
}
