//! Tests that Raft's records and messages keep their released formats.

use super::*;
use crate::type_config::{
    Entry, EntryData, Membership, Payload, RaftLogId, SnapshotMeta, StoredMembership, Vote, raft_log_id,
};
use bytes::Bytes;
use openraft::raft::{AppendError, TransferLeaderError};
use quorate_fuzz::frozen_format;
use quorate_types::{Incarnation, LogId, NodeId, Voter};
use std::collections::BTreeSet;

/// Defines the tests of the format of one value.
macro_rules! frozen_value {
    ($name:ident, $value:expr, $encode:ident, $decode:ident) => {
        frozen_format!(
            $name,
            write: || $encode(&$value).to_vec(),
            read: |bytes| assert_eq!($decode(Bytes::copy_from_slice(bytes)).unwrap(), $value),
        );
    };
}

fn voter(node: u64) -> Voter {
    Voter { node: NodeId::new(node), incarnation: Incarnation::new(100 + node) }
}

fn id(index: u64) -> RaftLogId {
    raft_log_id(LogId { term: 4, index })
}

fn leader() -> Vote {
    Vote::new_committed(5, voter(1))
}

fn candidate() -> Vote {
    Vote::new(6, voter(2))
}

/// A change of the voters, with a learner.
fn membership() -> Membership {
    let voters = [[1, 2], [2, 3]].map(|nodes| BTreeSet::from(nodes.map(voter)));

    Membership::new(voters.into(), BTreeSet::from([1, 2, 3, 4].map(voter))).unwrap()
}

/// Has every kind of entry, in the bytes that the log stores too.
fn append() -> AppendRequest {
    let payloads = [
        Payload::Blank,
        Payload::Membership(membership()),
        Payload::Normal(EntryData::new(Bytes::from_static(b"\x18batch"), true)),
        Payload::Normal(EntryData::new(Bytes::from_static(b"\xffescaped"), false)),
    ];
    let entries = (10..).zip(payloads).map(|(index, payload)| Entry { log_id: id(index), payload });

    AppendRequest {
        vote: leader(),
        prev_log_id: Some(id(9)),
        entries: entries.collect(),
        leader_commit: Some(id(8)),
    }
}

frozen_format!(
    raft_append,
    write: || encode_append(&append()).concat().to_vec(),
    read: |bytes| {
        let read = decode_append(Bytes::copy_from_slice(bytes)).unwrap();

        assert_eq!((read.vote, read.prev_log_id, read.leader_commit), (leader(), Some(id(9)), Some(id(8))));
        assert_eq!(read.entries, append().entries);
    },
);

fn snapshot_meta() -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(id(9)),
        last_membership: StoredMembership::new(Some(id(7)), membership()),
    }
}

fn vote_request() -> VoteRequest {
    VoteRequest { vote: candidate(), last_log_id: Some(id(9)), leadership_transfer_from: Some(leader()) }
}

fn conflict() -> AppendResponse {
    Err(AppendError::Conflict { log_id: id(9), hint: None })
}

fn vote_changed() -> TransferResponse {
    Err(TransferLeaderError::VoteChanged { expected: leader(), actual: candidate() })
}

fn log_not_flushed() -> TransferResponse {
    Err(TransferLeaderError::LogNotFlushed { expected: Some(id(9)), actual: None })
}

frozen_value!(raft_vote, leader(), encode_vote, decode_vote);
frozen_value!(raft_snapshot_meta, snapshot_meta(), encode_snapshot_meta, decode_snapshot_meta);

frozen_value!(raft_append_accepted, Ok(Some(id(9))), encode_append_response, decode_append_response);
frozen_value!(raft_append_conflict, conflict(), encode_append_response, decode_append_response);
frozen_value!(
    raft_append_outvoted,
    Err(AppendError::HigherVote(candidate())),
    encode_append_response,
    decode_append_response
);

frozen_value!(raft_vote_request, vote_request(), encode_vote_request, decode_vote_request);
frozen_value!(
    raft_vote_response,
    VoteResponse::new(candidate(), Some(id(9)), true),
    encode_vote_response,
    decode_vote_response
);

frozen_value!(
    raft_transfer,
    TransferRequest::new(leader(), voter(2), Some(id(9))),
    encode_leader_transfer,
    decode_leader_transfer
);
frozen_value!(raft_transfer_accepted, Ok(()), encode_transfer_response, decode_transfer_response);
frozen_value!(raft_transfer_vote_changed, vote_changed(), encode_transfer_response, decode_transfer_response);
frozen_value!(
    raft_transfer_log_not_flushed,
    log_not_flushed(),
    encode_transfer_response,
    decode_transfer_response
);
