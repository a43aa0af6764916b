//! The formats that are used both on disk and on the wire: the payload of a Raft entry, a vote, and the metadata of a
//! snapshot.
//!
//! A first byte below [`TAG_MIN`] is the version byte of a batch in the state machine's encoding. A batch
//! therefore needs no prefix, and its messages are never copied to add one. Higher values are the tags
//! defined in this file.

use super::{DecodeError, Input, decode, encode};
use crate::type_config::{Entry, EntryData, Payload, SnapshotMeta, StoredMembership, Vote, raft_log_id};
use bytes::Bytes;
use quorate_machine::entry;
use quorate_storage::Record;

/// The format version of votes and of snapshot metadata.
const VERSION: u8 = 1;

/// The lowest tag. The state machine's entry versions must stay below this value.
const TAG_MIN: u8 = 0xF0;
/// Tag of the blank entry that a new leader appends first.
const BLANK: u8 = 0xF0;
/// Tag of a membership entry. It also serves as the version byte of that format.
const MEMBERSHIP: u8 = 0xF1;
/// Tag for application data that is empty or begins with a reserved byte. Real batches never need it.
const ESCAPED: u8 = 0xF2;

/// Encodes a Raft payload. Also returns whether the entry has a block, that is, contains user messages.
pub(crate) fn encode_payload(payload: &Payload) -> (Bytes, bool) {
    match payload {
        Payload::Blank => (Bytes::from_static(&[BLANK]), false),
        Payload::Membership(membership) => (encode(MEMBERSHIP, &[membership]), false),
        Payload::Normal(data) if data.bytes.first().is_some_and(|first| *first < TAG_MIN) => {
            (data.bytes.clone(), data.has_block)
        }
        Payload::Normal(data) => ([&[ESCAPED], &data.bytes[..]].concat().into(), data.has_block),
    }
}

/// Decodes the output of [`encode_payload`] without copying a batch.
///
/// # Errors
/// If the bytes are malformed.
pub(crate) fn decode_payload(bytes: Bytes, has_block: bool) -> Result<Payload, DecodeError> {
    match bytes.first() {
        None => Err(DecodeError::Truncated("entry")),
        Some(first) if *first < TAG_MIN => Ok(Payload::Normal(EntryData::new(bytes, has_block))),
        Some(&BLANK) if bytes.len() == 1 => Ok(Payload::Blank),
        Some(&BLANK) => Err(DecodeError::Trailing { what: "blank entry", bytes: bytes.len() - 1 }),
        Some(&MEMBERSHIP) => {
            decode("membership entry", bytes, MEMBERSHIP, Input::membership).map(Payload::Membership)
        }
        Some(&ESCAPED) => Ok(Payload::Normal(EntryData::new(bytes.slice(1..), has_block))),
        Some(tag) => Err(DecodeError::UnknownTag { what: "entry", found: *tag }),
    }
}

/// Converts a log record to an openraft entry.
///
/// # Errors
/// If the record's bytes are malformed.
pub(crate) fn decode_entry(record: Record) -> Result<Entry, DecodeError> {
    // This replica may have dropped the block. A follower that receives the entry needs it until it has caught up.
    let has_block = record.has_block || entry::block_of(&record.bytes).is_some_and(|block| !block.is_empty());

    Ok(Entry { log_id: raft_log_id(record.id), payload: decode_payload(record.bytes, has_block)? })
}

/// Returns the batch in an entry's bytes without copying, or `None` for a blank, membership or malformed entry.
pub(crate) fn extract_batch(bytes: Bytes) -> Option<Bytes> {
    match decode_payload(bytes, false) {
        Ok(Payload::Normal(data)) => Some(data.bytes),
        Ok(Payload::Blank | Payload::Membership(_)) | Err(_) => None,
    }
}

/// Encodes a vote: `[version u8][term u64][node u64][incarnation u64][committed u8]`.
pub(crate) fn encode_vote(vote: &Vote) -> Vec<u8> {
    encode(VERSION, &[vote]).into()
}

/// Decodes the output of [`encode_vote`].
///
/// # Errors
/// If the bytes are malformed.
pub(crate) fn decode_vote(bytes: Bytes) -> Result<Vote, DecodeError> {
    decode("vote", bytes, VERSION, Input::vote)
}

/// Encodes the metadata that accompanies the rows of a snapshot or checkpoint:
/// `[version u8][last log id?][membership's log id?][membership]`, where `?` marks an optional value. The state
/// machine's version is in the rows.
pub(crate) fn encode_snapshot_meta(meta: &SnapshotMeta) -> Vec<u8> {
    let stored = &meta.last_membership;
    encode(VERSION, &[&meta.last_log_id, stored.log_id(), stored.membership()]).into()
}

/// Decodes the output of [`encode_snapshot_meta`].
///
/// # Errors
/// If the bytes are malformed.
pub(crate) fn decode_snapshot_meta(bytes: Bytes) -> Result<SnapshotMeta, DecodeError> {
    decode("snapshot metadata", bytes, VERSION, |input| {
        let last_log_id = input.optional_log_id()?;
        let last_membership = StoredMembership::new(input.optional_log_id()?, input.membership()?);
        Ok(SnapshotMeta { last_log_id, last_membership })
    })
}
