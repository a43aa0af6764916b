//! The limits on client requests. They are applied by the gRPC services and by the gateway.

use crate::config::Config;
use quorate_types::Limits;
use std::time::Duration;

/// Maximum encoded size of one publish. It has room for the largest message and a few others.
pub(crate) const PUBLISH_BYTES_MAX: usize = 18 << 20;
/// The credit, in messages, of a consumer that does not specify one.
pub(crate) const CREDIT_DEFAULT: u32 = 1_000;

/// Limits and defaults for client requests.
#[derive(Clone, Debug)]
pub(crate) struct GatewayLimits {
    /// How long a client's operation may wait for its answer.
    pub(crate) operation_timeout: Duration,
    /// Maximum bytes of unanswered publishes per publish stream. A connection can have several streams.
    pub(crate) connection_bytes_max: usize,
    /// Maximum bytes of unanswered operations on this node.
    pub(crate) node_bytes_max: usize,
    /// The state machine's limits. Where possible, the services check them before an operation is proposed.
    pub(crate) machine: Limits,
    /// Whether a publish creates its topic if the topic does not exist.
    pub(crate) auto_create_topics: bool,
}

impl GatewayLimits {
    /// Takes the limits from the node's configuration.
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            operation_timeout: config.operation_timeout,
            connection_bytes_max: config.connection_bytes_max,
            node_bytes_max: config.node_bytes_max,
            machine: Limits::default(),
            auto_create_topics: config.auto_create_topics,
        }
    }
}
