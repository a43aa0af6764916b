//! Collects queued operations into the next Raft entry, up to the size limit of an entry.

use super::{ReplyTo, Submission};
use crate::observe::traces::Spans;
use quorate_machine::{Envelope, Op, VhostOp};
use quorate_types::Rope;
use tokio::sync::OwnedSemaphorePermit;

/// The size of an operation or entry, in the units by which entries are limited.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    /// An operation without messages counts as one.
    pub(super) messages: u64,
}

/// An operation that the batcher has accepted and not yet proposed.
pub(super) struct QueuedOp {
    pub(super) submission: Submission,
    pub(super) size: Size,
    /// The operation's share of the batcher's byte budget.
    pub(super) permit: OwnedSemaphorePermit,
    /// The trace spans of the operation's sampled messages.
    pub(super) spans: Spans,
}

/// Returns the number of messages that an operation counts for in [`Size`].
pub(super) fn message_count(op: &Op) -> u64 {
    match op {
        Op::Vhost(VhostOp::Commit(commit)) => {
            let settlements: usize = commit.settles.iter().map(|s| s.settlements.len()).sum();
            (commit.publishes.messages() + settlements as u64).max(1)
        }
        Op::Vhost(VhostOp::SettleAndPublish(both)) => {
            let settlements: usize = both.settles.values().map(Vec::len).sum();
            (both.publishes.messages() + settlements as u64).max(1)
        }
        Op::Vhost(VhostOp::Settle { settlements, .. }) => settlements.len().max(1) as u64,
        _ => op.batch().map_or(1, |publishes| publishes.messages().max(publishes.count()).max(1)),
    }
}

/// The operations collected for the next entry.
#[derive(Default)]
pub(super) struct EntryBuilder {
    queued: Vec<QueuedOp>,
    size: Size,
    /// Set if a queued operation is not a settlement.
    is_latency_sensitive: bool,
    /// The operation that did not fit. It is queued when [`Self::take`] makes room.
    overflow: Option<QueuedOp>,
    /// Set if `queued` starts with operations that the previous entry left out to stay within its limit on work
    /// (`BatcherOptions::entry_steps_max`). The next entry then counts as full, so that these operations do not wait
    /// for more to arrive.
    has_deferred_ops: bool,
}

/// For each operation of a proposed entry, in order: its reply channel, its budget permit and its trace spans.
pub(super) type Waiters = Vec<(ReplyTo, OwnedSemaphorePermit, Spans)>;

/// The content of an entry.
pub(super) struct EntryContents {
    pub(super) ops: Vec<Envelope>,
    /// The encoded messages of each operation that has any. Together they form the entry block.
    pub(super) fragments: Vec<Rope>,
    pub(super) waiters: Waiters,
}

impl EntryBuilder {
    /// Appends an operation. The caller must have checked [`Self::is_full`] first.
    pub(super) fn push(&mut self, queued: QueuedOp, max: Size) {
        let bytes = self.size.bytes.saturating_add(queued.size.bytes);
        let messages = self.size.messages.saturating_add(queued.size.messages);
        if (bytes <= max.bytes && messages <= max.messages) || self.queued.is_empty() {
            self.size = Size { bytes, messages };
            self.is_latency_sensitive |= !matches!(
                queued.submission.envelope.op,
                Op::Vhost(VhostOp::Settle { .. } | VhostOp::ReportSent { .. })
            );
            self.queued.push(queued);
        } else {
            self.overflow = Some(queued);
        }
    }

    /// Returns whether the entry has no room for more operations.
    pub(super) fn is_full(&self, max: Size) -> bool {
        let Size { bytes, messages } = self.size;
        self.overflow.is_some() || self.has_deferred_ops || bytes >= max.bytes || messages >= max.messages
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued.is_empty()
    }

    /// Returns whether only settlements (such as acks) and reports of sent messages are queued. They may be delayed: no publisher waits for
    /// them, and a consumer waits only if it has used up its credit.
    pub(super) fn can_linger(&self) -> bool {
        !self.is_latency_sensitive
    }

    /// The operations for the next entry, in order.
    pub(super) fn ops(&self) -> Vec<&Op> {
        self.queued.iter().map(|queued| &queued.submission.envelope.op).collect()
    }

    /// Removes the first `count` of [`Self::ops`] for an entry. The others stay queued.
    pub(super) fn take(&mut self, count: usize, max: Size) -> EntryContents {
        let Self { mut queued, overflow, .. } = std::mem::take(self);
        let rest = queued.split_off(count);
        self.has_deferred_ops = !rest.is_empty();
        rest.into_iter().chain(overflow).for_each(|queued| self.push(queued, max));
        let mut ops: Vec<Envelope> = Vec::with_capacity(queued.len());
        let mut fragments: Vec<Rope> = Vec::with_capacity(queued.len());
        let mut waiters = Vec::with_capacity(queued.len());
        for QueuedOp { submission, permit, spans, .. } in queued {
            ops.push(submission.envelope);
            if !submission.fragment.is_empty() {
                fragments.push(submission.fragment);
            }
            waiters.push((submission.reply, permit, spans));
        }
        EntryContents { ops, fragments, waiters }
    }

    /// Removes all queued operations and returns their reply channels, so that the caller can refuse them.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = ReplyTo> {
        std::mem::take(&mut self.queued).into_iter().chain(self.overflow.take()).map(|h| h.submission.reply)
    }
}
