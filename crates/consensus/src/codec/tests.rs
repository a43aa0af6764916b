//! Tests that every format round-trips, and that malformed input is refused without a panic.

use super::*;
use crate::type_config::{Entry, EntryData, Payload, SnapshotMeta, StoredMembership, Vote};
use bytes::Bytes;
use openraft::raft::{AppendError, TransferLeaderError};
use proptest::collection::vec;
use proptest::prelude::*;
use quorate_fuzz::Source;
use quorate_types::Voter;
use std::fmt::Debug;

/// Turns a generator of the fuzz targets into a strategy.
fn generated<T: Debug>(generate: fn(&mut Source<'_>) -> T) -> impl Strategy<Value = T> {
    vec(any::<u8>(), 256).prop_map(move |bytes| generate(&mut Source::new(&bytes)))
}

fn appends() -> impl Strategy<Value = AppendRequest> {
    let entries = vec((generated(fuzz::log_id), generated(fuzz::payload)), 0..5);
    (
        generated(fuzz::vote),
        prop::option::of(generated(fuzz::log_id)),
        prop::option::of(generated(fuzz::log_id)),
        entries,
    )
        .prop_map(|(vote, prev_log_id, leader_commit, entries)| AppendRequest {
            vote,
            prev_log_id,
            leader_commit,
            entries: entries.into_iter().map(|(log_id, payload)| Entry { log_id, payload }).collect(),
        })
}

/// Asserts that truncated or extended input is refused, and that no flipped byte makes the decoder panic.
fn assert_damage_is_refused<T: Debug>(bytes: &Bytes, decode: impl Fn(Bytes) -> Result<T, DecodeError>) {
    for len in 0..bytes.len() {
        assert!(
            decode(bytes.slice(..len)).is_err(),
            "a prefix of {len} of {} bytes was accepted",
            bytes.len()
        );
    }
    let mut longer = bytes.to_vec();
    longer.push(0);
    assert!(decode(longer.into()).is_err(), "a trailing byte was accepted");
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 0xFF;
        let _either = decode(flipped.into());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn payload_round_trips(payload in generated(fuzz::payload)) {
        let (bytes, block) = encode_payload(&payload);
        prop_assert_eq!(decode_payload(bytes, block).unwrap(), payload);
    }

    #[test]
    fn append_request_round_trips_and_damage_is_refused(request in appends()) {
        let bytes = encode_append(&request).concat();
        let read = decode_append(bytes.clone()).unwrap();
        prop_assert_eq!(read.vote, request.vote);
        prop_assert_eq!(read.prev_log_id, request.prev_log_id);
        prop_assert_eq!(read.leader_commit, request.leader_commit);
        prop_assert_eq!(read.entries, request.entries);
        assert_damage_is_refused(&bytes, decode_append);
    }

    #[test]
    fn vote_messages_round_trip(
        vote in generated(fuzz::vote),
        last in prop::option::of(generated(fuzz::log_id)),
        granted in any::<bool>(),
        transfer_from in prop::option::of(generated(fuzz::vote)),
    ) {
        let bytes = Bytes::from(encode_vote(&vote));
        prop_assert_eq!(decode_vote(bytes.clone()).unwrap(), vote);
        assert_damage_is_refused(&bytes, decode_vote);

        let mut request = VoteRequest::new(vote, last);
        request.leadership_transfer_from = transfer_from;
        let bytes = encode_vote_request(&request);
        prop_assert_eq!(decode_vote_request(bytes.clone()).unwrap(), request);
        assert_damage_is_refused(&bytes, decode_vote_request);

        let response = VoteResponse::new(vote, last, granted);
        let bytes = encode_vote_response(&response);
        prop_assert_eq!(decode_vote_response(bytes.clone()).unwrap(), response);
        assert_damage_is_refused(&bytes, decode_vote_response);
    }

    #[test]
    fn append_responses_round_trip(
        vote in generated(fuzz::vote), at in generated(fuzz::log_id), some in any::<bool>()
    ) {
        for answer in [
            Ok(some.then_some(at)),
            Err(AppendError::Conflict { log_id: at, hint: None }),
            Err(AppendError::HigherVote(vote)),
        ] {
            let bytes = encode_append_response(&answer);
            prop_assert_eq!(decode_append_response(bytes.clone()).unwrap(), answer);
            assert_damage_is_refused(&bytes, decode_append_response);
        }
    }

    #[test]
    fn transfer_messages_round_trip(
        from in generated(fuzz::vote),
        actual in generated(fuzz::vote),
        to in generated(fuzz::voter),
        last in prop::option::of(generated(fuzz::log_id)),
    ) {
        let request = TransferRequest::new(from, to, last);
        let bytes = encode_leader_transfer(&request);
        prop_assert_eq!(decode_leader_transfer(bytes.clone()).unwrap(), request);
        assert_damage_is_refused(&bytes, decode_leader_transfer);
        for answer in [
            Ok(()),
            Err(TransferLeaderError::VoteChanged { expected: from, actual }),
            Err(TransferLeaderError::LogNotFlushed { expected: last, actual: None }),
        ] {
            let bytes = encode_transfer_response(&answer);
            prop_assert_eq!(decode_transfer_response(bytes.clone()).unwrap(), answer);
            assert_damage_is_refused(&bytes, decode_transfer_response);
        }
    }

    #[test]
    fn snapshot_metadata_round_trips(
        last in prop::option::of(generated(fuzz::log_id)),
        at in prop::option::of(generated(fuzz::log_id)),
        membership in generated(fuzz::membership),
    ) {
        let meta = SnapshotMeta { last_log_id: last, last_membership: StoredMembership::new(at, membership) };
        let bytes = Bytes::from(encode_snapshot_meta(&meta));
        prop_assert_eq!(decode_snapshot_meta(bytes.clone()).unwrap(), meta);
        assert_damage_is_refused(&bytes, decode_snapshot_meta);
    }

    #[test]
    fn garbage_never_panics(bytes in vec(any::<u8>(), 0..120)) {
        let bytes = Bytes::from(bytes);
        let _either = decode_append(bytes.clone());
        let _either = decode_snapshot_meta(bytes.clone());
        let _either = decode_payload(bytes.clone(), true);
        let _either = decode_vote_request(bytes);
    }
}

#[test]
fn batch_is_encoded_and_decoded_without_a_copy() {
    let batch = Bytes::from(vec![1_u8; 1 << 16]);
    let (bytes, block) = encode_payload(&Payload::Normal(EntryData::new(batch.clone(), true)));
    assert!(block);
    assert_eq!(bytes.as_ptr(), batch.as_ptr());
    assert_eq!(extract_batch(bytes).unwrap().as_ptr(), batch.as_ptr());
}

#[test]
fn count_beyond_the_input_is_refused_before_allocating() {
    // The count says 2^32 - 1 entries, but none follows.
    let mut bytes = encode_append(&AppendRequest {
        vote: Vote::new(1, Voter::from(1)),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    })
    .concat()
    .to_vec();
    let len = bytes.len();
    bytes[len - 4..].fill(0xFF);
    assert_eq!(decode_append(bytes.into()).unwrap_err(), DecodeError::Truncated("append request"));
}

#[test]
fn entry_is_replicated_with_its_block_although_the_leader_has_dropped_it() {
    for block in ["", "messages"] {
        let bytes =
            quorate_machine::entry::encode_parts(Default::default(), &[], &[Bytes::from(block).into()]);
        let record = quorate_storage::Record { id: Default::default(), has_block: false, bytes };

        let (_, has_block) = encode_payload(&decode_entry(record).unwrap().payload);
        assert_eq!(has_block, !block.is_empty());
    }
}
