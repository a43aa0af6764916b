//! The identity and the addresses that a node reports to the system group.

use quorate_types::{Incarnation, NodeId, Voter};
use serde::{Deserialize, Serialize};

/// A node of the cluster, as recorded in the system group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The id of the node.
    pub node: NodeId,
    /// The node's current incarnation, which changes when the node starts with an empty disk.
    pub incarnation: Incarnation,
    /// The address for other nodes, as `host:port`.
    pub peer_address: String,
    /// The address for clients, as `host:port`.
    pub client_address: String,
}

impl NodeRecord {
    /// The node as a Raft voter, in its current incarnation.
    pub fn voter(&self) -> Voter {
        Voter { node: self.node, incarnation: self.incarnation }
    }
}
