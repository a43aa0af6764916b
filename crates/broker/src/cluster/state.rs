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
    pub(crate) async fn follow<R>(mut self, query: impl Fn(&System) -> R, mut on_change: impl FnMut(R)) {
        self.changed.mark_changed();
        while self.wait_for_change().await {
            if let Some(value) = self.read(&query) {
                on_change(value);
            }
        }
    }

    /// Waits for a change that this clone of the handle has not waited for yet. Returns false if the node stops instead.
    pub(crate) async fn wait_for_change(&mut self) -> bool {
        tokio::select! {
            biased;
            () = self.stop.cancelled() => false,
            result = self.changed.changed() => result.is_ok(),
        }
    }

    /// Whether a node is a standby.
    pub(crate) fn is_standby(&self, node: NodeId) -> bool {
        self.read(|system| system.is_standby(node)) == Some(true)
    }

    /// Whether neither node is a standby. Only such nodes judge each other's health, because a distant network says little about it.
    pub(crate) fn is_within_region(&self, one: NodeId, other: NodeId) -> bool {
        !self.is_standby(one) && !self.is_standby(other)
    }

    /// Whether a node is being drained.
    pub(crate) fn is_draining(&self, node: NodeId) -> bool {
        self.read(|system| system.drain().is_some_and(|drain| drain.node == node)) == Some(true)
    }
}
