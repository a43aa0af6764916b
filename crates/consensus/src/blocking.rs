//! Keeps long computations from stopping the other tasks of a node.
//!
//! A node may have only two worker threads. If one applies a large entry and the other waits for the same lock, no other group and
//! no heartbeat would run.

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Work that takes longer than this is worth the cost of [`run_blocking`].
const LONG_TIME: Duration = Duration::from_millis(10);

/// After a slow run, this many are expected to be slow too. Short runs often come between the slow ones.
const SLOW_RUNS: u32 = 8;

/// Work that is done again and again, and is usually too short for [`run_blocking`].
#[derive(Debug, Default)]
pub struct RecurringWork {
    slow_runs_left: AtomicU32,
}

impl RecurringWork {
    /// Runs `work`, with [`run_blocking`] if a recent run took long. So a series of slow runs stops other tasks only once.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        let slow_runs_left = self.slow_runs_left.load(Ordering::Relaxed);

        let started_at = Instant::now();
        let result = if slow_runs_left > 0 { run_blocking(work) } else { work() };

        let is_slow = started_at.elapsed() > LONG_TIME;
        self.slow_runs_left
            .store(if is_slow { SLOW_RUNS } else { slow_runs_left.saturating_sub(1) }, Ordering::Relaxed);
        result
    }
}

/// Runs `work` on this thread, after moving the thread's other tasks to another one. That costs about 50 µs. A runtime with a
/// single thread, as in the simulator, only runs `work`.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Locks a mutex that may be held for long.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.try_lock_for(LONG_TIME).unwrap_or_else(|| run_blocking(|| mutex.lock()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Arc, mpsc};

    #[test]
    fn task_that_waits_for_a_lock_does_not_stop_the_only_worker() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let mutex = Arc::new(Mutex::new(()));
        let _held = mutex.lock();
        let (sender, receiver) = mpsc::channel();

        let shared = Arc::clone(&mutex);
        runtime.spawn(async move {
            tokio::spawn(async move { sender.send(()) });
            drop(lock(&shared));
        });

        receiver.recv_timeout(Duration::from_secs(10)).unwrap();
    }

    #[test]
    fn second_slow_run_does_not_stop_the_only_worker() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();

        let task = runtime.spawn(async {
            let work = RecurringWork::default();
            let (sender, receiver) = mpsc::channel();
            work.run(|| receiver.recv_timeout(2 * LONG_TIME)).unwrap_err();

            tokio::spawn(async move { sender.send(()) });
            work.run(|| receiver.recv_timeout(Duration::from_secs(10)))
        });

        runtime.block_on(task).unwrap().unwrap();
    }
}
