//! Finds out whether a node still serves the clients of its session, sooner than the group's leader would.

use crate::cluster::health::Health;
use crate::cluster::liveness::Liveness;
use crate::cluster::peers::Peers;
use crate::cluster::relays::Relays;
use crate::data::gateway::Gateway;
use quorate_machine::NodeSession;
use quorate_types::{GroupId, SessionId};
use quorate_wire::peer::CheckSessionRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// A healthy node answers within this time. Callers ask again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(crate) struct SessionCheck {
    pub(crate) gateway: Gateway,
    pub(crate) peers: Peers,
    pub(crate) liveness: Liveness,
    pub(crate) health: Arc<Health>,
    pub(crate) relays: Arc<Relays>,
}

impl SessionCheck {
    /// Asks the node of a session about all of its clients, or about one owner. Returns false if it does not answer.
    pub(crate) async fn is_session_served(
        &self,
        group: GroupId,
        session: NodeSession,
        connection: Option<u64>,
    ) -> bool {
        if session.node == self.peers.me.node {
            return self.serves_session(group, session.session, connection);
        }

        session.failure.is_none() && self.ask_about_session(group, session, connection).await == Some(true)
    }

    /// Whether this is the node's current session, and none of its connections is about to end with a failed node.
    pub(crate) fn serves_session(&self, group: GroupId, session: SessionId, connection: Option<u64>) -> bool {
        let liveness = &self.liveness;

        self.gateway.serving_group(group).is_ok_and(|local| {
            *local.forwarder.session().borrow() == Some(session)
                && connection.is_none_or(|number| local.has_owner(number))
        }) && liveness.may_deliver(group)
            && !self.health.is_stalled(group)
            && self.relays.nodes().into_iter().all(|node| liveness.heard_within(node, liveness.silence_max()))
    }

    async fn ask_about_session(
        &self,
        group: GroupId,
        session: NodeSession,
        connection: Option<u64>,
    ) -> Option<bool> {
        let system = self.gateway.local_group(GroupId::SYSTEM).ok()?.group;
        let node = system.read(|machine| machine.system()?.node(session.node).cloned())?;
        let request = CheckSessionRequest {
            link: Some(self.peers.link(node.voter())),
            group: group.get(),
            session: session.session.get(),
            connection,
        };

        let mut peer = self.peers.client(node.node);
        let answer = timeout(ANSWER_TIMEOUT, peer.check_session(request)).await.ok()?.ok()?;
        Some(answer.into_inner().is_serving)
    }
}
