//! Read access to the cluster's replicated state through this node's replica of the system group (group 0).

use quorate_consensus::Registry;
use quorate_machine::System;
use quorate_types::{GroupId, NodeId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Reads the nodes, placements, users and quotas of the cluster. The replica may lag behind the leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterState {
    registry: Registry,
    changed: watch::Receiver<u64>,
    stop: CancellationToken,
}

impl ClusterState {
    /// `changed` must be notified whenever the state changes, see
    /// [`crate::data::delivery::EffectRouter::placement_changed`].
    pub(crate) fn new(registry: Registry, changed: watch::Receiver<u64>, stop: CancellationToken) -> Self {
        Self { registry, changed, stop }
    }

    /// Reads the state. `None` while group 0 does not run on this node.
    pub(crate) fn read<R>(&self, query: impl FnOnce(&System) -> R) -> Option<R> {
        self.registry.group(GroupId::SYSTEM)?.read(|machine| machine.system().map(query))
    }

    /// Runs `query` now and after each change, and passes each result to `on_change`, until the node stops.
    pub(crate) async fn follow<R>(self, query: impl Fn(&System) -> R, mut on_change: impl FnMut(R)) {
        let mut changed = self.changed.clone();
        loop {
            changed.mark_unchanged();
            if let Some(value) = self.read(&query) {
                on_change(value);
            }
            if !self.wait_for_change(&mut changed).await {
                return;
            }
        }
    }

    /// Waits until `changed`, a watch from [`Self::changed`], is notified. Returns false if the node stops instead.
    pub(crate) async fn wait_for_change(&self, changed: &mut watch::Receiver<u64>) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            result = changed.changed() => result.is_ok(),
        }
    }

    /// Returns a watch that is notified whenever the state changes.
    pub(crate) fn changed(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }

    /// Whether a node is being drained.
    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.read(|system| system.drain().is_some_and(|drain| drain.node == node)) == Some(true)
    }
}
