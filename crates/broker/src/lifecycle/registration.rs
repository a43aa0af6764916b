//! Keeps this node's record in the system group (group 0) up to date: its addresses, its zone and its
//! incarnation.

use super::failure::FailureSignal;
use super::heartbeat::is_removed;
use crate::admin::read_system;
use crate::cluster::formation::record_to_proto;
use crate::cluster::halt::Halt;
use crate::cluster::liveness::Liveness;
use crate::cluster::node_version::own_version;
use crate::cluster::peers::Peers;
use crate::cluster::state::ClusterState;
use crate::data::gateway::Gateway;
use quorate_machine::{NodeRecord, System};
use quorate_types::ClusterId;
use quorate_wire::peer::RegisterRequest;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Time between two attempts.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// Registers this node at startup if group 0 lacks its current record: the node is new, has another disk, or has a new
/// address or zone.
pub(super) struct Registration {
    pub(super) me: NodeRecord,
    pub(super) zone: String,
    /// [`crate::Config::join`].
    pub(super) join: bool,
    /// [`crate::Config::standby`].
    pub(super) standby: bool,
    /// Whether [`crate::Config::peers`] lists this node.
    pub(super) is_listed: bool,
    /// True if this node was present when the cluster formed, and so knows the founding nodes.
    pub(super) knows_founders: bool,
    pub(super) gateway: Gateway,
    pub(super) peers: Peers,
    pub(super) liveness: Liveness,
    pub(super) state: ClusterState,
    pub(super) failure: FailureSignal,
}

impl Registration {
    /// Repeats the registration until group 0 has the current record of this node.
    pub(super) async fn run(self) {
        let started = Instant::now();
        while !self.gateway.stopping().is_cancelled() {
            if self.is_recorded().await {
                // A request from this node's previous disk can still be on its way, and would replace the record.
                let stopping = self.gateway.stopping().cancelled();
                if timeout_at(self.gateway.deadline(), stopping).await.is_ok() || self.is_recorded().await {
                    return;
                }
            }

            // Group 0's first leader records the founders, so a founder waits for that. But if its replica of group 0
            // is still empty after a session timeout, the others may have continued without this node and removed it.
            let is_forming = self.knows_founders && self.state.read(|s| s.nodes().is_empty()) != Some(false);
            let should_wait = is_forming && started.elapsed() < self.liveness.session_timeout();
            if !should_wait {
                self.register_through_peers().await;
            }
            sleep(RETRY_AFTER).await;
        }
    }

    async fn is_recorded(&self) -> bool {
        let me = self.me.node;
        let has_record = |system: &System| system.node(me) == Some(&self.me) && system.zone(me) == self.zone;

        // The local replica alone proves nothing. If the node has run with another disk since then, it receives no more entries.
        self.state.read(has_record) == Some(true) && read_system(&self.gateway, has_record).await == Ok(true)
    }

    async fn register_through_peers(&self) {
        // This node itself comes last: group 0 may be led here if it is the only node, or if all others are down.
        for node in self.peers.pool.dialler().known_nodes().into_iter().chain([self.me.node]) {
            let mut client = self.peers.client(node);
            let request = register_request(self.gateway.cluster(), &self.me, &self.zone);
            let request = RegisterRequest {
                join: self.join,
                standby: self.standby,
                is_listed: self.is_listed,
                ..request
            };
            match timeout_at(self.gateway.deadline(), client.register(request)).await {
                Ok(Ok(_)) => return,
                Ok(Err(status)) if is_removed(&status) => {
                    tracing::error!(reason = status.message(), "not registered");
                    return self.failure.halt(Halt::Removed).await;
                }
                Ok(Err(status)) => tracing::info!(%node, reason = status.message(), "not registered yet"),
                Err(_) => tracing::info!(%node, "not registered yet: no answer"),
            }
        }
    }
}

/// Builds the request that registers `me` as a node that the cluster already knows.
pub(super) fn register_request(cluster: ClusterId, me: &NodeRecord, zone: &str) -> RegisterRequest {
    let node = Some(record_to_proto(me));
    RegisterRequest {
        cluster_id: cluster.to_string(),
        node,
        zone: zone.to_owned(),
        machine_version: own_version(me.node),
        ..RegisterRequest::default()
    }
}
