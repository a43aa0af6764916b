//! The type parameters of openraft, and aliases for the resulting types. These types exist only in memory:
//! [`crate::codec`] defines the formats for disk and network.

use crate::state_machine::StateMachine;
use bytes::Bytes;
use openraft::vote::leader_id_std;
use openraft_rt_tokio::TokioRuntime;
use quorate_machine::Reply;
use quorate_types::{LogId, Voter};
use std::fmt;
use tokio::sync::oneshot;

/// openraft's type configuration, the same for every group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

/// openraft's leader id for standard Raft: at most one leader per term, so a log id is (term, index).
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, Voter>;
/// The id of an elected leader, which is only its term.
pub(crate) type CommittedLeaderId = leader_id_std::CommittedLeaderId<u64>;
/// openraft's form of a [`LogId`].
pub(crate) type RaftLogId = openraft::LogId<CommittedLeaderId>;
/// A term and the candidate that this replica voted for in it.
pub(crate) type Vote = openraft::Vote<LeaderId>;
/// The content of an entry: blank, a membership or a batch.
pub(crate) type Payload = openraft::EntryPayload<EntryData, Membership>;
/// One Raft entry.
pub(crate) type Entry = openraft::Entry<CommittedLeaderId, Payload>;
/// The voters and learners of a group.
pub(crate) type Membership = openraft::Membership<Voter, ()>;
/// A membership and the id of its log entry.
pub(crate) type StoredMembership = openraft::StoredMembership<CommittedLeaderId, Membership>;
/// The last log id and the membership of a snapshot.
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<CommittedLeaderId, Membership>;
/// One group's openraft instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = EntryData;
    /// One reply per operation, none for a blank or membership entry.
    type R = Vec<Reply>;
    type NodeId = Voter;
    /// A member has no address, because [`quorate_wire::Dial`] finds a node by its ID.
    type Node = ();
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<Voter, ()>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = TokioRuntime;
    type Responder<T>
        = openraft::impls::OneshotResponder<Self, T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The application data of a Raft entry: an encoded batch.
pub(crate) struct EntryData {
    /// The batch in the state machine's encoding. Opaque to Raft.
    pub(crate) bytes: Bytes,
    /// Whether the batch contains message payloads, which may outlive the Raft log.
    pub(crate) has_block: bool,
    /// Notifies the batcher when the leader has synced this entry. `None` for an entry read from disk or received from
    /// a peer.
    pub(crate) flushed: Option<oneshot::Sender<()>>,
}

impl EntryData {
    /// Creates an entry without a flush signal.
    pub(crate) fn new(bytes: Bytes, has_block: bool) -> Self {
        Self { bytes, has_block, flushed: None }
    }
}

impl Clone for EntryData {
    /// A copy shares the bytes; the signal stays with the original.
    fn clone(&self) -> Self {
        Self::new(self.bytes.clone(), self.has_block)
    }
}

impl PartialEq for EntryData {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.has_block == other.has_block
    }
}

impl fmt::Debug for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntryData({} bytes{})", self.bytes.len(), if self.has_block { ", block" } else { "" })
    }
}

impl fmt::Display for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// Converts a [`LogId`] to openraft's type.
pub(crate) fn raft_log_id(id: LogId) -> RaftLogId {
    RaftLogId { leader_id: CommittedLeaderId::new(id.term), index: id.index }
}

/// Converts openraft's log id to a [`LogId`].
pub(crate) fn log_id(id: &RaftLogId) -> LogId {
    LogId { term: id.leader_id.term, index: id.index }
}
