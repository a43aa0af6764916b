//! Operations that wait for the next entry.

use super::{ReplyTo, Submission};
use crate::observe::traces::Spans;
use quorate_machine::{Envelope, Op};
use quorate_types::Rope;
use tokio::sync::OwnedSemaphorePermit;

/// What counts towards the bounds of an entry.
#[derive(Clone, Copy, Default)]
pub(super) struct Size {
    pub(super) bytes: usize,
    /// An operation without messages counts as one.
    pub(super) messages: u64,
}

impl Size {
    fn with(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            messages: self.messages.saturating_add(other.messages),
        }
    }

    fn is_within(self, max: Self) -> bool {
        self.bytes <= max.bytes && self.messages <= max.messages
    }
}

/// An operation that was taken in.
pub(super) struct Held {
    pub(super) submission: Submission,
    size: Size,
    /// Its bytes of the batcher's budget.
    room: OwnedSemaphorePermit,
    /// Of its messages that are followed.
    spans: Spans,
}

impl Held {
    pub(super) fn new(submission: Submission, room: OwnedSemaphorePermit, spans: Spans) -> Self {
        let size = Size { bytes: submission.bytes(), messages: messages_of(&submission.envelope.op) };
        Self { submission, size, room, spans }
    }

    fn is_hurried(&self) -> bool {
        !matches!(self.submission.envelope.op, Op::Settle { .. })
    }
}

fn messages_of(op: &Op) -> u64 {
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

/// The next entry, growing.
#[derive(Default)]
pub(super) struct Waiting {
    held: Vec<Held>,
    size: Size,
    /// How many of them are other operations than settles.
    hurried: usize,
    /// The first operation that did not fit: it starts the entry after the next.
    over: Option<Held>,
    /// The operations in `held` were too much work for the previous entry, so the next entry counts as full.
    left_over: bool,
}

/// Those whose operations are in a proposed entry, in its order.
pub(super) type Proposers = Vec<(ReplyTo, OwnedSemaphorePermit, Spans)>;

/// The content of an entry.
pub(super) struct Taken {
    pub(super) ops: Vec<Envelope>,
    /// Those that are not empty: together the block.
    pub(super) fragments: Vec<Rope>,
    pub(super) proposers: Proposers,
}

impl Waiting {
    /// Adds an operation, in order of arrival. The caller has asked [`Self::is_full`] before.
    pub(super) fn push(&mut self, held: Held, max: Size) {
        let size = self.size.with(held.size);
        if size.is_within(max) || self.held.is_empty() {
            self.size = size;
            self.hurried += usize::from(held.is_hurried());
            self.held.push(held);
        } else {
            self.over = Some(held);
        }
    }

    /// Whether the entry takes no more.
    pub(super) fn is_full(&self, max: Size) -> bool {
        let Size { bytes, messages } = self.size;
        self.over.is_some() || self.left_over || bytes >= max.bytes || messages >= max.messages
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Whether there are only settles: no publisher waits for them, and a consumer only if it has used up its credit.
    pub(super) fn is_unhurried(&self) -> bool {
        self.hurried == 0
    }

    /// The operations for the next entry, in order.
    pub(super) fn ops(&self) -> Vec<&Op> {
        self.held.iter().map(|held| &held.submission.envelope.op).collect()
    }

    /// Takes the first `count` of [`Self::ops`] for an entry. The others keep waiting.
    pub(super) fn take(&mut self, count: usize, max: Size) -> Taken {
        let Self { mut held, over, .. } = std::mem::take(self);
        let rest = held.split_off(count);
        self.left_over = !rest.is_empty();
        rest.into_iter().chain(over).for_each(|held| self.push(held, max));
        let mut ops: Vec<Envelope> = Vec::with_capacity(held.len());
        let mut fragments: Vec<Rope> = Vec::with_capacity(held.len());
        let mut proposers = Vec::with_capacity(held.len());
        for Held { submission, room, spans, .. } in held {
            ops.push(submission.envelope);
            if !submission.fragment.is_empty() {
                fragments.push(submission.fragment);
            }
            proposers.push((submission.reply, room, spans));
        }
        Taken { ops, fragments, proposers }
    }

    /// Everything that waits, to be answered otherwise.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = ReplyTo> {
        std::mem::take(&mut self.held).into_iter().chain(self.over.take()).map(|h| h.submission.reply)
    }
}
