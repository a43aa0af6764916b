//! A minimal thread pool for blocking file system calls.

use super::DiskFuture;
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::sync::Arc;
use tokio::sync::oneshot;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

/// A FIFO queue of jobs and the threads that run them. When the pool is dropped, the threads finish the queued jobs and
/// exit.
pub(super) struct ThreadPool {
    shared: Arc<(Mutex<Queue>, Condvar)>,
    /// The lock file of the data directory. Each job holds a reference, so that the directory stays locked until the
    /// last write has finished. Joining the threads instead would block the caller of `drop` on a stalled disk.
    directory_lock: Arc<File>,
}

impl ThreadPool {
    pub(super) fn start(name: &str, threads: usize, directory_lock: Arc<File>) -> io::Result<Self> {
        let pool = Self { shared: Arc::default(), directory_lock };
        for _ in 0..threads {
            let shared = Arc::clone(&pool.shared);
            // The jobs have shallow call stacks. 256 KiB is enough even for a debug build.
            std::thread::Builder::new()
                .name(name.to_owned())
                .stack_size(256 << 10)
                .spawn(move || run(&shared))?;
        }
        Ok(pool)
    }

    /// Queues `call` and returns a future of its result. The call happens even if the future is dropped.
    pub(super) fn call<T, F>(&self, call: F) -> DiskFuture<T>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let directory_lock = Arc::clone(&self.directory_lock);
        let job: Job = Box::new(move || {
            let result = call();
            drop(directory_lock);
            // The caller may have dropped the future, in which case the result is discarded.
            let _ = sender.send(result);
        });
        self.shared.0.lock().jobs.push_back(job);
        self.shared.1.notify_one();
        let thread_exited = |_| io::Error::other("the disk thread exited");
        Box::pin(async move { receiver.await.map_err(thread_exited)? })
    }
}

impl Drop for ThreadPool {
    fn drop(&mut self) {
        self.shared.0.lock().is_closed = true;
        self.shared.1.notify_all();
    }
}

fn run((queue, wake): &(Mutex<Queue>, Condvar)) {
    let is_idle = |queue: &mut Queue| queue.jobs.is_empty() && !queue.is_closed;
    loop {
        let mut guard = queue.lock();
        wake.wait_while(&mut guard, is_idle);
        let Some(job) = guard.jobs.pop_front() else { return };
        drop(guard);
        job();
    }
}
