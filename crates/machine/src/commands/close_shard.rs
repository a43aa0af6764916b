//! Closes an empty shard before its namespace is deleted. A closed shard accepts no new topics or subscriptions.
//!
//! The *revision* is a counter that orders concurrent creations and deletions of the namespace.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::{Closing, Context, Shard};

impl Shard {
    /// Idempotent. If the shard was opened at a later revision, the request is outdated and the shard stays open.
    pub(crate) fn close(&mut self, revision: u64, ctx: &mut Context<'_>) -> Reply {
        if revision < self.closing.revision {
            return Err(OpError::CreatedDuringDeletion { created: self.closing.revision, deleted: revision });
        }
        let (topics, subscriptions) = (self.topic_names.len(), self.subscription_names.len());
        if topics > 0 || subscriptions > 0 {
            return Err(OpError::NamespaceNotEmpty { topics, subscriptions });
        }
        // Deleted topics and subscriptions are still being removed. Later ticks finish that, so the refusal is
        // retryable.
        if !self.topics.is_empty() || !self.subscriptions.is_empty() {
            return Err(OpError::NamespaceCleanupPending);
        }
        self.closing = Closing { revision, is_closed: true };
        ctx.touch(RowKey::ShardStatus);
        Ok(Answer::Done)
    }
}
