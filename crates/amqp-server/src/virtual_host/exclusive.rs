//! The exclusive queues of a connection.
//!
//! The virtual host deletes them when the node's session ends. When only the connection ends, the node must delete them.

use super::VirtualHost;
use futures::StreamExt;
use quorate_amqp::Exception;
use quorate_machine::{DeleteConditions, VhostOp};
use quorate_types::QueueName;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::MutexGuard;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// Number of remembered names below which expired and auto-deleted queues are not searched for.
const PRUNE_NAMES_MIN: usize = 256;

/// The most deletions that one closed connection has in flight.
const DELETIONS_MAX: usize = 64;

/// How long to wait before repeating a deletion.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The names of the queues that a connection has created.
#[derive(Default)]
pub(super) struct CreatedQueues {
    /// Every exclusive queue that may exist. The virtual host may have deleted some, or may never have created them.
    exclusive: BTreeSet<QueueName>,
    /// Size of `exclusive` after the last search for deleted queues.
    pruned_len: usize,
    /// The last created queue of any kind. It is usually bound at once, before a follower has applied its creation.
    newest: Option<QueueName>,
}

impl CreatedQueues {
    pub(super) fn is_newest(&self, name: &QueueName) -> bool {
        self.newest.as_ref() == Some(name)
    }

    pub(super) fn record_created(&mut self, name: &QueueName) {
        self.newest = Some(name.clone());
    }

    pub(super) fn record_deleted(&mut self, name: &QueueName) {
        self.newest.take_if(|newest| newest == name);
    }

    fn needs_pruning(&self) -> bool {
        self.exclusive.len() >= PRUNE_NAMES_MIN.max(2 * self.pruned_len)
    }
}

impl VirtualHost {
    /// Remembers a queue before its creation is submitted, because the connection can end before the answer. Keep the guard
    /// until the answer, so that another channel does not mistake the queue for a deleted one.
    pub(super) async fn begin_exclusive_queue(
        &self,
        name: &QueueName,
    ) -> Result<MutexGuard<'_, ()>, Exception> {
        let guard = self.creating_exclusive_queue.lock().await;

        if self.created_queues.lock().needs_pruning() {
            self.forget_deleted_queues().await?;
        }

        self.created_queues.lock().exclusive.insert(name.clone());
        Ok(guard)
    }

    /// A client that creates a queue for each request would otherwise make the set of names grow without a limit.
    async fn forget_deleted_queues(&self) -> Result<(), Exception> {
        let pruned = self.read_current(|vhost| {
            let mut queues = self.created_queues.lock();
            queues.exclusive.retain(|name| self.find_queue(vhost, name).is_ok());
            queues.pruned_len = queues.exclusive.len();
            Ok(())
        });
        pruned.await
    }

    /// Starts a task that deletes the exclusive queues. Returns `None` without such queues, or if the process is ending.
    pub(crate) fn delete_exclusive_queues(self: &Arc<Self>) -> Option<JoinHandle<()>> {
        let names = std::mem::take(&mut self.created_queues.lock().exclusive);
        if names.is_empty() {
            return None;
        }

        let virtual_host = Arc::clone(self);
        let task = async move {
            let deletions = futures::stream::iter(names)
                .for_each_concurrent(DELETIONS_MAX, |name| virtual_host.delete_exclusive_queue(name));

            tokio::select! {
                biased;
                _ = virtual_host.handle.session_ended() => {}
                () = deletions => {}
            }
        };
        Some(Handle::try_current().ok()?.spawn(task))
    }

    /// Repeats the deletion until the virtual host answers. The deletion is refused if the name now belongs to somebody else.
    async fn delete_exclusive_queue(&self, name: QueueName) {
        let conditions = DeleteConditions { owner: self.handle.owner(), ..DeleteConditions::default() };

        while self.call_as_broker(VhostOp::DeleteQueue { queue: name.clone(), conditions }).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
