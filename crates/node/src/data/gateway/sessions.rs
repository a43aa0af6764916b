//! The gateway's own session with each group, and the check that a client uses only client sessions.
//!
//! A *session* is a numbered sequence of operations, which lets the state machine recognise retries.

use super::local_group::not_a_client_session;
use super::{Gateway, LocalGroup};
use quorate_types::{GroupId, Refusal, SessionId};
use tokio::time::Instant;

impl Gateway {
    /// Returns the gateway's session with a group, or `None` while no session is open.
    pub(crate) fn session(&self, group: GroupId) -> Option<SessionId> {
        let local_group = self.local_group(group).ok()?;
        let session = local_group.forwarder.session();
        *session.borrow()
    }

    /// Reports that the group's leader does not know `lost_session`. Opens a new session, unless that has happened
    /// already.
    pub(crate) fn renew_session(&self, group: GroupId, lost_session: SessionId) {
        if let Ok(local_group) = self.local_group(group) {
            local_group.forwarder.renew(lost_session);
        }
    }

    /// Records that a client opened a session through this node.
    pub(crate) fn record_client_session(&self, group: GroupId, session: SessionId) {
        // If the group has no local replica, the node that has one checks the session.
        if let Ok(local_group) = self.local_group(group) {
            local_group.record_client_session(session);
        }
    }

    /// Checks that a session belongs to a client.
    ///
    /// Only a gateway may use the sequence numbers of its node's session. If a client used one, the gateway's operation
    /// with that number would get the client's result and never be applied. An unknown session ID might be assigned to
    /// a node next, so it is checked again after the local replica is up to date.
    ///
    /// # Errors
    /// `SESSION_NOT_FOUND` if no client has opened the session; `NO_QUORUM` if the deadline passes.
    pub(crate) async fn check_client_session(
        &self,
        local_group: &LocalGroup,
        session: SessionId,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        if local_group.knows_client_session(session)? {
            return Ok(());
        }
        self.current_replica(local_group.group.id(), deadline).await?;
        if local_group.knows_client_session(session)? { Ok(()) } else { Err(not_a_client_session(session)) }
    }
}
