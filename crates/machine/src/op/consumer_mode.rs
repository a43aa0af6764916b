//! The ways in which a consumer can be attached to a queue.

use serde::{Deserialize, Serialize};

/// Whether a consumer is granted messages, and whether it shares its queue with other consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConsumerMode {
    /// The consumer is granted messages up to its credit.
    #[default]
    Normal,
    /// Like `Normal`, but the consumer is refused if the queue has another consumer, and later consumers are
    /// refused until it leaves.
    Exclusive,
    /// The consumer holds and settles leases, but receives a message only by pulling it. Its credit is ignored.
    ///
    /// It does not count as a consumer for exclusivity, for failover, for the queue's [`quorate_topology::Lifetime`] or in
    /// statistics. In a key-ordered queue, a key stays with it until it has settled the key's messages.
    Passive,
    /// Like `Normal`, for an operator's move of messages to another queue. It is no application, so it must cost no message: its
    /// deliveries use up no attempt, and a full queue refuses its commits instead of evicting messages.
    Mover,
    /// Like `Mover`, for a link. Its commits evict messages from a full queue, as any publish does.
    Link,
    /// A `Mover` or a `Link` that was made passive.
    PassiveLink,
}

impl ConsumerMode {
    /// The priority of the link behind `quorate move`. That consumer precedes all others, and takes the oldest messages first, so
    /// that it can stop at a position. The messages that it returns are as they were, because it has passed none of them on.
    pub const MOVE_PRIORITY: i32 = i32::MAX;

    /// Whether the consumer only passes messages on. Its deliveries use up no attempt, and it deletes no message by leaving.
    pub fn only_forwards(self) -> bool {
        matches!(self, Self::Mover | Self::Link | Self::PassiveLink)
    }

    /// Whether the consumer is granted no messages.
    pub fn is_passive(self) -> bool {
        matches!(self, Self::Passive | Self::PassiveLink)
    }
}
