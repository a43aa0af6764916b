//! A topic's record of the messages that it has dropped for lack of a route.

use super::Topic;
use quorate_types::Millis;
use serde::{Deserialize, Serialize};

/// A topic remembers this many different keys. One mistake rarely has more.
const UNROUTED_KEYS_MAX: usize = 5;

/// A routing key for which a topic has dropped a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnroutedKey {
    /// The key.
    pub routing_key: String,
    /// The log time of its last message.
    pub at: Millis,
}

impl Topic {
    /// Counts dropped messages, and makes their key the newest unrouted key.
    pub(crate) fn record_unrouted(&mut self, count: u64, routing_key: &str, now: Millis) {
        self.unrouted += count;

        self.unrouted_keys.retain(|known| known.routing_key != routing_key);
        self.unrouted_keys.truncate(UNROUTED_KEYS_MAX - 1);
        self.unrouted_keys.insert(0, UnroutedKey { routing_key: routing_key.to_owned(), at: now });
    }
}
