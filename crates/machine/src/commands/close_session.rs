//! Closes a client session.

use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};
use crate::op_error::Invalid;
use crate::sessions::Session;
use crate::shard::Context;
use quorate_types::SessionId;

impl Machine {
    /// Succeeds without effect if the session is not open. Refuses the session of a node, which a client may not close,
    /// and that of a producer, which outlives its clients.
    pub(crate) fn close_session(&mut self, session: SessionId, ctx: &mut Context<'_>) -> Reply {
        if let Some(node) = self.sessions.node(session) {
            return Err(Invalid::CloseNodeSession { session, node }.into());
        }
        if let Some(producer) = self.sessions.get(session).and_then(Session::producer) {
            return Err(Invalid::CloseProducerSession { session, producer: producer.name.clone() }.into());
        }
        self.sessions.end(session, ctx.dirty);
        Ok(Answer::Done)
    }
}
