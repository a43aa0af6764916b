//! The errors of starting a group, proposing and changing members, and the failures that stop the node.

use crate::codec::DecodeError;
use crate::type_config::TypeConfig;
use openraft::error::{ClientWriteError, LinearizableReadError, RaftError};
use quorate_machine::LoadError;
use quorate_storage::StorageError;
use quorate_types::{GroupId, Voter};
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
        source: LoadError,
    },
    /// An intact entry of the log has an operation or a version that this binary does not know.
    #[error(
        "a newer version of quorate has written entry {index} of group {group} ({reason}): start this node with that version"
    )]
    NewerEntry {
        /// The group.
        group: GroupId,
        /// The entry's index in the group's log.
        index: u64,
        /// The state machine's error message.
        reason: String,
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

impl StartError {
    /// Whether the group's data is intact, and a newer binary can use it.
    pub fn needs_newer_binary(&self) -> bool {
        matches!(self, Self::NewerEntry { .. } | Self::Machine { source: LoadError::Newer(_), .. })
    }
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
            // Only `LogEntryDiscarded` can occur for a normal write.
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

/// A membership change failed, or its outcome is unknown because leadership was lost. Check the members and retry.
#[derive(Clone, Debug, Error)]
#[error("cannot change the members of group {group}: {reason}")]
pub struct MembershipError {
    pub(crate) group: GroupId,
    pub(crate) reason: Box<RaftError<TypeConfig, ClientWriteError<TypeConfig>>>,
}

/// A fatal error: the node must stop. The failed operation is not retried.
#[derive(Clone, Debug, Error)]
pub enum Failure {
    /// The disk failed or contains invalid data.
    #[error("storage failed: {0}")]
    Storage(Arc<StorageError>),
    /// A running group cannot apply a damaged entry, and the other replicas have already purged it.
    #[error(
        "entry {index} of group {group} is damaged on this disk. Start the node again, so that it fetches a snapshot from another node"
    )]
    NeedsSnapshot {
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
