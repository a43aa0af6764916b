//! The scheduled messages of a topic that were cancelled. They keep their offsets, but no backfill routes them.

use super::Topic;
use crate::context::Context;
use crate::rows::RowKey;
use std::ops::Range;

impl Topic {
    /// Records that the message at `offset` was cancelled, unless it is no longer stored.
    pub(crate) fn cancel(&mut self, offset: u64, ctx: &mut Context) {
        if self.block_at(offset).is_some() {
            self.cancelled.insert(offset);
            ctx.touch(RowKey::Cancelled(self.id, offset));
        }
    }

    /// The offsets of the cancelled messages in a range, which must not be reversed.
    pub(crate) fn cancelled_in(&self, offsets: Range<u64>) -> impl Iterator<Item = u64> {
        self.cancelled.range(offsets).copied()
    }

    /// Forgets the cancelled messages that were removed with the block at `first`, or with a part of it.
    pub(super) fn forget_cancelled(&mut self, first: u64, ctx: &mut Context) {
        while let Some(offset) = self.cancelled.range(first..).next().copied()
            && self.block_at(offset).is_none()
        {
            self.cancelled.remove(&offset);
            ctx.touch(RowKey::Cancelled(self.id, offset));
        }
    }
}
