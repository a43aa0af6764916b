//! The error types of this crate, one per operation.

use crate::codec::DecodeError;
use crate::type_config::{TypeConfig, log_id};
use openraft::error::{ChangeMembershipError, ClientWriteError, LinearizableReadError, RaftError};
use quorate_storage::StorageError;
use quorate_types::{GroupId, LogId, Voter};
use std::sync::Arc;
use thiserror::Error;

/// Why a group could not be started on this node.
#[derive(Debug, Error)]
pub enum StartError {
    /// The group is already running.
    #[error("group {0} is already running on this node")]
    Running(GroupId),
    /// The registry was shut down.
    #[error("the node is stopping")]
    Stopping,
    /// The first entry of the log, or an entry after the checkpoint, is damaged on this disk and not repaired yet.
    #[error(
        "the log of group {0} is damaged on this node; the replica will start once it is repaired from other nodes"
    )]
    Damaged(GroupId),
    /// The settings contradict each other. Contains openraft's description of the conflict.
    #[error("invalid consensus settings: {0}")]
    Options(String),
    /// The group's state on disk cannot be read.
    #[error("the state of group {group} cannot be read: {source}")]
    Storage {
        /// The group.
        group: GroupId,
        /// The storage error.
        source: StorageError,
    },
    /// The group's metadata on disk is malformed or has an unknown format.
    #[error("the state of group {group} on disk cannot be decoded: {source}")]
    Format {
        /// The group.
        group: GroupId,
        /// The decoding error.
        source: DecodeError,
    },
    /// The state machine cannot be loaded from the stored rows.
    #[error("the state of group {group} on disk cannot be loaded: {source}")]
    Machine {
        /// The group.
        group: GroupId,
        /// The state machine's error.
        source: quorate_machine::LoadError,
    },
    /// openraft failed to start.
    #[error("cannot start Raft for group {group}: {reason}")]
    Raft {
        /// The group.
        group: GroupId,
        /// openraft's error message.
        reason: String,
    },
}

/// Why a proposal has no reply, or why a read index, a wait or a leadership transfer failed. In each case, a proposal
/// can be retried with the same session and sequence number.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// This replica is not the leader, or is a leader that has not heard from a majority recently. The entry was not
    /// proposed.
    #[error("this node does not lead group {group}")]
    NotLeader {
        /// The group.
        group: GroupId,
        /// The current leader, if known.
        leader: Option<Voter>,
    },
    /// Leadership was lost after the entry was proposed. It may or may not be committed.
    #[error("group {0} changed its leader; the outcome of the proposal is unknown")]
    Unknown(GroupId),
    /// The leader cannot reach a majority to confirm a read index. A proposal never fails with this error.
    #[error("cannot reach a majority of group {0}")]
    NoQuorum(GroupId),
    /// The replica is stopping. The entry may or may not have been proposed.
    #[error("the replica of group {0} on this node is stopping")]
    Stopped(GroupId),
}

impl ProposeError {
    pub(crate) fn from_write_error(group: GroupId, error: ClientWriteError<TypeConfig>) -> Self {
        match error {
            ClientWriteError::ForwardToLeader(redirect) => {
                Self::NotLeader { group, leader: redirect.leader_id }
            }
            // The last two errors cannot occur for a normal write.
            ClientWriteError::LogEntryDiscarded(_)
            | ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_) => Self::Unknown(group),
        }
    }

    pub(crate) fn from_read_error(
        group: GroupId,
        error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>,
    ) -> Self {
        match error {
            RaftError::APIError(LinearizableReadError::ForwardToLeader(redirect)) => {
                Self::NotLeader { group, leader: redirect.leader_id }
            }
            RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Self::NoQuorum(group),
            RaftError::Fatal(_) => Self::Stopped(group),
        }
    }
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MembershipError {
    /// This replica is not the leader, or is a leader that has not heard from a majority recently.
    #[error("this node does not lead group {0}")]
    NotLeader(GroupId),
    /// An earlier change is not committed yet.
    #[error("another membership change of group {group} is in progress, at entry {at:?}")]
    InProgress {
        /// The group.
        group: GroupId,
        /// The entry of that change.
        at: Option<LogId>,
    },
    /// The change would leave the group without voters.
    #[error("group {0} needs at least one voter")]
    NoVoter(GroupId),
    /// A voter must be a learner first.
    #[error("{voter} is not a learner of group {group}: add it as a learner first")]
    NotLearner {
        /// The group.
        group: GroupId,
        /// The proposed voter.
        voter: Voter,
    },
    /// The leader was only just elected, or Raft does not support the change in its current state. Retry later.
    #[error("group {0} cannot make this change now")]
    RetryLater(GroupId),
    /// Leadership was lost. The change may or may not have been made.
    #[error("group {0} changed its leader; the outcome of the change is unknown")]
    Unknown(GroupId),
    /// The replica stopped.
    #[error("the replica of group {0} on this node is stopping")]
    Stopped(GroupId),
}

impl MembershipError {
    pub(crate) fn new(group: GroupId, error: RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> Self {
        let RaftError::APIError(error) = error else { return Self::Stopped(group) };
        match error {
            ClientWriteError::ForwardToLeader(_) => Self::NotLeader(group),
            ClientWriteError::LogEntryDiscarded(_) => Self::Unknown(group),
            ClientWriteError::PreconditionFailed(_) => Self::RetryLater(group),
            ClientWriteError::ChangeMembershipError(error) => match error {
                ChangeMembershipError::InProgress(change) => {
                    Self::InProgress { group, at: change.membership_log_id.as_ref().map(log_id) }
                }
                ChangeMembershipError::EmptyMembership(_) => Self::NoVoter(group),
                ChangeMembershipError::LearnerNotFound(missing) => {
                    Self::NotLearner { group, voter: missing.node_id }
                }
                ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::UncommittedLeaderLog(_)
                | ChangeMembershipError::NodeMetadataChanged(_) => Self::RetryLater(group),
            },
        }
    }
}

/// A fatal error: the node must stop. The failed operation is not retried.
#[derive(Clone, Debug, Error)]
pub enum Failure {
    /// The disk failed or contains invalid data.
    #[error("storage failed: {0}")]
    Storage(Arc<StorageError>),
    /// An entry is damaged, and no other replica can supply it.
    #[error(
        "entry {index} of group {group} is damaged on this disk, and no other node has a copy of it. The data directory was not changed. Run `quorate cluster recover` to discard the damaged data and keep the rest"
    )]
    Irreparable {
        /// The group.
        group: GroupId,
        /// The entry's index in the group's log.
        index: u64,
    },
    /// A replica stopped unexpectedly, because of a storage error, a committed entry that it cannot decode, or a bug.
    #[error("the replica of group {group} failed: {reason}")]
    Replica {
        /// The group.
        group: GroupId,
        /// openraft's error message.
        reason: String,
    },
}

impl Failure {
    /// Returns whether the failure is damaged data that no other node can repair.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Irreparable { .. })
    }
}
