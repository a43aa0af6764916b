//! The settings of a connection.

use quorate_types::{Entropy, Limits};
use std::sync::Arc;

/// The settings that all connections of a node share.
pub struct Settings {
    /// The server property `product`. Some frameworks enable features only for `RabbitMQ`.
    pub product: String,
    /// The server property `version`.
    pub version: String,
    /// The server property `cluster_name`.
    pub cluster_name: String,
    /// The [name](crate::topology::node_name) of this node.
    pub node_name: String,
    /// Whether the node checks the credentials of its clients.
    pub authenticates: bool,
    /// The limits of the state machine. A connection refuses a message that the virtual host would refuse.
    pub limits: Limits,
    /// The most bytes of messages in one transaction.
    pub transaction_bytes_max: usize,
    /// A connection stops reading when its unanswered operations have this many bytes.
    pub unanswered_bytes_max: usize,
    /// The source of generated queue names and consumer tags.
    pub entropy: Arc<dyn Entropy>,
}
