//! `Gateway`, the handle through which services and background tasks submit operations to groups.
//!
//! It starts, pauses and stops the data plane of each local group: see [`LocalGroup`].

use super::{LocalGroup, RequestLimits};
use crate::cluster::identity::BootCounter;
use crate::cluster::leader_clock::LeaderClock;
use crate::cluster::liveness::Liveness;
use crate::cluster::peers::Peers;
use crate::cluster::serving::Serving;
use crate::data::delivery::{BlockCache, EffectRouter};
use crate::limits::pressure::Pressure;
use crate::observe::metrics::DataMetrics;
use crate::observe::traces::Traces;
use parking_lot::Mutex;
use quorate_auth::AccessControl;
use quorate_consensus::Group;
use quorate_types::{CLOSE_PAUSE, ClusterId, GroupId, NodeId, Reason, Refusal, SessionId, Voter};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// How often a draining node checks whether its unanswered operations have finished.
const DRAIN_PERIOD: Duration = Duration::from_millis(10);

/// How often the gateway checks whether a new group was placed on other nodes.
const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The dependencies of a [`Gateway`].
pub(crate) struct GatewayParts {
    /// Issues the boot IDs for this node's sessions.
    pub(crate) boots: BootCounter,
    /// Connections to the other nodes.
    pub(crate) peers: Peers,
    pub(crate) serving: Serving,
    /// `None` if the node has no users.
    pub(crate) access: Option<AccessControl>,
    /// Provides the timestamps of batches.
    pub(crate) leader_clock: LeaderClock,
    /// Tracks whether the leaders answer this node's heartbeats.
    pub(crate) liveness: Liveness,
    /// Routes the groups' effects to their deliveries.
    pub(crate) effects: Arc<EffectRouter>,
    /// The blocks that were last read from disk.
    pub(crate) block_cache: BlockCache,
    /// Limits on requests.
    pub(crate) limits: RequestLimits,
    /// The disk and memory shortages of this node and of the groups' leaders.
    pub(crate) pressure: Arc<Pressure>,
    /// The data plane's metrics.
    pub(crate) metrics: DataMetrics,
    /// Records trace spans of sampled messages.
    pub(crate) traces: Traces,
    /// Stops all tasks of the gateway.
    pub(crate) stop: CancellationToken,
}

/// The entry point to all groups. Each node has one gateway. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(super) inner: Arc<Inner>,
}

pub(super) struct Inner {
    pub(super) parts: GatewayParts,
    node_budget: Arc<Semaphore>,
    groups: Mutex<BTreeMap<GroupId, LocalGroup>>,
    /// Notified when a group is added or removed.
    changed: watch::Sender<u64>,
    consumer_numbers: AtomicU64,
}

