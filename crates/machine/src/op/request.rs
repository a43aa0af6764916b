//! The removals for which a user asks with an operation. The gate allows them only during that operation.

use crate::op::settlement::Verdict;
use crate::op::{DeadLetterAction, Op, VhostOp};

/// The request that is being applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Request {
    #[default]
    None,
    /// One settlement of a consumer.
    Settle(Verdict),
    /// With the offset of the scheduled message.
    Cancel(u64),
    Redrive,
    Discard,
    DeleteQueue,
    DeleteTopic,
}

impl Request {
    /// An operation can have many settlements, so each becomes the request only while it is applied.
    pub(crate) fn of(op: &Op) -> Self {
        match op {
            Op::Vhost(VhostOp::Cancel { offset, .. }) => Self::Cancel(*offset),
            Op::Vhost(VhostOp::ResolveDeadLetters { action: DeadLetterAction::Redrive, .. }) => Self::Redrive,
            Op::Vhost(VhostOp::ResolveDeadLetters { action: DeadLetterAction::Discard, .. }) => Self::Discard,
            Op::Vhost(VhostOp::DeleteQueue { .. }) => Self::DeleteQueue,
            Op::Vhost(VhostOp::DeleteTopic { .. }) => Self::DeleteTopic,
            _ => Self::None,
        }
    }
}
