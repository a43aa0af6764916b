//! Deliveries that have arrived from one shard and that the application has not taken yet.

use super::Delivery;
use crate::error::ConsumeError;
use quorate_wire::v1::Verdict;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;

/// Leases of prefetched messages are extended after a quarter of their timeout, so the application has at least three quarters.
const EXTENSIONS_PER_TIMEOUT: u32 = 4;
/// The cluster leases at most the credit, but leases also end without the consumer: by a timeout or a backlog limit. The queue has
/// room for as many ended leases again.
const CAPACITY_PER_CREDIT: usize = 2;

type Item = Result<Delivery, ConsumeError>;

/// The queue between a consumer's task and its handle, in order of arrival.
#[derive(Clone, Debug, Default)]
pub(super) struct Prefetched(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// Each item with the time at which it arrived or its lease was last extended.
    items: VecDeque<(Item, Instant)>,
    credit: usize,
    /// The node sends a limited number of messages, so a delivery that is released would not be replaced.
    is_counted: bool,
    /// Zero if the node did not report it.
    lease_timeout: Duration,
    ended: bool,
    reader: Option<Waker>,
}

impl Prefetched {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the limits of the current attachment.
    pub(super) fn set_limits(&self, credit: u32, is_counted: bool) {
        let mut state = self.state();
        (state.credit, state.is_counted) = (credit.max(1) as usize, is_counted);
    }

    /// Whether the task should read more deliveries. It is notified when this becomes true again.
    pub(super) fn has_room(&self) -> bool {
        let state = self.state();
        state.items.len() <= state.credit
    }

    /// Appends items. Beyond the capacity the oldest are released; their leases have most likely ended.
    pub(super) fn push(&self, items: Vec<Item>, lease_timeout: Duration) {
        let (mut state, now) = (self.state(), Instant::now());
        state.lease_timeout = lease_timeout;
        state.items.extend(items.into_iter().map(|item| (item, now)));
        if !state.is_counted {
            let capacity = state.credit * CAPACITY_PER_CREDIT;
            state.release_beyond(capacity);
        }
        wake(state);
    }

    /// Returns all deliveries to the subscription without using up an attempt. After a detach they are only dropped.
    pub(super) fn release_all(&self) {
        self.state().release_beyond(0);
    }

    /// Marks the end: no items will be added.
    pub(super) fn end(&self) {
        let mut state = self.state();
        state.ended = true;
        wake(state);
    }

    /// Takes the oldest item. `None` after the end.
    ///
    /// Leases are extended here and not by a timer, so that the messages of an application that hangs go to other consumers.
    pub(super) fn poll_next(&self, cx: &Context<'_>) -> Poll<Option<Item>> {
        let mut state = self.state();
        state.extend_leases_if_due();
        match state.items.pop_front() {
            Some((item, _)) => {
                if let Ok(delivery) = &item
                    && state.items.len() == state.credit
                {
                    delivery.lease.shared.asked.notify_one();
                }
                Poll::Ready(Some(item))
            }
            None if state.ended => Poll::Ready(None),
            None => {
                state.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl State {
    fn release_beyond(&mut self, count: usize) {
        let excess = self.items.len().saturating_sub(count);
        for delivery in self.items.drain(..excess).filter_map(|(item, _)| item.ok()) {
            delivery.enqueue(Verdict::Release, None, None);
        }
    }

    fn extend_leases_if_due(&mut self) {
        let Some((_, oldest)) = self.items.front() else { return };
        let now = Instant::now();
        if self.lease_timeout.is_zero() || now - *oldest < self.lease_timeout / EXTENSIONS_PER_TIMEOUT {
            return;
        }
        for (item, since) in &mut self.items {
            *since = now;
            if let Ok(delivery) = item {
                delivery.enqueue(Verdict::Extend, None, None);
            }
        }
    }
}

/// Unlocks first, so that the reader does not wake up only to wait for the lock.
fn wake(mut state: MutexGuard<'_, State>) {
    let reader = state.reader.take();
    drop(state);
    if let Some(reader) = reader {
        reader.wake();
    }
}
