//! Fatal failures of a running node, and the signal that reports them.

use crate::cluster::halt::Halt;
use parking_lot::Mutex;
use quorate_consensus::{Supervisor, TaskPanic};
use quorate_storage::Disk;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;

/// A disk that hangs must not keep a node running that has to halt.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a running node must stop. The process should then exit, so that its supervisor can restart it. After
/// [`Self::Restart`], it should start again by itself.
#[derive(Clone, Debug, Error)]
pub enum Failure {
    /// Consensus or its storage failed.
    #[error(transparent)]
    Consensus(#[from] quorate_consensus::Failure),
    /// The node changes between serving and being halted, or takes a new identity. Its disk says how it continues.
    #[error("the node must start again, because {0}")]
    Restart(&'static str),
    /// The node was removed from the cluster.
    #[error(
        "this node was removed from the cluster: leave it stopped, or move its data directory away and start it with --join to add it again"
    )]
    Removed,
    /// A background task panicked.
    #[error(transparent)]
    Panic(#[from] TaskPanic),
    /// The node could not join its cluster or start a group, for example because the identity could not be written.
    #[error("{0}")]
    Start(String),
}

/// Stores the first failure and wakes the tasks that wait for one. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct FailureSignal {
    first: watch::Sender<Option<Failure>>,
    /// Taken by the first task that halts the node.
    disk: Arc<Mutex<Option<Arc<dyn Disk>>>>,
}

impl FailureSignal {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk: Arc::new(Mutex::new(Some(disk))), ..Self::default() }
    }

    /// Stores the cause and stops the node, which is then halted at every start. Only the first call has an effect.
    pub(crate) async fn halt(&self, cause: Halt) {
        let Some(disk) = self.disk.lock().take() else { return };

        let written = timeout(RECORD_TIMEOUT, cause.store(&*disk)).await;
        self.fail(match written {
            Ok(Ok(())) if cause == Halt::Removed => Failure::Removed,
            Ok(Ok(())) => Failure::Restart(cause.reason()),
            _ => Failure::Start(format!("the node cannot record that {}: {written:?}", cause.reason())),
        });
    }

    /// Reports that the node must stop. Only the first failure is kept.
    pub(crate) fn fail(&self, failure: Failure) {
        if let Failure::Restart(reason) = failure {
            tracing::warn!(reason, "restarting");
        } else {
            tracing::error!(%failure, "the node must stop");
        }

        self.first.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(failure);
            is_first
        });
    }

    /// Returns a supervisor whose tasks stop the node if they panic.
    pub(crate) fn supervisor(&self) -> Supervisor {
        let signal = self.clone();
        Supervisor::new(move |panic| signal.fail(panic.into()))
    }

    /// Returns a watch whose value is `None` until a failure is reported.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Failure>> {
        self.first.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_of_a_background_task_stops_the_node() {
        let signal = FailureSignal::default();
        signal.supervisor().spawn("heartbeats", async { panic!("no clock") }).await.unwrap_err();

        let failure = signal.subscribe().borrow().clone().unwrap();
        assert!(failure.to_string().starts_with("the task \"heartbeats\" panicked: no clock."), "{failure}");
    }
}
