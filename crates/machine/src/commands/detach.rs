//! Detaches a consumer and requeues its leased messages at their old positions.

use crate::op::applied::{Answer, Reply};
use crate::shard::{Context, Shard};
use quorate_types::ConsumerId;

impl Shard {
    /// Succeeds without effect if the consumer is not attached. All of its leases are requeued in this log entry; its
    /// credit bounds their number. Only the first `written` messages that it was granted count as an attempt.
    pub(crate) fn detach_consumer(&mut self, id: ConsumerId, written: u64, ctx: &mut Context<'_>) -> Reply {
        self.detach(id, written, ctx);
        Ok(Answer::Done)
    }
}
