//! Fatal failures of a running node, and the signal that reports them.

use crate::cluster::identity::REPLACED_PATH;
use parking_lot::Mutex;
use quorate_consensus::{Supervisor, TaskPanic};
use quorate_storage::{Disk, file};
use quorate_types::{ClusterId, NodeId};
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::timeout;

/// A disk that hangs must not keep a replaced node running.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a running node must stop. The process should then exit, so that its supervisor can restart it.
#[derive(Clone, Debug, Error)]
pub enum Failure {
    /// Consensus or its storage failed.
    #[error(transparent)]
    Consensus(#[from] quorate_consensus::Failure),
    /// A peer belongs to a different cluster than this node's data directory.
    #[error(
        "the data directory belongs to cluster {ours}, but node {node} belongs to cluster {theirs}: check the directory and the peers"
    )]
    WrongCluster {
        /// The cluster of this node's data directory.
        ours: ClusterId,
        /// The peer.
        node: NodeId,
        /// The peer's cluster.
        theirs: ClusterId,
    },
    /// The cluster was recovered while this node had no data yet. It joins the recovered cluster at its next start.
    #[error("cluster {ours} was recovered as {theirs} on node {node}: start this node again to let it join")]
    Recovered {
        /// The cluster to which this node belonged.
        ours: ClusterId,
        /// A node of the recovered cluster.
        node: NodeId,
        /// The id of the recovered cluster.
        theirs: ClusterId,
    },
    /// The cluster was recovered without this node, which has data of the former cluster.
    #[error(
        "cluster {ours} was recovered as {theirs} on node {node} without this node, so data that only this node has is not part of it. Stop this node for good if node {node} was a standby, and add new nodes as docs/operations/standby.md explains. Otherwise move the data directory away and start this node with an empty one to let it join"
    )]
    LeftBehind {
        /// The cluster of this node's data directory.
        ours: ClusterId,
        /// A node of the recovered cluster.
        node: NodeId,
        /// The id of the recovered cluster.
        theirs: ClusterId,
    },
    /// The node was removed from the cluster.
    #[error(
        "this node was removed from the cluster: leave it stopped, or move its data directory away and start it with --join to add it again"
    )]
    Removed,
    /// A background task panicked.
    #[error(transparent)]
    Panic(#[from] TaskPanic),
    /// The state of the system group, without which the node can serve nothing, differs from that of the other replicas.
    #[error(
        "the state of group 0 on this node differs from that of the other replicas. This node may have the only copy of confirmed messages, so it keeps its data. Run `quorate cluster rebuild` here: see docs/operations/recovery.md"
    )]
    Diverged,
    /// The node could not join its cluster or start a group, for example because the identity could not be written.
    #[error("{0}")]
    Start(String),
}

/// Stores the first failure and wakes the tasks that wait for one. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct FailureSignal {
    first: watch::Sender<Option<Failure>>,
    /// Taken by the first task that records the replacement of the node.
    disk: Arc<Mutex<Option<Arc<dyn Disk>>>>,
}

impl FailureSignal {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk: Arc::new(Mutex::new(Some(disk))), ..Self::default() }
    }

    /// Like [`Self::fail`], and keeps the node from starting again. It may then not reach the nodes that have told it.
    pub(crate) async fn fail_for_good(&self, failure: Failure) {
        let Some(disk) = self.disk.lock().take() else { return };

        let reason = failure.to_string();
        let written =
            timeout(RECORD_TIMEOUT, file::replace_checked(&*disk, REPLACED_PATH, reason.as_bytes())).await;
        if !matches!(written, Ok(Ok(()))) {
            tracing::error!(?written, "cannot record that this node must stay stopped");
        }
        self.fail(failure);
    }

    /// Reports that the node must stop. Only the first failure is kept.
    pub(crate) fn fail(&self, failure: Failure) {
        tracing::error!(%failure, "the node must stop");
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
