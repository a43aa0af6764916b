//! The outcome of an operation that was submitted to a leader, and the channel that returns it.
//!
//! The *window* of a forwarder's link limits the bytes in flight.

use quorate_machine::RenderedReply;
use quorate_types::Refusal;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// The leader's response to one operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The operation was committed and applied. This is the state machine's reply, which is the same on every replica.
    Replied(RenderedReply),
    /// The operation was not committed, or its outcome is unknown. Resend it with the same sequence number. The refusal
    /// is always retryable.
    Retry(Refusal),
}

/// The outcome of one operation of a link, on its way back to the sender.
#[derive(Debug)]
pub(crate) struct LinkResponse {
    /// The ID of the link. The forwarder ignores responses for links that it has abandoned. Other receivers use 0.
    pub(crate) link: u64,
    /// The ID of the operation within the link.
    pub(crate) id: u64,
    /// The outcome of the operation.
    pub(crate) outcome: Outcome,
    /// The operation's share of the link's window, released when this value is dropped.
    pub(crate) window_permit: Option<OwnedSemaphorePermit>,
}

/// Where to send the outcome of an operation.
#[derive(Debug)]
pub(crate) struct ReplyTo {
    /// The ID of the link.
    pub(crate) link: u64,
    /// The ID of the operation within the link.
    pub(crate) id: u64,
    /// The channel for all responses of the link. It can be unbounded, because the link's owner limits its operations
    /// in flight.
    pub(crate) answers: mpsc::UnboundedSender<LinkResponse>,
    /// The operation's share of the link's window, if the receiving side enforces a window.
    pub(crate) window_permit: Option<OwnedSemaphorePermit>,
}

impl ReplyTo {
    /// Sends the outcome. Does nothing if the receiver is gone.
    pub(crate) fn send(self, outcome: Outcome) {
        let Self { link, id, answers, window_permit } = self;
        drop(answers.send(LinkResponse { link, id, outcome, window_permit }));
    }
}
