//! Keeps long computations from stopping the other tasks of a node.
//!
//! A node may have only two worker threads. If one applies a large entry and the other waits for the same lock, no other group and
//! no heartbeat would run.

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

use std::time::Duration;

/// Work that takes longer than this is worth the cost of [`run_blocking`].
pub(crate) const LONG_TIME: Duration = Duration::from_millis(10);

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
}
