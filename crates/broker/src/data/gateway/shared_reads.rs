//! Lets the clients that connect at the same time share one request for a read index.
//!
//! Thousands of separate requests would time out together, and the peer connections would keep the memory of their streams.

use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Mutex;

/// Runs one request of a group at a time.
#[derive(Default)]
pub(crate) struct SharedReads {
    /// Number of requests that have begun.
    begun: AtomicU64,
    /// Locked while a request runs.
    newest: Mutex<ReadResult>,
}

#[derive(Default)]
struct ReadResult {
    /// Counts the requests from 1.
    number: u64,
    index: u64,
}

impl SharedReads {
    /// Returns the index from a request that began after this call. An earlier one could miss a confirmed entry. Cancel safe.
    pub(crate) async fn read_index<F: Future<Output = u64>>(&self, request: impl FnOnce() -> F) -> u64 {
        let begun_before = self.begun.load(Ordering::SeqCst);
        let mut newest = self.newest.lock().await;

        if newest.number <= begun_before {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            // Boxed, so that the waiting callers have no space for it.
            *newest = ReadResult { number, index: Box::pin(request()).await };
        }
        newest.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use tokio::task::yield_now;

    #[tokio::test]
    async fn callers_share_the_next_request_but_not_the_running_one() {
        let reads = SharedReads::default();
        let requests = AtomicU64::new(0);
        let request = || async {
            yield_now().await;
            requests.fetch_add(1, Ordering::SeqCst) + 1
        };

        let indexes = join_all((0..4).map(|_| reads.read_index(request))).await;

        assert_eq!(indexes, [1, 2, 2, 2]);
        assert_eq!(reads.read_index(request).await, 3);
    }
}
