//! The encoding of a Raft log entry: `[version u8][timestamp u64][ops_len u32][ops_checksum u32][ops][block]`. Numbers
//! are little-endian.
//!
//! The block holds the message payloads. It comes last and is not copied on decoding: a decoded batch shares the
//! entry's memory.
//!
//! The log has a checksum of the entire entry, so decoding does not verify `ops_checksum`. Recovery uses it to find out
//! whether the damage to an entry is confined to the block.

pub use super::{DecodeError, decode_envelope, decode_reply, encode_envelope, encode_reply};

use crate::op::batch::{Batch, Envelope};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_types::{Millis, Rope};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const VERSION: u8 = 16;
const CHECKSUM_START: usize = 13;
const HEADER_BYTES: usize = CHECKSUM_START + 4;
/// The maximum size of the encoded operations of one entry. Well above what a batch of 4 MiB needs.
const OPS_BYTES_MAX: usize = 64 << 20;

/// Encodes a batch.
pub fn encode(batch: &Batch) -> Bytes {
    encode_parts(batch.timestamp, &batch.ops, &[Rope::from(batch.block.clone())])
}

/// Encodes a batch whose block still consists of separate fragments. Copies the fragments straight into the entry's
/// buffer.
pub fn encode_parts(timestamp: Millis, ops: &[Envelope], fragments: &[Rope]) -> Bytes {
    let mut encoded = Vec::with_capacity(64 * ops.len() + 16);
    super::append(&mut encoded, &ops);
    let block_bytes: usize = fragments.iter().map(Rope::len).sum();
    let mut out = BytesMut::with_capacity(HEADER_BYTES + encoded.len() + block_bytes);
    out.put_u8(VERSION);
    out.put_u64_le(timestamp.get());
    out.put_u32_le(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
    out.put_slice(&checksum(timestamp, &encoded));
    out.put_slice(&encoded);
    fragments.iter().flat_map(Rope::parts).for_each(|part| out.put_slice(part));
    out.freeze()
}

/// Decodes a batch.
///
/// # Errors
/// [`DecodeError`] if the version is unsupported, or the header or the operations are malformed. The block is not
/// checked.
pub fn decode(bytes: Bytes) -> Result<Batch, DecodeError> {
    let (timestamp, ops_end) = header(&bytes)?;
    let ops: Vec<Envelope> = super::read(&bytes[HEADER_BYTES..ops_end])?;
    Ok(Batch { timestamp, ops, block: bytes.slice(ops_end..) })
}

/// Returns only the block, which shares the entry's memory. `None` if the header is malformed.
pub fn block_of(bytes: &Bytes) -> Option<Bytes> {
    header(bytes).ok().map(|(_, ops_end)| bytes.slice(ops_end..))
}

/// Returns a copy of a damaged entry in which the block is marked as lost (see [`crate::block::is_lost`]) and keeps its
/// length. `None` if the timestamp or the operations are damaged.
pub fn with_lost_block(damaged: &[u8]) -> Option<Bytes> {
    let (timestamp, ops_end) = header(damaged).ok()?;
    if damaged[CHECKSUM_START..HEADER_BYTES] != checksum(timestamp, &damaged[HEADER_BYTES..ops_end]) {
        return None;
    }
    let mut entry = damaged[..ops_end].to_vec();
    entry.resize(damaged.len(), 0);
    Some(entry.into())
}

/// An entry without operations whose block is marked as lost. Recovery puts it in place of a damaged entry that has
/// already been applied. It must never be applied itself.
pub fn lost_placeholder() -> Bytes {
    encode_parts(Millis::new(0), &[], &[Bytes::from_static(crate::block::LOST_PREFIX).into()])
}

fn checksum(timestamp: Millis, ops: &[u8]) -> [u8; 4] {
    let [a, b, c, d, ..] = xxh3_64_with_seed(ops, timestamp.get()).to_le_bytes();
    [a, b, c, d]
}

/// Parses the header. Returns the timestamp, and the byte position at which the operations end and the block begins.
fn header(bytes: &[u8]) -> Result<(Millis, usize), DecodeError> {
    let truncated = || DecodeError::Malformed("an entry is shorter than its header says".to_owned());
    let mut head = bytes.get(..CHECKSUM_START).ok_or_else(truncated)?;
    let (version, timestamp, len) = (head.get_u8(), head.get_u64_le(), head.get_u32_le() as usize);
    if version != VERSION {
        return Err(DecodeError::Version { found: version, known: VERSION });
    }
    let end = HEADER_BYTES + len;
    if len > OPS_BYTES_MAX || end > bytes.len() {
        return Err(truncated());
    }
    Ok((Millis::new(timestamp), end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Op, Origin};
    use proptest::prelude::*;
    use quorate_types::Parts;

    #[test]
    fn batch_survives_the_round_trip() {
        let ops = vec![Envelope { origin: Origin::Unnumbered, op: Op::Tick }];
        let batch = Batch { timestamp: Millis::new(77), ops, block: Bytes::from_static(b"block") };
        let bytes = encode(&batch);
        assert_eq!(header(&bytes).map(|(timestamp, _)| timestamp), Ok(Millis::new(77)));
        assert_eq!(block_of(&bytes).as_deref(), Some(&b"block"[..]));
        assert_eq!(decode(bytes), Ok(batch));
    }

    #[test]
    fn unsupported_version_is_reported_as_older_or_newer() {
        let error = |version| decode(vec![version; HEADER_BYTES].into()).unwrap_err().to_string();
        assert!(error(VERSION - 1).ends_with("run an older quorate"));
        assert!(error(VERSION + 1).ends_with("run a newer quorate"));
    }

    #[test]
    fn operations_are_recovered_only_if_the_damage_is_in_the_block() {
        let ops = vec![Envelope { origin: Origin::Unnumbered, op: Op::Tick }];
        let batch = Batch { timestamp: Millis::new(77), ops, block: crate::block::fragment(&["message"]) };
        let (intact, block_len) = (encode(&batch), batch.block.len());
        let expected = Batch { block: vec![0; block_len].into(), ..batch };
        assert!(crate::block::is_lost(&expected.block));
        for at in 0..intact.len() {
            let mut damaged = intact.to_vec();
            damaged[at] ^= 3;
            let kept = with_lost_block(&damaged).map(|bytes| decode(bytes).unwrap());
            assert_eq!(kept.as_ref(), (at >= intact.len() - block_len).then_some(&expected), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn block_in_parts_encodes_to_the_same_entry(
            sizes in proptest::collection::vec(proptest::collection::vec(0_usize..30, 0..4), 0..4)
        ) {
            let ropes: Vec<Rope> = sizes.iter().map(|sizes| {
                let mut parts = Parts::with_share_threshold(20);
                sizes.iter().for_each(|size| parts.put(&vec![7; *size].into()));
                parts.into()
            }).collect();
            let timestamp = Millis::new(77);
            let ops = vec![Envelope { origin: Origin::Unnumbered, op: Op::Tick }];
            let block = ropes.iter().flat_map(Rope::parts).flatten().copied().collect::<Vec<_>>().into();
            let bytes = encode_parts(timestamp, &ops, &ropes);
            prop_assert_eq!(bytes, encode(&Batch { timestamp, ops, block }));
        }

        #[test]
        fn arbitrary_bytes_do_not_cause_a_panic(mut bytes: Vec<u8>) {
            let _ = decode(bytes.clone().into());
            bytes.insert(0, VERSION);
            let _ = decode(bytes.into());
        }
    }
}
