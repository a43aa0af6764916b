//! [`Callers`]: the nodes that expect this node to be a member of their cluster.

use crate::cluster::formation::PeerList;
use parking_lot::Mutex;
use quorate_types::NodeId;
use std::sync::Arc;

/// The most addresses that are remembered. A cluster has no more nodes.
const CALLERS_MAX: usize = 100;

/// The longest address: a DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 260;

/// The peer addresses of nodes that sent heartbeats to a former data directory of this node. Cheap to clone.
///
/// A node with an empty data directory knows only its configured peers. The cluster may have survived only on a node that
/// joined later, which is not among them.
#[derive(Clone, Default)]
pub(crate) struct Callers(Arc<Mutex<PeerList>>);

impl Callers {
    pub(crate) fn record(&self, node: NodeId, address: String) {
        let mut callers = self.0.lock();
        if callers.len() < CALLERS_MAX && (1..=ADDRESS_BYTES_MAX).contains(&address.len()) {
            callers.insert(node, address);
        }
    }

    /// Returns the callers and the `configured` peers.
    pub(crate) fn with(&self, configured: &PeerList) -> PeerList {
        let mut peers = self.0.lock().clone();
        peers.extend(configured.clone());
        peers
    }
}
