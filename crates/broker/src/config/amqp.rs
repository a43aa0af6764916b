//! The settings of the AMQP port.

/// The settings of the AMQP port. Its address is [`crate::ListenConfig::amqp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmqpConfig {
    /// Allows the port, which has no TLS, on an address that other hosts can reach. Default: off.
    pub allow_plaintext: bool,
    /// Serves [`crate::ListenConfig::management`] without TLS, even on an address that other hosts can reach. Default: off.
    pub plaintext_management: bool,
    /// The product that the node names in `connection.start`. Default `RabbitMQ`, because clients choose their
    /// behaviour by the product and its version.
    pub product: String,
    /// The version that the node names in `connection.start`. Default 3.13.0: Celery can change its prefetch only if it
    /// sees a version from 3.3 to 3.13.
    pub version: String,
}

impl Default for AmqpConfig {
    fn default() -> Self {
        Self {
            allow_plaintext: false,
            plaintext_management: false,
            product: "RabbitMQ".to_owned(),
            version: "3.13.0".to_owned(),
        }
    }
}
