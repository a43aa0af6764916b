//! Finds the node that can serve a call for a shard without a replica on this node.

use crate::cluster::peer_pool::PeerPool;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use crate::data::session::group_of;
use parking_lot::Mutex;
use quorate_machine::{NodeRecord, System};
use quorate_types::{GroupId, Refusal};
use quorate_wire::{self as wire, ChannelOptions, Connect, Traffic};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::transport::Channel;

/// The proxy keeps connections for up to this many users. At the limit it forgets them all, so that the idle ones close.
const USERS_MAX: usize = 256;

/// Finds and connects to the node that can serve a call.
pub struct Proxy {
    gateway: Gateway,
    state: ClusterState,
    connect: Arc<dyn Connect>,
    /// The connections to other nodes, by user.
    pools: Mutex<BTreeMap<String, PeerPool>>,
    /// Whether this node has a serving replica of every group, so that it can serve every call.
    has_all_groups: AtomicBool,
}

impl Proxy {
    pub(crate) fn new(gateway: Gateway, state: ClusterState, connect: Arc<dyn Connect>) -> Self {
        Self { gateway, state, connect, pools: Mutex::default(), has_all_groups: AtomicBool::new(true) }
    }

    /// Returns the channel for the calls of `user` to the node at `address`.
    ///
    /// # Errors
    /// `UNAVAILABLE` while this node serves no clients.
    pub fn channel(&self, user: &str, address: &str) -> Result<Channel, Refusal> {
        self.gateway.check_serving()?;

        let mut pools = self.pools.lock();
        if pools.len() >= USERS_MAX && !pools.contains_key(user) {
            pools.clear();
        }
        let new_pool = || PeerPool::with_options(Arc::clone(&self.connect), ChannelOptions::proxy());
        pools.entry(user.to_owned()).or_insert_with(new_pool).channel(address, Traffic::Bulk)
    }

    /// The node to which a call is forwarded. `None` if this node handles it.
    pub async fn remote_node(&self, target: Option<CallTarget>) -> Option<NodeRecord> {
        let target = target?;

        // A node with all shards is best, because later requests of a stream may name other topics.
        if let Some(node) = self.gateway.node_with_replicas(&target.groups(&self.state)?) {
            return Some(node);
        }

        let group = Box::pin(target.group_of_topic(&self.gateway)).await?;
        self.gateway.node_with_replicas(&[group])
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

/// The virtual host that a call targets, and the shard or session if the call names one.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CallTarget {
    /// Empty for `/`.
    pub vhost: String,
    /// The shard's number.
    pub shard: Option<u32>,
    /// The client's session, which belongs to one group. 0 means no session.
    pub session: u64,
    /// The topic, if it can determine the shard. Otherwise empty.
    pub topic: String,
    /// The key of one message of a publish. All keys of a valid publish belong to the same shard.
    pub key: Vec<u8>,
}

impl CallTarget {
    /// The groups that the call may need. `None` if the target is unknown, in which case this node serves the call and
    /// reports the error.
    fn groups(&self, state: &ClusterState) -> Option<Vec<GroupId>> {
        let name = wire::vhost(&self.vhost).ok()?;
        let groups = state.read(|system| system.vhost(&name))??.groups;
        if self.session != 0 {
            return Some(vec![group_of(self.session)]).filter(|of| groups.contains(&of[0]));
        }
        match self.shard {
            Some(shard) => groups.get(shard as usize).map(|group| vec![*group]),
            None => Some(groups),
        }
    }

    /// The group to which the topic or key belongs. `None` if the call names a shard or a session, or no topic.
    async fn group_of_topic(&self, gateway: &Gateway) -> Option<GroupId> {
        if self.session != 0 || self.shard.is_some() {
            return None;
        }

        let topic = wire::topic(&self.topic).ok()?;
        let vhost = gateway.shards(&self.vhost).await.ok()?;

        let mut shard = vhost.shards().home_shard(topic.as_str());
        if let Some(of_key) = vhost.shards().shard_for_key(&self.key).filter(|of_key| *of_key != shard)
            && gateway.is_spread(&vhost, &topic).await.ok()?
        {
            shard = of_key;
        }

        Some(vhost.by_number(shard).ok()?.group)
    }
}
