//! The conditions of a request to delete a queue.

use quorate_topology::Owner;
use serde::{Deserialize, Serialize};

/// The conditions that a queue must meet to be deleted. They are checked in the order `owner`, `if_empty`,
/// `if_unused`. The default has no condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteConditions {
    /// Refuse with `QUEUE_IN_USE` if a consumer is attached. Passive consumers do not count.
    pub if_unused: bool,
    /// Refuse with `QUEUE_NOT_EMPTY` if a message is ready or delayed. Leased messages and dead letters do not
    /// count.
    pub if_empty: bool,
    /// Refuse with `WRONG_OWNER` unless the queue has exactly this owner.
    pub owner: Option<Owner>,
}
