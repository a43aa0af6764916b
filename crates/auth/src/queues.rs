//! Fair queueing for password checks: one FIFO queue of waiting callers per key, such as a source address.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{Mutex as Queue, OwnedMutexGuard};

/// Lets callers with the same key proceed one at a time, in the order of their arrival.
///
/// In front of a shared resource this gives each key an equal share, because only one caller per key competes.
#[derive(Default)]
pub(super) struct KeyedQueues<K>(Mutex<Queues<K>>);

#[derive(Default)]
struct Queues<K> {
    by_key: BTreeMap<K, Weak<Queue<()>>>,
    /// Unused queues are removed when the map has doubled, so that a storm of logins does not take quadratic time.
    sweep_at: usize,
}

impl<K: Ord> KeyedQueues<K> {
    /// Waits until earlier callers with this key have dropped their guards.
    pub(super) async fn wait_turn(&self, key: K) -> OwnedMutexGuard<()> {
        self.queue(key).lock_owned().await
    }

    /// Whether any caller has the turn of this key, or waits for it.
    pub(super) fn is_busy(&self, key: &K) -> bool {
        self.0.lock().by_key.get(key).is_some_and(|queue| queue.strong_count() > 0)
    }

    fn queue(&self, key: K) -> Arc<Queue<()>> {
        let Queues { by_key, sweep_at } = &mut *self.0.lock();
        if let Some(queue) = by_key.get(&key).and_then(Weak::upgrade) {
            return queue;
        }

        if by_key.len() >= *sweep_at {
            by_key.retain(|_, queue| queue.strong_count() > 0);
            *sweep_at = 2 * by_key.len();
        }

        let queue = Arc::new(Queue::new(()));
        by_key.insert(key, Arc::downgrade(&queue));
        queue
    }
}
