//! Encodes and decodes the Raft requests and responses that nodes send to each other.
//!
//! An append is `[version][vote][previous id?][commit id?][entries u32] { [term u64][index u64][flags u8][len u32] }`
//! followed by the bytes of all entries, so that the receiver can slice them out of one buffer. `?` marks an optional
//! value, and `{ }` is repeated for each entry.

use super::fields::{Field, put_count};
use super::record::{decode_payload, encode_payload};
use super::{DecodeError, decode, encode};
use crate::type_config::{Entry, TypeConfig};
use bytes::{BufMut, Bytes};
use openraft::raft::TransferLeaderError::{LogNotFlushed, VoteChanged};
use openraft::raft::{AppendError, AppendResult};
use quorate_types::Parts;

/// A leader's request to append entries, or a heartbeat.
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
/// The last matching log id, or the reason why the append was rejected.
pub(crate) type AppendResponse = AppendResult<TypeConfig>;
/// A candidate's request for a vote or pre-vote.
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// The response to a [`VoteRequest`].
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
/// A leader's request to transfer leadership to a voter.
pub(crate) type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
/// The response to a [`TransferRequest`].
pub(crate) type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;

const VERSION: u8 = 1;
const VOTE_REQUEST_VERSION: u8 = 2;
/// Size of an entry's header in an append request: term, index, flags and length.
const ENTRY_HEADER_BYTES: usize = 21;
/// Flag of an entry that contains a block, that is, message payloads.
const FLAG_BLOCK: u8 = 1;

pub(crate) fn encode_append(request: &AppendRequest) -> Parts {
    let encoded: Vec<(Bytes, bool)> =
        request.entries.iter().map(|entry| encode_payload(&entry.payload)).collect();
    let mut parts = Parts::default();
    let out = parts.inline();
    out.put_u8(VERSION);
    request.vote.put(out);
    request.prev_log_id.put(out);
    request.leader_commit.put(out);
    put_count(out, encoded.len());
    for (entry, (bytes, has_block)) in request.entries.iter().zip(&encoded) {
        entry.log_id.put(out);
        out.put_u8(if *has_block { FLAG_BLOCK } else { 0 });
        put_count(out, bytes.len());
    }
    encoded.iter().for_each(|(bytes, _)| parts.put(bytes));
    parts
}

pub(crate) fn decode_append(bytes: Bytes) -> Result<AppendRequest, DecodeError> {
    decode("append request", bytes, VERSION, |input| {
        let vote = input.vote()?;
        let prev_log_id = input.optional_log_id()?;
        let leader_commit = input.optional_log_id()?;
        let count = input.count(ENTRY_HEADER_BYTES)?;
        let mut headers = Vec::with_capacity(count);
        for _ in 0..count {
            // `count(0)` does not check the entry's length: `input.bytes` does that below.
            headers.push((input.log_id()?, input.flag()?, input.count(0)?));
        }
        let mut entries = Vec::with_capacity(count);
        for (log_id, has_block, len) in headers {
            entries.push(Entry { log_id, payload: decode_payload(input.bytes(len)?, has_block)? });
        }
        Ok(AppendRequest { vote, prev_log_id, entries, leader_commit })
    })
}

pub(crate) fn encode_append_response(response: &AppendResponse) -> Bytes {
    match response {
        Ok(matching) => encode(VERSION, &[&0_u8, matching]),
        // The hint is optional. Without it, the leader finds the end of the follower's log by binary search.
        Err(AppendError::Conflict { log_id, hint: _ }) => encode(VERSION, &[&1_u8, log_id]),
        Err(AppendError::HigherVote(vote)) => encode(VERSION, &[&2_u8, vote]),
    }
}

pub(crate) fn decode_append_response(bytes: Bytes) -> Result<AppendResponse, DecodeError> {
    decode("append response", bytes, VERSION, |input| match input.u8()? {
        0 => Ok(Ok(input.optional_log_id()?)),
        1 => Ok(Err(AppendError::Conflict { log_id: input.log_id()?, hint: None })),
        2 => Ok(Err(AppendError::HigherVote(input.vote()?))),
        tag => Err(input.unknown_tag(tag)),
    })
}

pub(crate) fn encode_vote_request(request: &VoteRequest) -> Bytes {
    encode(VOTE_REQUEST_VERSION, &[&request.vote, &request.last_log_id, &request.leadership_transfer_from])
}

pub(crate) fn decode_vote_request(bytes: Bytes) -> Result<VoteRequest, DecodeError> {
    decode("vote request", bytes, VOTE_REQUEST_VERSION, |input| {
        let vote = input.vote()?;
        let last_log_id = input.optional_log_id()?;
        let leadership_transfer_from = input.flag()?.then(|| input.vote()).transpose()?;

        Ok(VoteRequest { vote, last_log_id, leadership_transfer_from })
    })
}

pub(crate) fn encode_vote_response(response: &VoteResponse) -> Bytes {
    encode(VERSION, &[&response.vote, &u8::from(response.vote_granted), &response.last_log_id])
}

pub(crate) fn decode_vote_response(bytes: Bytes) -> Result<VoteResponse, DecodeError> {
    decode("vote response", bytes, VERSION, |input| {
        let (vote, vote_granted) = (input.vote()?, input.flag()?);
        Ok(VoteResponse { vote, vote_granted, last_log_id: input.optional_log_id()? })
    })
}

pub(crate) fn encode_leader_transfer(request: &TransferRequest) -> Bytes {
    encode(VERSION, &[request.from_leader(), request.to_node_id(), &request.last_log_id().copied()])
}

pub(crate) fn decode_leader_transfer(bytes: Bytes) -> Result<TransferRequest, DecodeError> {
    decode("transfer request", bytes, VERSION, |input| {
        Ok(TransferRequest::new(input.vote()?, input.voter()?, input.optional_log_id()?))
    })
}

pub(crate) fn encode_transfer_response(response: &TransferResponse) -> Bytes {
    match response {
        Ok(()) => encode(VERSION, &[&0_u8]),
        Err(VoteChanged { expected, actual }) => encode(VERSION, &[&1_u8, expected, actual]),
        Err(LogNotFlushed { expected, actual }) => encode(VERSION, &[&2_u8, expected, actual]),
    }
}

pub(crate) fn decode_transfer_response(bytes: Bytes) -> Result<TransferResponse, DecodeError> {
    decode("transfer response", bytes, VERSION, |input| match input.u8()? {
        0 => Ok(Ok(())),
        1 => Ok(Err(VoteChanged { expected: input.vote()?, actual: input.vote()? })),
        2 => Ok(Err(LogNotFlushed { expected: input.optional_log_id()?, actual: input.optional_log_id()? })),
        tag => Err(input.unknown_tag(tag)),
    })
}
