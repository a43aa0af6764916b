//! The encoding of the metadata that accompanies the rows of a snapshot or checkpoint:
//! `[version u8][last log id?][membership's log id?][membership]`. The state machine's version is in the rows.

use super::membership::get_membership;
use super::{DecodeError, decode, encode};
use crate::type_config::{SnapshotMeta, StoredMembership};
use bytes::Bytes;

const VERSION: u8 = 1;

/// Encodes a snapshot's metadata.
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
        let last_membership = StoredMembership::new(input.optional_log_id()?, get_membership(input)?);
        Ok(SnapshotMeta { last_log_id, last_membership })
    })
}
