//! Collects queued operations into the next Raft entry, up to the size limit of an entry.
//!
//! A *settlement* is a consumer's ack, nack, reject or release. An operation's message payloads are its *fragment*, and
//! the fragments of one entry form the entry's *block*.

use super::{ReplyTo, Submission};
use crate::observe::traces::Spans;
use quorate_machine::{Envelope, Op};
use quorate_types::Rope;
use tokio::sync::OwnedSemaphorePermit;

/// The size of an operation or entry, in the units by which entries are limited.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    /// An operation without messages counts as one.
    pub(super) messages: u64,
}

impl Size {
    fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            messages: self.messages.saturating_add(other.messages),
        }
    }

    fn is_within(self, max: Self) -> bool {
        self.bytes <= max.bytes && self.messages <= max.messages
    }
}

/// An operation that the batcher has accepted and not yet proposed.
pub(super) struct QueuedOp {
    pub(super) submission: Submission,
    size: Size,
    /// The operation's share of the batcher's byte budget.
    permit: OwnedSemaphorePermit,
    /// The trace spans of the operation's sampled messages.
    spans: Spans,
}

impl QueuedOp {
    pub(super) fn new(submission: Submission, permit: OwnedSemaphorePermit, spans: Spans) -> Self {
        let size = Size { bytes: submission.bytes(), messages: message_count(&submission.envelope.op) };
        Self { submission, size, permit, spans }
    }

    fn is_latency_sensitive(&self) -> bool {
        !matches!(self.submission.envelope.op, Op::Settle { .. })
    }
}

fn message_count(op: &Op) -> u64 {
    match op {
        Op::Publish(publish) => publish.count().max(1),
        Op::PublishEach(publishes) => publishes.messages().max(publishes.count()).max(1),
        Op::Commit(commit) => {
            let settlements: usize = commit.settles.iter().map(|s| s.settlements.len()).sum();
            (commit.publishes.messages() + settlements as u64).max(1)
        }
        Op::Settle { settlements, .. } => settlements.len().max(1) as u64,
        _ => 1,
    }
}

/// The operations collected for the next entry.
#[derive(Default)]
pub(super) struct EntryBuilder {
    queued: Vec<QueuedOp>,
    size: Size,
    /// Number of queued operations that are not settlements.
    latency_sensitive_ops: usize,
    /// The first operation that did not fit. It starts the following entry.
    overflow: Option<QueuedOp>,
    /// Set if `queued` starts with operations that exceeded the previous entry's `entry_steps_max`. The next
    /// entry then counts as full, so that these operations do not wait for more to arrive.
    has_deferred_ops: bool,
}

/// For each operation of a proposed entry, in order: its reply channel, its budget permit and its trace spans.
pub(super) type Waiters = Vec<(ReplyTo, OwnedSemaphorePermit, Spans)>;

/// The content of an entry.
pub(super) struct EntryContents {
    pub(super) ops: Vec<Envelope>,
    /// The encoded messages of each operation that has any. Together they form the entry's block.
    pub(super) fragments: Vec<Rope>,
    pub(super) waiters: Waiters,
}

impl EntryBuilder {
    /// Appends an operation. The caller must have checked [`Self::is_full`] first.
    pub(super) fn push(&mut self, queued: QueuedOp, max: Size) {
        let size = self.size.plus(queued.size);
        if size.is_within(max) || self.queued.is_empty() {
            self.size = size;
            self.latency_sensitive_ops += usize::from(queued.is_latency_sensitive());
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

    /// Returns whether only settlements (such as acks) are queued. They may be delayed: no publisher waits for
    /// them, and a consumer waits only if it has used up its credit.
    pub(super) fn can_linger(&self) -> bool {
        self.latency_sensitive_ops == 0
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
