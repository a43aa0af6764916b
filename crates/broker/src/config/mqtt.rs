//! The settings of the MQTT ports.

use std::time::Duration;

/// The settings of the MQTT ports. Their addresses are [`crate::ListenConfig::mqtt`] and [`crate::ListenConfig::mqtts`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttConfig {
    /// Allows the port without TLS on an address that other hosts can reach. Default: off.
    pub allow_plaintext: bool,
    /// The longest time for which a session outlives its connection, in whole seconds. Default 0, which means no limit.
    pub session_expiry_max: Duration,
}
