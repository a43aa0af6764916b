//! The content of a Raft log entry: a [`Batch`] of operations, the leader's timestamp, and the block that holds the
//! payloads.

use crate::op::Op;
use bytes::Bytes;
use quorate_types::{Millis, SessionId};
use serde::{Deserialize, Serialize};

/// The content of one Raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The wall clock time of the proposing leader. Applying the batch advances log time to this value, unless log time
    /// is already later.
    pub timestamp: Millis,
    /// The operations, in the order in which they are applied.
    pub ops: Vec<Envelope>,
    /// The payloads of the operations: one fragment per publish or copied range of messages, concatenated in the order
    /// of `ops` (see [`crate::block`]). `apply` never decodes the block, because the operations contain the lengths and
    /// the routing data.
    pub block: Bytes,
}

/// An operation together with its origin, by which the state machine recognizes a retry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The proposer of the operation.
    pub origin: Origin,
    /// The operation to apply.
    pub op: Op,
}

/// The proposer of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// An operation of a session. It is applied once; a retry receives the original result.
    Session {
        /// The session that sent the operation.
        session: SessionId,
        /// The sequence number in the session, from 1. It must be exactly one more than the last accepted number.
        sequence: u64,
    },
    /// An operation without a sequence number: one that opens or closes a session, or that the leader proposes itself
    /// (a tick, the expiry of a node). The state machine does not recognize a retry and applies it again: a repeated
    /// `OpenSession`, for example, opens a second session.
    Unnumbered,
}
