//! The lifetime of a queue: the conditions under which the state machine deletes it without a request.

use quorate_types::SessionId;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The conditions under which a queue is deleted automatically, together with its messages. One condition is
/// enough. The default has no condition.
///
/// A passive consumer does not count as a consumer here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lifetime {
    /// The queue is deleted when the node session of this owner ends. Cannot be changed after creation.
    pub owner: Option<Owner>,
    /// Whether the queue is deleted when its last consumer leaves. It stays until it has had a consumer.
    pub delete_when_unused: bool,
    /// The queue is deleted when it has had no consumer for this long, at least 1 ms. Pulling from it, renewing
    /// it and creating it again each restart the time.
    pub expires_after: Option<Duration>,
}

/// The client connection that owns a queue.
///
/// The state machine knows only the node's session. If just the connection ends, the node deletes the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The session of the node that serves the connection.
    pub session: SessionId,
    /// The number of the connection on that node.
    pub connection: u64,
}
