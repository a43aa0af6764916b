//! The channel through which delivery passes granted leases to one consumer, and closes it.

use super::pace::Pace;
use crate::net::LastAck;
use parking_lot::Mutex;
use quorate_machine::{LeaseRun, WindowSize};
use quorate_types::{Limits, Refusal};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Poll, Waker};

/// The state that the registry shares with one consumer. Only one task may wait on it at a time.
///
/// Unlike a Tokio channel, it has no buffer while it is empty. A node can have many thousands of idle consumers.
#[derive(Debug, Default)]
pub(crate) struct ConsumerChannel {
    state: Mutex<State>,
    /// The time of the last ack. The connection records its own acks, and the registry records those in a commit.
    pub(crate) last_ack: Arc<LastAck>,
    /// Set if the broker, and not the client, ends the connection.
    pub(crate) is_lost: Arc<AtomicBool>,
}

#[derive(Debug, Default)]
struct State {
    /// The granted leases, in order.
    runs: VecDeque<LeaseRun>,
    /// The first reason for which the consumer was closed.
    closed: Option<Refusal>,
    /// See [`quorate_machine::MqttOp::RequestFlush`].
    is_flush_requested: bool,
    pace: Pace,
    waker: Option<Waker>,
}

/// The capacity of a channel. A consumer holds at most the maximum credit in messages, and a run has at least one
/// message. Twice that leaves room for leases that expired before they were sent.
pub(super) fn runs_max() -> usize {
    2 * Limits::default().credit_max as usize
}

impl ConsumerChannel {
    /// Returns whether any runs are queued.
    pub(crate) fn has_runs(&self) -> bool {
        !self.state.lock().runs.is_empty()
    }

    /// Removes and returns all queued runs.
    pub(crate) fn take_runs(&self) -> VecDeque<LeaseRun> {
        std::mem::take(&mut self.state.lock().runs)
    }

    /// Ready when runs are queued, or with an error when the consumer is closed.
    pub(crate) fn poll_runs(&self, context: &Context<'_>) -> Poll<Result<(), Refusal>> {
        let mut state = self.state.lock();
        if let Some(refusal) = &state.closed {
            return Poll::Ready(Err(refusal.clone()));
        }
        if !state.runs.is_empty() {
            return Poll::Ready(Ok(()));
        }

        state.register(context.waker());
        Poll::Pending
    }

    /// Ready when the consumer is closed.
    pub(crate) fn poll_closed(&self, context: &Context<'_>) -> Poll<Refusal> {
        let mut state = self.state.lock();
        if let Some(refusal) = &state.closed {
            return Poll::Ready(refusal.clone());
        }

        state.register(context.waker());
        Poll::Pending
    }

    /// Returns whether a flush was requested since the last call.
    pub(crate) fn take_flush_request(&self) -> bool {
        std::mem::take(&mut self.state.lock().is_flush_requested)
    }

    pub(super) fn request_flush(&self) {
        let mut state = self.state.lock();
        state.is_flush_requested = true;
        state.wake();
    }

    /// Queues a run. Returns false if the channel is full.
    pub(super) fn push(&self, run: LeaseRun) -> bool {
        let mut state = self.state.lock();
        if state.runs.len() >= runs_max() {
            return false;
        }

        state.runs.push_back(run);
        state.pace.record_waiting();
        state.wake();
        true
    }

    /// Records the credit that the client asks for.
    pub(crate) fn set_requested_credit(&self, credit: u32) {
        self.state.lock().pace.set_credit(credit);
    }

    /// Records that the connection has taken the first `sent` granted messages. `has_unread` says whether it keeps further runs
    /// that it has [taken](Self::take_runs) from this channel.
    pub(crate) fn record_read(&self, sent: u64, has_unread: bool) {
        let mut state = self.state.lock();
        let has_more = has_unread || !state.runs.is_empty();

        state.pace.record_read(sent, has_more);
    }

    /// Calls `submit` with the number of sent messages and a new size, if the send window needs one. `submit` returns whether it has
    /// queued the operation. Returns the size that the window will have.
    pub(super) fn resize_window(&self, submit: impl FnOnce(u64, WindowSize) -> bool) -> WindowSize {
        // The lock keeps the operations of the connection and of the delivery task in order.
        let pace = &mut self.state.lock().pace;

        if let Some(size) = pace.next_size()
            && submit(pace.sent(), size)
        {
            pace.record_resized(size);
        }
        pace.size()
    }

    /// See [`Pace::is_idle`].
    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().pace.is_idle()
    }

    /// Closes the consumer. Does nothing if it is already closed.
    pub(crate) fn close(&self, refusal: &Refusal) {
        let mut state = self.state.lock();
        if state.closed.is_none() {
            state.closed = Some(refusal.clone());
            state.wake();
        }
    }

    /// The reason for which the consumer was closed.
    #[cfg(test)]
    pub(super) fn refusal(&self) -> Option<Refusal> {
        self.state.lock().closed.clone()
    }
}

impl State {
    fn register(&mut self, waker: &Waker) {
        if !self.waker.as_ref().is_some_and(|registered| registered.will_wake(waker)) {
            self.waker = Some(waker.clone());
        }
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}
