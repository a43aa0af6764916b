//! The limits on client requests. They are applied by the protocols and by the gateway.

use crate::config::Config;
use quorate_types::Limits;
use std::time::Duration;

/// Maximum encoded size of one publish. It has room for the largest message and a few others.
pub const PUBLISH_BYTES_MAX: usize = 18 << 20;
/// The credit, in messages, of a consumer that does not specify one.
pub const CREDIT_DEFAULT: u32 = 1_000;

/// Limits and defaults for client requests.
#[derive(Clone, Debug)]
pub struct RequestLimits {
    /// How long a client's operation waits for a group that answers nothing.
    pub operation_timeout: Duration,

    /// Maximum bytes of unanswered operations on this node.
    pub(crate) node_bytes_max: usize,
    /// The state machine's limits. Where possible, the services check them before an operation is proposed.
    pub machine: Limits,
    /// Whether a publish creates its topic if the topic does not exist.
    pub auto_create_topics: bool,
    /// See [`quorate_machine::MqttConnect::absence_max`].
    pub(crate) mqtt_absence_max: Option<Duration>,
}

impl RequestLimits {
    /// Takes the limits from the node's configuration.
    pub fn new(config: &Config) -> Self {
        Self {
            operation_timeout: config.operation_timeout,

            node_bytes_max: config.node_bytes_max,
            machine: Limits::default(),
            auto_create_topics: config.auto_create_topics,
            mqtt_absence_max: Some(config.mqtt.absence_max).filter(|time| !time.is_zero()),
        }
    }
}
