//! Ends the session of a node that the leader has not heard from within the session timeout, and detaches the node's
//! consumers.

use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Invalid, OpError};
use crate::shard::Context;
use quorate_types::SessionId;
use quorate_types::simulation;

impl Machine {
    /// Succeeds without effect if the session is not open.
    pub(crate) fn expire_node(&mut self, session: SessionId, ctx: &mut Context<'_>) -> Reply {
        let Some(node) = self.sessions.node(session) else {
            return match self.sessions.get(session) {
                Some(_) => Err(Invalid::ExpireClientSession(session).into()),
                None => Ok(Answer::Done),
            };
        };
        simulation::reached("node expired");
        self.end_session(session, &OpError::NodeExpired(node), ctx);
        Ok(Answer::Done)
    }
}
