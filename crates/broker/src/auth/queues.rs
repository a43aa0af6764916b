//! Fair queueing for password checks: one FIFO queue of waiting callers per key, such as a source address.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

/// Lets callers with the same key proceed one at a time, in the order of their arrival.
///
/// In front of a shared resource this gives each key an equal share, because only one caller per key competes.
#[derive(Default)]
pub(super) struct KeyedQueues<K>(Mutex<BTreeMap<K, Weak<Queue<()>>>>);

impl<K: Ord> KeyedQueues<K> {
    /// Waits until earlier callers with this key have dropped their guards.
    pub(super) async fn wait_turn(&self, key: K) -> OwnedMutexGuard<()> {
        self.queue(key).lock_owned().await
    }

    /// Whether any caller has the turn of this key, or waits for it.
    pub(super) fn is_busy(&self, key: &K) -> bool {
        self.0.lock().get(key).is_some_and(|queue| queue.strong_count() > 0)
    }

    fn queue(&self, key: K) -> Arc<Queue<()>> {
        let mut queues = self.0.lock();
        if let Some(queue) = queues.get(&key).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Queue::new(()));
        queues.insert(key, Arc::downgrade(&queue));
        queue
    }
}
