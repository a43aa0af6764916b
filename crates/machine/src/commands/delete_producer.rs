//! Deletes a producer: a named session that a client can resume after a restart.

use crate::machine::Machine;
use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::shard::Context;
use quorate_types::ProducerName;

impl Machine {
    /// Later operations in the producer's session are refused.
    pub(crate) fn delete_producer(&mut self, name: &ProducerName, ctx: &mut Context<'_>) -> Reply {
        self.require_shard()?;
        let Some((session, _)) = self.sessions.producer(name) else {
            return Err(OpError::ProducerNotFound(name.clone()));
        };
        self.sessions.end(session, ctx.dirty);
        Ok(Answer::Done)
    }
}
