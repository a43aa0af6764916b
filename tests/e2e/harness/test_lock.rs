//! A file lock that controls which tests run concurrently, whether they are threads (`cargo test`) or processes
//! (nextest).
//!
//! The test runner starts one test per core. Most tests share the host. A test that depends on the host's speed takes
//! the lock exclusively and runs alone.

use super::binary::target_directory;
use anyhow::Result;
use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::sync::{Arc, Weak};

thread_local! {
    /// The lock that the test on this thread holds.
    static HELD: RefCell<Weak<File>> = const { RefCell::new(Weak::new()) };
}

/// Permission to run a cluster. Dropping the last one of a test closes the file, which releases the lock.
pub struct TestLock(#[expect(dead_code, reason = "the file is only held for its lock")] Arc<File>);

impl TestLock {
    /// Blocks the test's thread until no test holds the lock exclusively.
    pub fn shared() -> Result<Self> {
        // The second cluster of a test must not wait behind an exclusive test that waits for the first.
        match HELD.with_borrow(Weak::upgrade) {
            Some(held) => Ok(Self(held)),
            None => Self::acquire(File::lock_shared),
        }
    }

    /// Blocks the test's thread until no other test holds the lock, and keeps other tests from starting.
    pub fn exclusive() -> Result<Self> {
        Self::acquire(File::lock)
    }

    fn acquire(lock: fn(&File) -> io::Result<()>) -> Result<Self> {
        // A waiting test holds the queue lock. Otherwise new shared tests would starve an exclusive test.
        let queue = File::create(target_directory().join("e2e.queue"))?;
        queue.lock()?;
        let running = File::create(target_directory().join("e2e.lock"))?;
        lock(&running)?;

        let running = Arc::new(running);
        HELD.set(Arc::downgrade(&running));
        Ok(Self(running))
    }
}
