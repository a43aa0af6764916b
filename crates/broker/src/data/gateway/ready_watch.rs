//! Wakes the clients that wait for ready messages without being attached to a queue.
//!
//! One task looks at all awaited queues after an entry, so a waiting client costs nothing on an idle group, and little on a busy one.

use parking_lot::Mutex;
use quorate_consensus::Group;
use quorate_types::QueueName;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// The pause after a look is this many times as long as the look, so that looking takes at most 2 % of the time.
const PAUSE_FACTOR: u32 = 50;

/// The awaited queues of one virtual host.
#[derive(Default)]
pub(crate) struct ReadyWatch {
    /// Each waiter holds one further reference.
    queues: Mutex<BTreeMap<QueueName, Arc<Notify>>>,
    has_new_waiter: Notify,
}

/// A queue at the start of a look.
struct Awaited {
    name: QueueName,
    signal: Arc<Notify>,
    waiters: u64,
}

impl ReadyWatch {
    /// Returns a signal for ready messages in a queue, and for its deletion. It covers only later entries, so the caller must look at
    /// the queue before it waits.
    pub(crate) fn subscribe(&self, queue: &QueueName) -> Arc<Notify> {
        let signal = Arc::clone(self.queues.lock().entry(queue.clone()).or_default());

        self.has_new_waiter.notify_one();
        signal
    }

    /// Runs until the replica is dropped.
    pub(crate) async fn run(self: Arc<Self>, replica: Group) {
        let mut applied = replica.applied();

        loop {
            applied.mark_unchanged();
            let started_at = Instant::now();

            let awaited = self.awaited();
            if awaited.is_empty() {
                self.has_new_waiter.notified().await;
                continue;
            }

            wake(awaited, &replica);
            sleep(PAUSE_FACTOR * started_at.elapsed()).await;

            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Also forgets the queues whose waiters have left.
    fn awaited(&self) -> Vec<Awaited> {
        let mut queues = self.queues.lock();
        queues.retain(|_, signal| Arc::strong_count(signal) > 1);

        let awaited = queues.iter().map(|(name, signal)| {
            let waiters = Arc::strong_count(signal) as u64 - 1;
            Awaited { name: name.clone(), signal: Arc::clone(signal), waiters }
        });
        awaited.collect()
    }
}

/// Wakes one waiter for each ready message, because each woken waiter writes to the log.
fn wake(awaited: Vec<Awaited>, replica: &Group) {
    let ready: Vec<Option<u64>> = replica.read(|machine| {
        awaited.iter().map(|queue| machine.vhost()?.ready_count(queue.name.as_str())).collect()
    });

    for (queue, ready) in awaited.into_iter().zip(ready) {
        for _ in 0..ready.map_or(queue.waiters, |ready| ready.min(queue.waiters)) {
            queue.signal.notify_one();
        }
    }
}
