//! The data plane of one group on this node: its batcher, forwarder and delivery.

use super::GatewayParts;
use crate::data::batcher::{Batcher, BatcherOptions, GroupProposer};
use crate::data::delivery::{Delivery, DeliveryParts, GroupReplica};
use crate::data::forwarder::{Forwarder, ForwarderOptions, ForwarderParts, GroupRoutes};
use quorate_consensus::Group;
use quorate_machine::Machine;
use quorate_types::{Reason, Refusal, SessionId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// A group that runs on this node, with the tasks that serve it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LocalGroup {
    /// The local replica.
    pub(crate) group: Group,
    /// Builds log entries while this node leads.
    pub(crate) batcher: Batcher,
    /// Sends this node's operations to the leader.
    pub(crate) forwarder: Forwarder,
    /// Delivers messages to this node's consumers.
    pub(crate) delivery: Delivery,
    /// Client sessions that were opened through this node and that the local replica may not have applied yet.
    client_sessions: Arc<Mutex<BTreeSet<SessionId>>>,
    stop: CancellationToken,
}

impl LocalGroup {
    /// Records that a client opened this session through this node. The local replica may apply the opening later.
    pub(super) fn record_client_session(&self, session: SessionId) {
        let last_applied = self.group.read(Machine::last_session);
        let mut sessions = self.client_sessions.lock().unwrap_or_else(PoisonError::into_inner);
        *sessions = sessions.split_off(&last_applied);
        sessions.insert(session);
    }

    /// Returns whether this node knows that the session was opened by a client.
    ///
    /// # Errors
    /// `SESSION_NOT_FOUND` if the session belongs to a node.
    pub(super) fn knows_client_session(&self, session: SessionId) -> Result<bool, Refusal> {
        if self.client_sessions.lock().unwrap_or_else(PoisonError::into_inner).contains(&session) {
            return Ok(true);
        }
        self.group.read(|machine| {
            if machine.node_sessions().iter().any(|node| node.session == session) {
                return Err(not_a_client_session(session));
            }
            Ok(session <= machine.last_session())
        })
    }

    /// Starts the data plane of a group.
    pub(super) fn start(parts: &GatewayParts, node_budget: &Arc<Semaphore>, group: Group) -> Self {
        let stop = parts.stop.child_token();
        let options = ForwarderOptions::default();
        let me = parts.me;
        let proposer = GroupProposer::new(group.clone(), parts.leader_clock.clone(), me.node);
        let batcher = Batcher::spawn(
            Arc::new(proposer),
            BatcherOptions::default(),
            parts.metrics.clone(),
            stop.clone(),
        )
        .with_traces(parts.traces.clone());
        let routes = GroupRoutes {
            group: group.clone(),
            batcher: batcher.clone(),
            peers: Arc::clone(&parts.peers),
            cluster: parts.cluster,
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
        let replica = GroupReplica { group: group.clone(), me: me.node, liveness: parts.liveness.clone() };
        let delivery =
            DeliveryParts { me: me.node, replica: Arc::new(replica), forwarder: forwarder.clone() };
        let delivery = Delivery::spawn(delivery, stop.clone());
        Self { group, batcher, forwarder, delivery, client_sessions: Arc::default(), stop }
    }

    /// Stops the group's tasks. Its consumers are closed, and unanswered operations fail with an unknown outcome.
    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns whether the group was stopped. A holder of a stopped handle must get a new one from the gateway.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }
}

pub(super) fn not_a_client_session(session: SessionId) -> Refusal {
    let text = format!("session {session} is not a client session: open one with OpenSession");
    Refusal::new(Reason::SessionNotFound, text)
}
