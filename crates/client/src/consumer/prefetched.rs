//! Deliveries that have arrived and that the application has not taken yet. Their leases are already running.

use super::Delivery;
use crate::error::ConsumeError;
use parking_lot::{Mutex, MutexGuard};
use quorate_wire::v1::Verdict;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// When the application polls, all queued leases are extended if the oldest has used a quarter of its timeout. The
/// application therefore has about three quarters of the timeout to process the message that it takes.
const EXTENSIONS_PER_TIMEOUT: u32 = 4;
/// The cluster leases at most the credit, but a timeout or a seek can end leases whose messages are still
/// queued here. The prefetch queue therefore has room for twice the credit.
const CAPACITY_PER_CREDIT: usize = 2;

type Item = Result<Delivery, ConsumeError>;

/// The size of the prefetch queue in bytes, compared with its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fill {
    /// At most half of the limit.
    Low,
    /// More than half of the limit, but within it.
    High,
    /// More than the limit.
    Full,
}

/// The deliveries that wait between a consumer's background task and the application, in order of arrival.
#[derive(Clone, Debug)]
pub(super) struct PrefetchQueue(Arc<Mutex<State>>);

#[derive(Debug)]
struct Entry {
    item: Item,
    /// The size of the encoded message.
    bytes: usize,
    /// When the item arrived or its lease was last extended.
    leased_at: Instant,
}

#[derive(Debug, Default)]
struct State {
    items: VecDeque<Entry>,
    /// The total size of the items.
    bytes: usize,
    bytes_max: usize,
    credit: u32,
    /// [`crate::ConsumerOptions::messages_max`] is set. A released delivery would still count towards that limit.
    has_message_limit: bool,
    /// Zero if the node did not report it.
    consumer_timeout: Duration,
    has_ended: bool,
    waker: Option<Waker>,
}

impl PrefetchQueue {
    pub(super) fn new(bytes_max: usize, has_message_limit: bool) -> Self {
        Self(Arc::new(Mutex::new(State { bytes_max, has_message_limit, ..State::default() })))
    }

    /// Sets the credit of the current attachment (the consumer's stream to a node).
    pub(super) fn set_credit(&self, credit: u32) {
        self.0.lock().credit = credit.max(1);
    }

    /// The credit that is in effect on the current attachment.
    pub(super) fn credit(&self) -> u32 {
        self.0.lock().credit
    }

    /// Whether the prefetch queue holds at most as many items as the credit.
    pub(super) fn has_room(&self) -> bool {
        let state = self.0.lock();
        state.items.len() <= state.credit as usize
    }

    /// How full the prefetch queue is.
    pub(super) fn fill(&self) -> Fill {
        self.0.lock().fill()
    }

    /// Appends items, each with its size in bytes. Unless there is a message limit, the oldest items beyond twice the
    /// credit are released, because their leases have most likely ended.
    pub(super) fn push(&self, items: Vec<(Item, usize)>, consumer_timeout: Duration) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        state.consumer_timeout = consumer_timeout;
        state.bytes += items.iter().map(|(_, bytes)| bytes).sum::<usize>();
        state.items.extend(items.into_iter().map(|(item, bytes)| Entry { item, bytes, leased_at: now }));
        if !state.has_message_limit {
            let capacity = state.credit as usize * CAPACITY_PER_CREDIT;
            state.release_beyond(capacity);
        }
        wake(state);
    }

    /// Releases all deliveries, which requeues them without using up an attempt. If the consumer has detached, their
    /// leases are already invalid and no release is sent. Returns false if nothing was prefetched.
    pub(super) fn release_all(&self) -> bool {
        self.0.lock().release_beyond(0) > 0
    }

    /// Marks the end: no items will be added.
    pub(super) fn end(&self) {
        let mut state = self.0.lock();
        state.has_ended = true;
        wake(state);
    }

    /// Takes the oldest item. Returns `None` once the prefetch queue has ended and is empty. Notifies the background
    /// `task` when [`Self::has_room`] becomes true or [`Self::fill`] becomes [`Fill::Low`].
    ///
    /// Leases are extended here and not by a timer, so that the messages of a hung application are redelivered to other
    /// consumers.
    pub(super) fn poll_next(&self, cx: &Context<'_>, task: &Notify) -> Poll<Option<Item>> {
        let mut state = self.0.lock();
        state.extend_leases_if_due();
        match state.items.pop_front() {
            Some(Entry { item, bytes, .. }) => {
                let was_low = state.fill() == Fill::Low;
                state.bytes -= bytes;
                if state.items.len() == state.credit as usize || (!was_low && state.fill() == Fill::Low) {
                    task.notify_one();
                }
                Poll::Ready(Some(item))
            }
            None if state.has_ended => Poll::Ready(None),
            None => {
                state.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl State {
    fn fill(&self) -> Fill {
        match self.bytes {
            bytes if bytes > self.bytes_max => Fill::Full,
            bytes if bytes > self.bytes_max / 2 => Fill::High,
            _ => Fill::Low,
        }
    }

    /// Releases all but the newest `count` items. Returns how many it released.
    fn release_beyond(&mut self, count: usize) -> usize {
        let excess = self.items.len().saturating_sub(count);
        for Entry { item, bytes, .. } in self.items.drain(..excess) {
            self.bytes -= bytes;
            if let Ok(delivery) = item {
                delivery.enqueue(Verdict::Release, None, None);
            }
        }
        excess
    }

    fn extend_leases_if_due(&mut self) {
        let Some(Entry { leased_at: oldest, .. }) = self.items.front() else { return };
        let now = Instant::now();
        if self.consumer_timeout.is_zero() || now - *oldest < self.consumer_timeout / EXTENSIONS_PER_TIMEOUT {
            return;
        }
        for Entry { item, leased_at, .. } in &mut self.items {
            *leased_at = now;
            if let Ok(delivery) = item {
                delivery.enqueue(Verdict::Extend, None, None);
            }
        }
    }
}

/// Wakes the application's task. Unlocks first, so that the task does not wake up only to wait for the lock.
fn wake(mut state: MutexGuard<'_, State>) {
    let waker = state.waker.take();
    drop(state);
    if let Some(waker) = waker {
        waker.wake();
    }
}
