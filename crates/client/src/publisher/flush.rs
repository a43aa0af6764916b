//! Counts queued and completed confirmations, so that `Publisher::flush` can wait until all earlier messages have a
//! result. One confirmation covers a single message, one part of a batch, or a commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// The confirmation counters of one publisher. Confirmations complete in queue order, so two counters are enough.
#[derive(Debug, Default)]
pub(super) struct FlushTracker {
    /// Number of confirmations ever queued.
    queued: AtomicU64,
    /// Number of confirmations that have completed.
    completed: AtomicU64,
    progress: Notify,
}

/// Marks a confirmation as pending. Dropping it counts the confirmation as completed, but wakes no flush: call
/// [`FlushTracker::notify`] afterwards.
#[derive(Debug)]
pub(super) struct PendingConfirm(Arc<FlushTracker>);

impl PendingConfirm {
    pub(super) fn new(tracker: &Arc<FlushTracker>) -> Self {
        tracker.queued.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(tracker))
    }
}

impl Drop for PendingConfirm {
    fn drop(&mut self) {
        self.0.completed.fetch_add(1, Ordering::Release);
    }
}

impl FlushTracker {
    /// Number of confirmations ever queued. A relaxed load is enough to see the caller's own increments.
    pub(super) fn queued(&self) -> u64 {
        self.queued.load(Ordering::Relaxed)
    }

    /// Wakes waiting flushes. Called after each response, timeout check or refused session, and on shutdown. Waking
    /// them for every confirmation would be too slow.
    pub(super) fn notify(&self) {
        self.progress.notify_waiters();
    }

    /// Resolves when `count` confirmations have completed, or when `is_closed` says that no more will.
    pub(super) async fn wait_for(&self, count: u64, is_closed: impl Fn() -> bool) {
        loop {
            // Created before checking the count, so that no call of `notify_waiters` is missed.
            let progress = self.progress.notified();
            if self.completed.load(Ordering::Acquire) >= count || is_closed() {
                return;
            }
            progress.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn flush_waits_only_for_earlier_confirmations() {
        let tracker = Arc::new(FlushTracker::default());
        let first = PendingConfirm::new(&tracker);
        let before = tracker.queued();
        let second = PendingConfirm::new(&tracker);
        let mut flush = Box::pin(tracker.wait_for(before, || false));
        assert!((&mut flush).now_or_never().is_none());
        drop(first);
        tracker.notify();
        assert!((&mut flush).now_or_never().is_some(), "the second was queued after the flush");
        assert!(tracker.wait_for(tracker.queued(), || false).now_or_never().is_none());
        assert!(tracker.wait_for(2, || true).now_or_never().is_some());
        drop(second);
    }
}
