//! Opens a shard, because its namespace was created or its deletion was cancelled.
//!
//! Only an open shard accepts new topics and subscriptions. The *revision* is a counter that orders concurrent
//! creations and deletions of the namespace.

use crate::op::applied::{Answer, Reply};
use crate::op_error::OpError;
use crate::rows::RowKey;
use crate::shard::{Closing, Context, Shard};
use quorate_types::ShardPlace;

impl Shard {
    /// A retried or outdated request changes nothing. A shard that was closed at this revision stays closed: the
    /// deletion that closed it began after the creation that sent this request, and so takes precedence.
    pub(crate) fn open(&mut self, revision: u64, place: ShardPlace, ctx: &mut Context<'_>) -> Reply {
        if revision > self.closing.revision {
            self.set_place(place)?;
            self.closing = Closing { revision, is_closed: false };
            ctx.touch(RowKey::ShardStatus);
        }
        if self.closing.is_closed {
            return Err(OpError::DeletedDuringCreation { created: revision, deleted: self.closing.revision });
        }
        Ok(Answer::Done)
    }
}
