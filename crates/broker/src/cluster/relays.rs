//! The relayed connections of which this node has one end.
//!
//! After a partition, one end can be closed while the other waits forever. So each node asks the other which of them have ended.

use parking_lot::Mutex;
use quorate_types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio_util::sync::CancellationToken;

/// Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Relays {
    /// The open ends, by the other node and the relay's ID.
    ends: Arc<Mutex<BTreeMap<(NodeId, u64), CancellationToken>>>,
    turn: Arc<AtomicU64>,
}

/// One end of a relay. It is listed until it is dropped.
pub(crate) struct RelayEnd {
    relays: Relays,
    pub(crate) other_node: NodeId,
    id: u64,
    /// Cancelled when the other end no longer exists.
    pub(crate) orphaned: CancellationToken,
}

impl Relays {
    /// Numbers the connections that this node relays, so that it can pass them to the replicas in turn.
    pub(crate) fn next_turn(&self) -> u64 {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn open(&self, other_node: NodeId, id: u64) -> RelayEnd {
        let orphaned = self.ends.lock().entry((other_node, id)).or_default().clone();
        RelayEnd { relays: self.clone(), other_node, id, orphaned }
    }

    pub(crate) fn shared_with(&self, node: NodeId) -> Vec<u64> {
        self.ends.lock().range((node, 0)..=(node, u64::MAX)).map(|((_, id), _)| *id).collect()
    }

    /// The nodes that have the other end of a relay.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.ends.lock().keys().map(|(node, _)| *node).collect();
        nodes.dedup();
        nodes
    }

    pub(crate) fn is_open(&self, node: NodeId, id: u64) -> bool {
        self.ends.lock().contains_key(&(node, id))
    }

    pub(crate) fn record_orphaned(&self, node: NodeId, id: u64) {
        if let Some(orphaned) = self.ends.lock().get(&(node, id)) {
            orphaned.cancel();
        }
    }
}

impl Drop for RelayEnd {
    fn drop(&mut self) {
        self.relays.ends.lock().remove(&(self.other_node, self.id));
    }
}
