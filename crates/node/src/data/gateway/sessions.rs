//! Checks that a client uses only sessions that clients have opened, and never a node's own session with a group.
//!
//! A *session* is a numbered sequence of operations, which lets the state machine recognise retries.

use super::{Gateway, LocalGroup};
use quorate_machine::Machine;
use quorate_types::{GroupId, Reason, Refusal, SessionId};
use tokio::time::Instant;

impl Gateway {
    /// Records that a client opened a session through this node. The local replica may apply the opening later.
    pub(crate) fn record_client_session(&self, group: GroupId, session: SessionId) {
        // If the group has no local replica, the node that has one checks the session.
        let Ok(local_group) = self.local_group(group) else { return };
        let last_applied = local_group.group.read(Machine::last_session);
        let mut sessions = local_group.client_sessions.lock();
        *sessions = sessions.split_off(&last_applied);
        sessions.insert(session);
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
        if knows_client_session(local_group, session)? {
            return Ok(());
        }
        self.caught_up_replica(local_group.group.id(), deadline).await?;
        if knows_client_session(local_group, session)? { Ok(()) } else { Err(not_a_client_session(session)) }
    }
}

/// Returns true if a client may use the session, and false if the local replica has not applied its opening yet. An
/// ended session passes, because IDs are never reused and the state machine refuses it.
///
/// # Errors
/// `SESSION_NOT_FOUND` if the session belongs to a node.
fn knows_client_session(local_group: &LocalGroup, session: SessionId) -> Result<bool, Refusal> {
    if local_group.client_sessions.lock().contains(&session) {
        return Ok(true);
    }
    local_group.group.read(|machine| {
        if machine.node_sessions().iter().any(|node| node.session == session) {
            return Err(not_a_client_session(session));
        }
        Ok(session <= machine.last_session())
    })
}

fn not_a_client_session(session: SessionId) -> Refusal {
    let text = format!("session {session} is not a client session: open one with OpenSession");
    Refusal::new(Reason::SessionNotFound, text)
}
