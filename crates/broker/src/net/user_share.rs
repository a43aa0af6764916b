//! Keeps one user's requests from delaying everybody else's.
//!
//! Tokio runs ready tasks in order, so a user who makes thousands of tasks ready would delay all other tasks of the
//! node, including Raft's. A task of a user therefore needs one of that user's few *turns* to run. A task that has no
//! turn waits here instead of in Tokio's queue. Without authentication, each source address counts as a user.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};

/// How long the tasks of a user run before one of them yields. A yield takes microseconds, so it costs a busy user
/// almost nothing.
const TIME_SLICE: Duration = Duration::from_millis(2);
/// A second turn keeps a thread busy while the first one is held by a task that yields.
const TURNS_PER_THREAD: usize = 2;
/// Calls of one user that may read blocks from disk at once. A block can have 18 MiB, and its messages count against the
/// memory limit only when the response is complete.
const BLOCK_READS_MAX: usize = 16;

/// The turns and block reads of one user, shared by all connections of that user.
pub(super) struct UserShare {
    turns: Semaphore,
    pub(super) block_reads: Arc<Semaphore>,
    /// The bytes that wait for the user's clients to read them.
    pub(super) output_bytes: AtomicUsize,
    /// The time that the user's tasks have run since one of them last yielded.
    used_nanos: AtomicU64,
}

impl UserShare {
    pub(super) fn new() -> Self {
        let threads = Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers());
        Self {
            turns: Semaphore::new(threads * TURNS_PER_THREAD),
            block_reads: Arc::new(Semaphore::new(BLOCK_READS_MAX)),
            output_bytes: AtomicUsize::new(0),
            used_nanos: AtomicU64::new(0),
        }
    }

    /// Waits for a turn. Tasks get their turns in the order in which they asked.
    pub(super) async fn turn(&self) -> Option<SemaphorePermit<'_>> {
        match self.turns.try_acquire() {
            Ok(turn) => Some(turn),
            // The semaphore is never closed.
            Err(_) => self.turns.acquire().await.ok(),
        }
    }

    /// Records the time that a task has run. Returns `true` if this ends a time slice: the task must then yield before it
    /// releases its turn.
    pub(super) fn record(&self, time: Duration) -> bool {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let used = self.used_nanos.fetch_add(nanos, Relaxed).saturating_add(nanos);
        let slice_ended = Duration::from_nanos(used) >= TIME_SLICE;
        if slice_ended {
            self.used_nanos.store(0, Relaxed);
        }
        slice_ended
    }
}
