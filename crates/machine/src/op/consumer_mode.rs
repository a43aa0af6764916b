//! The ways in which a consumer can be attached to a subscription.

use serde::{Deserialize, Serialize};

/// Whether a consumer is granted messages, and whether it shares its subscription with other consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerMode {
    /// The consumer is granted messages up to its credit.
    #[default]
    Normal,
    /// Like `Normal`, but the consumer is refused if the subscription has another consumer, and later consumers are
    /// refused until it leaves.
    Exclusive,
    /// The consumer holds and settles leases, but receives a message only by pulling it. Its credit is ignored.
    ///
    /// It does not count as a consumer for exclusivity, for failover, for the subscription's [`crate::Lifetime`] or in
    /// statistics. In a key-shared subscription, a key stays with it until it has settled the key's messages.
    Passive,
}
