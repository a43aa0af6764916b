//! [`SessionOp`]: the operations that open and end sessions.

use super::{Op, ProducerInstance};
use crate::sessions::owner::SessionOwner;
use quorate_types::{BootId, NodeId, ProducerName, SessionId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// An operation on the sessions of a group. Both kinds of group have sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionOp {
    /// Opens the session of a node for one of its boots. Ends the node's previous session and detaches the consumers of
    /// that session. Answer: [`crate::Answer::SessionOpened`].
    OpenNodeSession {
        /// The node that opens the session.
        node: NodeId,
        /// The node's current boot. Refused (`STALE_BOOT`) unless it is newer than the boot of the node's open session.
        boot: BootId,
    },
    /// Opens a client session. Answer: [`crate::Answer::SessionOpened`].
    OpenSession {
        /// The user or address that opens the session. The number of sessions per owner is limited.
        owner: SessionOwner,
        /// The session expires after it has been idle for this long. Clamped to between 1 second and 7 days.
        timeout: Duration,
    },
    /// Opens a producer: a named session with a virtual host, which a client can resume after a restart.
    ///
    /// Reopening a producer from another instance creates a new session that inherits the last sequence number and the
    /// reply cache. The previous session is fenced (`PRODUCER_FENCED`). Answer: [`crate::Answer::ProducerOpened`].
    OpenProducer {
        /// The name of the producer.
        producer: ProducerName,
        /// A random id that the client chooses once and sends with every retry, so that a late or duplicate request
        /// does not fence a session. With `None`, every request counts as coming from a new instance.
        instance: Option<ProducerInstance>,
        /// The producer is deleted after it has been idle for this long. Clamped to between 1 minute and 365 days.
        timeout: Duration,
        /// The user or address that opens the producer. Refused (`PERMISSION_DENIED`) if the producer belongs to another user.
        owner: SessionOwner,
    },
    /// Deletes a producer. Later operations in its session are refused (`PRODUCER_EXPIRED`).
    DeleteProducer {
        /// The producer to delete.
        producer: ProducerName,
        /// If set, a producer that this user could not open is not deleted.
        user: Option<SessionOwner>,
    },
    /// Closes a client session. Refused for the session of a producer or a node.
    CloseSession {
        /// The session to close.
        session: SessionId,
    },
    /// Ends the session of a node that the leader has not heard from within the session timeout. The node's consumers
    /// are detached and their leased messages are requeued.
    ExpireNode {
        /// The node's session.
        session: SessionId,
    },
    /// Records that a node has failed before its session expires, or has recovered. The consumers of a failed node keep their
    /// leases, but get no new ones.
    SetNodeFailure {
        /// The node's session.
        session: SessionId,
        /// `None` if the node has recovered. A node that has exited does not recover.
        failure: Option<NodeFailure>,
    },
}

/// The leader's knowledge about a node that cannot serve its consumers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFailure {
    /// Index of the last log entry that the node is known to have received. A lease from a later entry costs no attempt.
    pub last_index: u64,
    /// The node's process has ended. This ends the queues that it owns, and the consumers that cannot attach again.
    pub has_exited: bool,
}

impl From<SessionOp> for Op {
    fn from(op: SessionOp) -> Self {
        Self::Session(op)
    }
}
