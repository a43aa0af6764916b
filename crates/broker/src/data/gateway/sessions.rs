//! Checks that a client uses neither the session of another user, nor a node's own session with a group.

use super::{Gateway, LocalGroup};
use quorate_machine::{Machine, SessionOwner};
use quorate_types::{GroupId, Reason, Refusal, SessionId};
use tokio::time::Instant;

impl Gateway {
    /// Records that a client opened a session through this node. The local replica may apply the opening later.
    pub(crate) fn record_client_session(&self, group: GroupId, session: SessionId, owner: SessionOwner) {
        // If the group has no local replica, the node that has one checks the session.
        let Ok(local_group) = self.local_group(group) else { return };
        let last_applied = local_group.group.read(Machine::last_session);
        let mut sessions = local_group.client_sessions.lock();
        *sessions = sessions.split_off(&last_applied);
        sessions.insert(session, owner);
    }

    /// Checks that `client`, if it is a user, may use a session.
    ///
    /// # Errors
    /// As [`Self::check_client_session`], and if the group has no replica on this node.
    pub(crate) async fn check_session_user(
        &self,
        group: GroupId,
        session: SessionId,
        client: SessionOwner,
    ) -> Result<(), Refusal> {
        if let SessionOwner::Address(_) = client {
            return Ok(());
        }

        Box::pin(self.check_client_session(&self.local_group(group)?, session, Some(client), self.deadline()))
            .await
    }

    /// Checks that a session belongs to a client, and that its owner admits `user`. The owner of a session never changes.
    ///
    /// Only a gateway may use the sequence numbers of its node's session. If a client used one, the gateway's operation
    /// with that number would get the client's result and never be applied. An unknown session ID might be assigned to
    /// a node next, so it is checked again after the local replica is up to date.
    ///
    /// # Errors
    /// `SESSION_NOT_FOUND` if the caller has no such session; `NO_QUORUM` if the deadline passes.
    pub(crate) async fn check_client_session(
        &self,
        local_group: &LocalGroup,
        session: SessionId,
        user: Option<SessionOwner>,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        if knows_client_session(local_group, session, user)? {
            return Ok(());
        }
        self.caught_up_replica(local_group.group.id(), deadline).await?;
        if knows_client_session(local_group, session, user)? {
            Ok(())
        } else {
            Err(not_a_client_session(session))
        }
    }
}

/// Returns true if a client may use the session, and false if the local replica has not applied its opening yet. An
/// ended session passes, because IDs are never reused and the state machine refuses it.
///
/// # Errors
/// `SESSION_NOT_FOUND` if the session belongs to a node or to another user.
fn knows_client_session(
    local_group: &LocalGroup,
    session: SessionId,
    user: Option<SessionOwner>,
) -> Result<bool, Refusal> {
    let just_opened_by = local_group.client_sessions.lock().get(&session).copied();

    local_group.group.read(|machine| {
        if let Some(owner) = machine.session_owner(session).or(just_opened_by) {
            let is_admitted = user.is_none_or(|user| owner.admits(user));
            return if is_admitted { Ok(true) } else { Err(not_a_client_session(session)) };
        }

        if machine.node_sessions().iter().any(|node| node.session == session) {
            return Err(not_a_client_session(session));
        }
        Ok(session <= machine.last_session())
    })
}

fn not_a_client_session(session: SessionId) -> Refusal {
    let text = format!(
        "session {session} is not a client session, or belongs to another user: open one with OpenSession"
    );
    Refusal::new(Reason::SessionNotFound, text)
}
