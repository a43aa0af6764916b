//! Starts and holds the three tasks that serve one Raft group on this node: the forwarder, the batcher and the
//! delivery. Together they are the group's *data plane*.

use super::GatewayParts;
use super::active_consumers::ActiveConsumers;
use super::ready_watch::ReadyWatch;
use super::shared_reads::SharedReads;
use super::vhost_rules::VhostRules;
use crate::data::batcher::{Batcher, BatcherOptions, GroupProposer};
use crate::data::delivery::{Delivery, GroupReplica};
use crate::data::forwarder::{Forwarder, ForwarderOptions, ForwarderParts, GroupRoutes};
use crate::data::group_version::GroupVersion;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_consensus::{Group, RecurringWork, spawn_supervised};
use quorate_machine::SessionOwner;
use quorate_types::{ClusterId, SessionId};
use ring::digest::{SHA256, digest};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// The most MQTT sessions that a node opens in one group at a time. They share a few log entries, so more would not be faster, but
/// would delay the operations of connected clients.
const MQTT_SETUPS_MAX: usize = 256;

/// A group that runs on this node, with the tasks that serve it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalGroup {
    /// The local replica.
    pub(crate) group: Group,
    pub(crate) version: GroupVersion,
    /// Builds log entries while this node leads.
    pub(crate) batcher: Batcher,
    /// Sends this node's operations to the leader.
    pub(crate) forwarder: Forwarder,
    /// Delivers messages to this node's consumers.
    pub(crate) delivery: Arc<Delivery>,
    /// The consumers of this node's clients.
    pub(crate) consumers: Arc<ActiveConsumers>,
    /// Wakes this node's clients that wait for messages to pull.
    pub(crate) ready_watch: Arc<ReadyWatch>,
    /// Each MQTT connection holds a permit while it opens its session.
    pub(crate) mqtt_setups: Arc<Semaphore>,
    /// The read indexes with which new clients catch up.
    pub(crate) reads: Arc<SharedReads>,
    pub(super) rules: Arc<VhostRules>,
    /// Client sessions that were opened through this node and that the local replica may not have applied yet.
    pub(super) client_sessions: Arc<Mutex<BTreeMap<SessionId, SessionOwner>>>,
    /// Stops the group's tasks. Its consumers are closed, and unanswered operations fail with an unknown outcome.
    pub(super) stop: CancellationToken,
}

impl LocalGroup {
    /// Starts the data plane of a group.
    pub(super) fn start(parts: &GatewayParts, node_budget: &Arc<Semaphore>, group: Group) -> Self {
        let stop = parts.stop.child_token();
        let options = ForwarderOptions::default();
        let me = parts.peers.me;
        spawn_supervised(
            "memory of a group",
            Arc::clone(&parts.pressure).follow_group(me.node, group.clone(), stop.clone()),
        );

        let proposer = Arc::new(GroupProposer {
            group: group.clone(),
            clock: parts.leader_clock.clone(),
            me: me.node,
            sizing: RecurringWork::default(),
        });
        let (metrics, traces) = (parts.metrics.clone(), parts.traces.clone());
        let batcher = Batcher::spawn(proposer, BatcherOptions::default(), metrics, traces, stop.clone());
        let version = GroupVersion::new(group.clone());
        let routes = GroupRoutes {
            group: group.clone(),
            version: version.clone(),
            batcher: batcher.clone(),
            peers: Arc::clone(&parts.peers.pool),
            cluster: parts.peers.cluster,
            me,
            in_flight_ops_max: options.in_flight_ops_max,
        };
        let forwarder = ForwarderParts {
            group: group.id(),
            me: me.node,
            boots: parts.boots.clone(),
            routes: Arc::new(routes),
            node_budget: Arc::clone(node_budget),
            options,
            metrics: parts.metrics.clone(),
        };
        let forwarder = Forwarder::spawn(forwarder, stop.clone());
        let replica = GroupReplica {
            group: group.clone(),
            me: me.node,
            liveness: parts.liveness.clone(),
            serving: parts.serving.clone(),
            block_cache: parts.block_cache.for_new_replica(),
        };
        let delivery = Delivery::spawn(me.node, Arc::new(replica), forwarder.clone(), stop.clone());

        let ready_watch = Arc::<ReadyWatch>::default();
        let watching = Arc::clone(&ready_watch).run(group.clone());
        spawn_supervised("waiting pulls", stop.clone().run_until_cancelled_owned(watching).map(drop));

        Self {
            group,
            version,
            batcher,
            forwarder,
            delivery,
            consumers: Arc::default(),
            ready_watch,
            mqtt_setups: Arc::new(Semaphore::new(MQTT_SETUPS_MAX)),
            reads: Arc::default(),
            rules: Arc::default(),
            client_sessions: Arc::default(),
            stop,
        }
    }

    /// See [`crate::VhostClient::queue_origin`].
    pub(crate) fn queue_origin(&self, cluster: ClusterId, queue: &str) -> Option<[u8; 16]> {
        let id = self.group.read(|machine| machine.vhost()?.id_of_queue(queue))?;
        let hash = digest(&SHA256, format!("{cluster} {} {}", self.group.id(), id.get()).as_bytes());

        hash.as_ref().first_chunk().copied()
    }

    /// Returns whether the group was stopped. A holder of a stopped handle must get a new one from the gateway.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }
}
