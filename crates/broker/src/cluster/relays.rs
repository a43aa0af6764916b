//! The relayed connections of which this node has one end.
//!
//! After a partition, one end can be closed while the other waits forever. So each node asks the other which of them have ended.

use parking_lot::Mutex;
use quorate_types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The open ends, by the other node and the relay's ID. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Relays(Arc<Mutex<BTreeMap<(NodeId, u64), CancellationToken>>>);

/// One end of a relay. It is listed until it is dropped.
pub(crate) struct RelayEnd {
    relays: Relays,
    pub(crate) other_node: NodeId,
    id: u64,
    /// Cancelled when the other end no longer exists.
    pub(crate) orphaned: CancellationToken,
}

impl Relays {
    pub(crate) fn open(&self, other_node: NodeId, id: u64) -> RelayEnd {
        let orphaned = self.0.lock().entry((other_node, id)).or_default().clone();
        RelayEnd { relays: self.clone(), other_node, id, orphaned }
    }

    pub(crate) fn shared_with(&self, node: NodeId) -> Vec<u64> {
        self.0.lock().range((node, 0)..=(node, u64::MAX)).map(|((_, id), _)| *id).collect()
    }

    /// The nodes that have the other end of a relay.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.0.lock().keys().map(|(node, _)| *node).collect();
        nodes.dedup();
        nodes
    }

    pub(crate) fn is_open(&self, node: NodeId, id: u64) -> bool {
        self.0.lock().contains_key(&(node, id))
    }

    pub(crate) fn record_orphaned(&self, node: NodeId, id: u64) {
        if let Some(orphaned) = self.0.lock().get(&(node, id)) {
            orphaned.cancel();
        }
    }
}

impl Drop for RelayEnd {
    fn drop(&mut self) {
        self.relays.0.lock().remove(&(self.other_node, self.id));
    }
}
