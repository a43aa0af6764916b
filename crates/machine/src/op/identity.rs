//! Identities by which the state machine recognizes a producer or consumer that reconnects or retries.

use serde::{Deserialize, Serialize};

/// A random id that distinguishes one client instance that opens a producer from all others.
pub type ProducerInstance = [u8; 16];

/// A random id that distinguishes one consumer from all others.
pub type ConsumerToken = [u8; ConsumerIdentity::TOKEN_BYTES];

/// The identity of a consumer, which outlives its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerIdentity {
    /// Chosen at random once, and sent with every attach of this consumer.
    pub token: ConsumerToken,
    /// Increases with every attach of this consumer. An attach that arrives late, after the consumer has attached
    /// through another node, has a lower epoch and is refused.
    pub epoch: u64,
}

impl ConsumerIdentity {
    /// Length of a token: enough random bits that two consumers never choose the same one.
    pub const TOKEN_BYTES: usize = 16;

    /// The epoch of a consumer that ends with its connection, and needs an identity only for its commits. Its leases are not
    /// kept for it when its node exits. Its client receives no answer to an ack, so its leases never expire. Its node enforces
    /// `consumer-timeout` instead, by closing the AMQP channel.
    pub const LAST_EPOCH: u64 = u64::MAX;
}
