//! Fuzz targets of this crate's decoders: see docs/development/fuzzing.md.

use super::*;
use crate::type_config::{
    Entry, EntryData, Membership, Payload, RaftLogId, SnapshotMeta, StoredMembership, Vote, raft_log_id,
};
use bytes::Bytes;
use openraft::raft::{AppendError, TransferLeaderError};
use quorate_fuzz::{Codec, Source, Target, run};
use quorate_types::{Incarnation, LogId, NodeId, Voter};
use std::collections::BTreeSet;
use std::fmt::Debug;

/// Memory allowed per input byte. A membership decodes into maps and sets, so a few bytes of input can allocate a
/// B-tree node of about 200 bytes.
const MEMORY_PER_INPUT_BYTE: usize = 64;

fn limited_target<T: PartialEq + Debug>(codec: &Codec<T, DecodeError>) -> Target<'_, T, DecodeError> {
    Target::new(codec).with_memory_limit(1 << 10, MEMORY_PER_INPUT_BYTE)
}

pub(super) fn voter(source: &mut Source<'_>) -> Voter {
    Voter { node: NodeId::new(source.number()), incarnation: Incarnation::new(source.number()) }
}

pub(super) fn log_id(source: &mut Source<'_>) -> RaftLogId {
    raft_log_id(LogId { term: source.number(), index: source.number() })
}

fn optional<T>(source: &mut Source<'_>, make: impl Fn(&mut Source<'_>) -> T) -> Option<T> {
    source.boolean().then(|| make(source))
}

pub(super) fn vote(source: &mut Source<'_>) -> Vote {
    let (term, voter) = (source.number(), voter(source));
    if source.boolean() { Vote::new_committed(term, voter) } else { Vote::new(term, voter) }
}

pub(super) fn membership(source: &mut Source<'_>) -> Membership {
    let nodes: BTreeSet<Voter> = (0..=source.below(5)).map(|_| voter(source)).collect();
    let members = Vec::from_iter(nodes.clone());
    let voters: BTreeSet<Voter> = members[..=source.below(members.len())].iter().copied().collect();
    let configs = if source.boolean() { vec![voters, members.into_iter().collect()] } else { vec![voters] };
    Membership::new(configs, nodes).unwrap()
}

pub(super) fn payload(source: &mut Source<'_>) -> Payload {
    match source.byte() % 3 {
        0 => Payload::Blank,
        1 => Payload::Membership(membership(source)),
        _ => Payload::Normal(EntryData::new(source.bytes(40).into(), source.boolean())),
    }
}

/// The fields of an append request as a tuple, because openraft's type does not implement `PartialEq`.
type Append = (Vote, Option<RaftLogId>, Option<RaftLogId>, Vec<Entry>);

#[test]
fn fuzz_append() {
    let codec = Codec::<Append, DecodeError> {
        encode: |(vote, prev_log_id, leader_commit, entries)| {
            let request = AppendRequest {
                vote: *vote,
                prev_log_id: *prev_log_id,
                leader_commit: *leader_commit,
                entries: entries.clone(),
            };
            encode_append(&request).concat().to_vec()
        },
        decode: |bytes| {
            let append = decode_append(Bytes::copy_from_slice(bytes))?;
            Ok((append.vote, append.prev_log_id, append.leader_commit, append.entries))
        },
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let entry = |source: &mut Source<'_>| Entry { log_id: log_id(source), payload: payload(source) };
        let entries = (0..source.below(4)).map(|_| entry(source)).collect();
        let append = (vote(source), optional(source, log_id), optional(source, log_id), entries);
        target.check(source, stats, &append);
    });
}

#[test]
fn fuzz_append_response() {
    let codec = Codec::<AppendResponse, DecodeError> {
        encode: |response| encode_append_response(response).to_vec(),
        decode: |bytes| decode_append_response(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let response = match source.byte() % 3 {
            0 => Ok(optional(source, log_id)),
            1 => Err(AppendError::Conflict { log_id: log_id(source), hint: None }),
            _ => Err(AppendError::HigherVote(vote(source))),
        };
        target.check(source, stats, &response);
    });
}

#[test]
fn fuzz_vote() {
    let codec = Codec::<Vote, DecodeError> {
        encode: encode_vote,
        decode: |bytes| decode_vote(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let vote = vote(source);
        target.check(source, stats, &vote);
    });
}

#[test]
fn fuzz_vote_request() {
    let codec = Codec::<VoteRequest, DecodeError> {
        encode: |request| encode_vote_request(request).to_vec(),
        decode: |bytes| decode_vote_request(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let mut request = VoteRequest::new(vote(source), optional(source, log_id));
        request.leadership_transfer_from = optional(source, vote);
        target.check(source, stats, &request);
    });
}

#[test]
fn fuzz_vote_response() {
    let codec = Codec::<VoteResponse, DecodeError> {
        encode: |response| encode_vote_response(response).to_vec(),
        decode: |bytes| decode_vote_response(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let response = VoteResponse::new(vote(source), optional(source, log_id), source.boolean());
        target.check(source, stats, &response);
    });
}

#[test]
fn fuzz_transfer() {
    let codec = Codec::<TransferRequest, DecodeError> {
        encode: |request| encode_leader_transfer(request).to_vec(),
        decode: |bytes| decode_leader_transfer(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let request = TransferRequest::new(vote(source), voter(source), optional(source, log_id));
        target.check(source, stats, &request);
    });
}

#[test]
fn fuzz_transfer_response() {
    let codec = Codec::<TransferResponse, DecodeError> {
        encode: |response| encode_transfer_response(response).to_vec(),
        decode: |bytes| decode_transfer_response(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let response = match source.byte() % 3 {
            0 => Ok(()),
            1 => Err(TransferLeaderError::VoteChanged { expected: vote(source), actual: vote(source) }),
            _ => {
                let (expected, actual) = (optional(source, log_id), optional(source, log_id));
                Err(TransferLeaderError::LogNotFlushed { expected, actual })
            }
        };
        target.check(source, stats, &response);
    });
}

#[test]
fn fuzz_log_entry() {
    let codec = Codec::<(Payload, bool), DecodeError> {
        encode: |(payload, _)| encode_payload(payload).0.to_vec(),
        decode: |bytes| Ok((decode_payload(Bytes::copy_from_slice(bytes), true)?, true)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let payload = match payload(source) {
            // `has_block` is not part of the encoding, so use the value that `decode` above passes.
            Payload::Normal(data) => Payload::Normal(EntryData::new(data.bytes, true)),
            payload => payload,
        };
        target.check(source, stats, &(payload, true));
        // Must not panic on arbitrary bytes.
        let _ = extract_batch(source.bytes(20).into());
    });
}

#[test]
fn fuzz_snapshot_meta() {
    let codec = Codec::<SnapshotMeta, DecodeError> {
        encode: encode_snapshot_meta,
        decode: |bytes| decode_snapshot_meta(Bytes::copy_from_slice(bytes)),
    };
    let target = limited_target(&codec);
    run!(|source, stats| {
        let last_membership = StoredMembership::new(optional(source, log_id), membership(source));
        let meta = SnapshotMeta { last_log_id: optional(source, log_id), last_membership };
        target.check(source, stats, &meta);
    });
}
