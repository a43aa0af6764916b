//! Opens and ends the sessions of clients and nodes.
//!
//! The *owner* of a client session is the user or address whose session limit it counts against.

use crate::context::Context;
use crate::machine::Machine;
use crate::op::NodeFailure;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, Limit, OpError, refuse_if};
use crate::sessions::owner::SessionOwner;
use crate::sessions::{NodeSession, Session, SessionKind};
use crate::vhost::Consumer;
use crate::vhost::Departure;
use quorate_types::{BootId, NodeId, SessionId, simulation};
use std::time::Duration;

/// The shortest idle timeout. With less, a session could expire between two operations of a slow client.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest idle timeout. An abandoned session occupies memory for its reply cache until it expires.
const TIMEOUT_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

impl Machine {
    /// Opens a client session. The timeout is clamped to the allowed range.
    pub(crate) fn open_session(
        &mut self,
        owner: SessionOwner,
        timeout: Duration,
        ctx: &mut Context,
    ) -> Reply {
        self.check_session_limit(ctx)?;
        let max = ctx.limits.sessions_per_owner_max;
        refuse_if!(self.sessions.usage_of(owner).sessions >= max, Limit::SessionsOfOwner { max });
        let timeout = timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX);
        let session = self.sessions.open(SessionKind::Client { owner, timeout }, ctx.now, &mut ctx.dirty);
        Ok(Answer::SessionOpened { session })
    }

    /// Checks that the group has room for one more session.
    pub(super) fn check_session_limit(&self, ctx: &Context) -> Result<(), OpError> {
        let max = ctx.limits.sessions_max;
        refuse_if!(self.sessions.len() >= max as usize, Limit::Sessions { max });
        Ok(())
    }

    /// Closes a client session.
    ///
    /// Succeeds without effect if the session is not open. Refuses to close the session of a node, and the session of a
    /// named producer, which a client can resume after a restart.
    pub(crate) fn close_session(&mut self, session: SessionId, ctx: &mut Context) -> Reply {
        if let Some(node) = self.sessions.node(session) {
            return Err(Invalid::CloseNodeSession { session, node }.into());
        }
        if let Some(producer) = self.sessions.get(session).and_then(Session::producer) {
            return Err(Invalid::CloseProducerSession { session, producer: producer.name.clone() }.into());
        }
        self.sessions.end(session, &mut ctx.dirty);
        Ok(Answer::Done)
    }

    /// Opens the session of a node for a new boot (a start of its process), and ends the node's previous session.
    ///
    /// Refuses if the node has an open session with the same or a higher boot.
    pub(crate) fn open_node_session(&mut self, node: NodeId, boot: BootId, ctx: &mut Context) -> Reply {
        if let Some(NodeSession { session, boot: current, .. }) = self.sessions.node_session(node) {
            refuse_if!(current >= boot, OpError::StaleBoot { node, boot, current });
            self.end_node_session(session, &OpError::NodeRestarted(node), ctx);
        }
        let session =
            self.sessions.open(SessionKind::Node { node, boot, failure: None }, ctx.now, &mut ctx.dirty);
        Ok(Answer::SessionOpened { session })
    }

    /// Ends the session of a node and detaches its consumers. The leader proposes this when the node has sent no
    /// heartbeat, or has had no replica of the group, for a session timeout.
    ///
    /// Succeeds without effect if the session is not open. Refuses a client session.
    pub(crate) fn expire_node(&mut self, session: SessionId, ctx: &mut Context) -> Reply {
        let Some(node) = self.sessions.node(session) else {
            refuse_if!(self.sessions.get(session).is_some(), Invalid::ExpireClientSession(session));
            return Ok(Answer::Done);
        };
        simulation::reached("node expired");
        self.end_node_session(session, &OpError::NodeExpired(node), ctx);
        Ok(Answer::Done)
    }

    /// Suspends or resumes the consumers of a node. Succeeds without effect if the session is not that of a running node.
    pub(crate) fn set_node_failure(
        &mut self,
        session: SessionId,
        failure: Option<NodeFailure>,
        ctx: &mut Context,
    ) -> Reply {
        let open = self.sessions.node(session).and_then(|node| self.sessions.node_session(node));
        let Some(NodeSession { node, .. }) = open.filter(|open| !open.has_exited()) else {
            return Ok(Answer::Done);
        };

        self.sessions.set_node_failure(node, failure, &mut ctx.dirty);
        let Some(vhost) = self.vhost_mut() else { return Ok(Answer::Done) };
        vhost.suspend_consumers(session, failure.map(|failure| failure.last_index), ctx);

        if failure.is_some_and(|failure| failure.has_exited) {
            simulation::reached("clients of an exited node removed");
            vhost.close_consumers(
                session,
                Consumer::ends_with_connection,
                &OpError::NodeExpired(node),
                Departure::Lost,
                ctx,
            );
            vhost.abandon_queues_of(session, ctx);
        }
        Ok(Answer::Done)
    }
}
