//! The encoding of the metadata that accompanies the rows of a snapshot or checkpoint:
//! `[version u8][last log id?][membership's log id?][membership]`. The state machine's version is in the rows.

use super::membership::{get_membership, put_membership};
use super::vote::{get_log_id_option, put_log_id_option};
use super::{DecodeError, Input};
use crate::type_config::{SnapshotMeta, StoredMembership};
use bytes::{BufMut, Bytes};

const VERSION: u8 = 1;

/// Encodes a snapshot's metadata.
pub(crate) fn encode_snapshot_meta(meta: &SnapshotMeta) -> Vec<u8> {
    let mut out = Vec::with_capacity(160);
    out.put_u8(VERSION);
    put_log_id_option(&mut out, meta.last_log_id.as_ref());
    put_log_id_option(&mut out, meta.last_membership.log_id().as_ref());
    put_membership(&mut out, meta.last_membership.membership());
    out
}

/// Decodes the output of [`encode_snapshot_meta`].
///
/// # Errors
/// If the bytes are malformed.
pub(crate) fn decode_snapshot_meta(bytes: Bytes) -> Result<SnapshotMeta, DecodeError> {
    let mut input = Input::versioned("snapshot metadata", bytes, VERSION)?;
    let last_log_id = get_log_id_option(&mut input)?;
    let membership_id = get_log_id_option(&mut input)?;
    let membership = get_membership(&mut input)?;
    input.end()?;
    Ok(SnapshotMeta { last_log_id, last_membership: StoredMembership::new(membership_id, membership) })
}
