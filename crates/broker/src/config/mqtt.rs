//! The settings of the MQTT ports.

use std::time::Duration;

/// The settings of the MQTT ports. Their addresses are [`crate::ListenConfig::mqtt`] and [`crate::ListenConfig::mqtts`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttConfig {
    /// Allows the port without TLS on an address that other hosts can reach. Default: off.
    pub allow_plaintext: bool,
    /// The longest time for which a session outlives its connection, in whole seconds. Default 0, which means no limit.
    pub session_expiry_max: Duration,
    /// After its client has been absent for this long, a session that is far behind misses new messages. 0 means never. Default: a
    /// day, after which RabbitMQ deletes a session.
    pub absence_max: Duration,
}

impl Default for MqttConfig {
    fn default() -> Self {
        Self {
            allow_plaintext: false,
            session_expiry_max: Duration::ZERO,
            absence_max: Duration::from_hours(24),
        }
    }
}