impl Gateway {
    /// Creates a gateway without groups.
    pub(crate) fn new(parts: GatewayParts) -> Self {
        let inner = Inner {
            node_budget: Arc::new(Semaphore::new(parts.limits.node_bytes_max)),
            groups: Mutex::default(),
            changed: watch::Sender::new(0),
            consumer_numbers: AtomicU64::new(1),
            parts,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Starts the data plane of a local group. Does nothing if it is already running.
    pub(crate) fn add_group(&self, group: Group) {
        let id = group.id();
        let mut groups = self.inner.groups.lock();
        if groups.contains_key(&id) {
            return;
        }
        let local_group = LocalGroup::start(&self.inner.parts, &self.inner.node_budget, group);
        self.inner.parts.effects.add(id, local_group.delivery.clone());
        groups.insert(id, local_group);
        drop(groups);
        self.inner.changed.send_modify(|n| *n += 1);
    }

    /// The longest time for which any group's leader has not answered this node's operations.
    pub(crate) fn longest_time_without_answer(&self) -> Duration {
        let groups = self.inner.groups.lock();
        groups.values().map(|local| local.forwarder.time_without_answer()).max().unwrap_or_default()
    }

    /// This node's session with a group that runs on it.
    pub(crate) fn own_session_in(&self, group: GroupId) -> Option<SessionId> {
        let session = self.inner.groups.lock().get(&group)?.forwarder.session();
        *session.borrow()
    }

    /// Returns the data plane of a group that runs on this node.
    ///
    /// # Errors
    /// `NOT_READY` if the group does not run on this node.
    pub(crate) fn local_group(&self, group: GroupId) -> Result<LocalGroup, Refusal> {
        self.inner.groups.lock().get(&group).cloned().ok_or_else(|| {
            let text =
                format!("group {group} has no running replica on this node: retry, or use another node");
            Refusal::new(Reason::NotReady, text)
        })
    }

    /// Like [`Self::local_group`], for serving clients: fails while the node serves none.
    ///
    /// # Errors
    /// As [`Serving::check`], otherwise as `local_group`.
    pub(crate) fn serving_group(&self, group: GroupId) -> Result<LocalGroup, Refusal> {
        self.inner.parts.serving.check()?;
        self.local_group(group)
    }

    /// Returns the client address of a group's leader, if this node knows it.
    pub(crate) fn leader_client_address(&self, group: GroupId) -> Option<String> {
        let leader = self.local_group(group).ok()?.group.leadership().borrow().leader?;
        let system = self.local_group(GroupId::SYSTEM).ok()?.group;
        let nodes = system.read(|m| m.system().map(|system| system.nodes()))?;
        nodes.into_iter().find(|node| node.node == leader.node).map(|node| node.client_address)
    }

    /// Waits until this node can serve a group: it has a local replica and an open session, or the group is placed on
    /// other nodes. Also returns if the local replica stops during the wait. The next [`Self::call`] is then sent to
    /// the nodes that the group moved to, or fails with a retryable refusal.
    ///
    /// # Errors
    /// `NO_QUORUM` when the deadline passes.
    pub(crate) async fn wait_serving(&self, group: GroupId, deadline: Instant) -> Result<(), Refusal> {
        let mut changed = self.inner.changed.subscribe();
        let serving = async {
            let local_group = loop {
                changed.mark_unchanged();
                if let Ok(local_group) = self.local_group(group) {
                    break local_group;
                }
                if self.remote_node(group).is_some() {
                    return;
                }
                // `changed` is not notified when the group is placed on other nodes, so poll as well.
                drop(tokio::time::timeout(PLACEMENT_POLL_INTERVAL, changed.changed()).await);
            };
            let mut session = local_group.forwarder.session();
            drop(session.wait_for(Option::is_some).await);
        };
        timeout_at(deadline, serving)
            .await
            .map_err(|_| Refusal::new(Reason::NoQuorum, format!("group {group} is still starting: retry")))
    }

    /// Starts draining: new operations of clients are refused, and consumers are closed with a retryable status. Waits
    /// until the deadline for accepted operations to finish.
    pub(crate) async fn pause(&self, deadline: Instant) {
        let serving = &self.inner.parts.serving;
        serving.draining().cancel();
        let local_groups: Vec<LocalGroup> = self.inner.groups.lock().values().cloned().collect();
        let refusal = serving.unavailable("attach to another node");
        local_groups.iter().for_each(|r| r.delivery.close_all(&refusal));
        wait_idle(&local_groups, deadline).await;

        let deadline = deadline.min(Instant::now() + 2 * CLOSE_PAUSE);
        while serving.has_connections() && Instant::now() < deadline {
            sleep(DRAIN_PERIOD).await;
        }
    }

    /// Removes a group that has moved to other nodes. Its consumers are closed with a retryable status, and their
    /// pending operations are forwarded until the deadline.
    pub(crate) async fn remove_moved_group(&self, group: GroupId, deadline: Instant) {
        let Ok(local_group) = self.local_group(group) else { return };
        let text = format!("group {group} has moved to other nodes: attach again");
        local_group.delivery.close_all(&Refusal::new(Reason::Unavailable, text));
        wait_idle(std::slice::from_ref(&local_group), deadline).await;
        self.inner.groups.lock().remove(&group);
        self.inner.parts.effects.remove(group);
        local_group.stop.cancel();
        self.inner.changed.send_modify(|n| *n += 1);
    }

    /// The other nodes that have sent no recent heartbeat.
    pub(crate) fn silent_nodes(&self) -> Vec<NodeId> {
        let system = self.local_group(GroupId::SYSTEM).ok();
        let records = system.and_then(|local| local.group.read(|machine| Some(machine.system()?.nodes())));
        let others =
            records.into_iter().flatten().map(|record| record.node).filter(|node| *node != self.me().node);

        let liveness = &self.inner.parts.liveness;
        others.filter(|node| liveness.silence_of(*node) > liveness.silence_max()).collect()
    }

    /// Returns the token that is cancelled when all tasks of the node stop.
    pub(crate) fn stopping(&self) -> &CancellationToken {
        &self.inner.parts.stop
    }

    /// This node's ID and incarnation.
    pub(crate) fn me(&self) -> Voter {
        self.inner.parts.peers.me
    }

    /// The cluster ID.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.inner.parts.peers.cluster
    }

    /// Returns the bytes of unanswered operations over all connections, and their limit.
    pub(crate) fn pending_bytes(&self) -> (u64, u64) {
        let max = self.inner.parts.limits.node_bytes_max;
        (max.saturating_sub(self.inner.node_budget.available_permits()) as u64, max as u64)
    }

    /// Returns the deadline for a client operation that arrives now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.inner.parts.limits.operation_timeout
    }

    /// Returns a consumer number that has not been used since this node started.
    pub(crate) fn next_consumer_number(&self) -> u64 {
        self.inner.consumer_numbers.fetch_add(1, Ordering::Relaxed)
    }
}

/// Waits until the groups have no unanswered operations and no connected consumers, or until the deadline.
async fn wait_idle(local_groups: &[LocalGroup], deadline: Instant) {
    let is_busy =
        |group: &LocalGroup| group.forwarder.pending_operations() > 0 || group.delivery.connected_count() > 0;
    while local_groups.iter().any(is_busy) && Instant::now() < deadline {
        sleep(DRAIN_PERIOD).await;
    }
}
