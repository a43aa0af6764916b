//! The encoding of a Raft log entry: `[version u8][timestamp u64][ops_len u32][ops_checksum u32][ops][checksums][block]`.
//! Numbers are little-endian.
//!
//! The block holds the message payloads. It comes last and is not copied on decoding: a decoded batch shares the
//! entry's memory.
//!
//! The log has a checksum of the entire entry, so decoding does not verify `ops_checksum`. Recovery uses it to find out
//! whether the damage to an entry is confined to the block.
//!
//! `checksums` has four bytes for each *chunk* of the block, so that a [part](BlockRead) can be read and verified alone.

pub use super::{DecodeError, decode_envelope, decode_reply, encode_envelope, encode_reply};

use crate::op::batch::{Batch, Envelope};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorate_types::{Millis, Rope};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const VERSION: u8 = 24;
const CHECKSUM_START: usize = 13;
const HEADER_BYTES: usize = CHECKSUM_START + 4;
/// The maximum size of the encoded operations of one entry. Well above what a batch of 4 MiB needs.
const OPS_BYTES_MAX: usize = 64 << 20;

/// One page of a disk. A read of one message takes this much more on average.
const CHUNK_BYTES: usize = 4 << 10;
const CHECKSUM_BYTES: usize = 4;

/// The ranges of an encoded entry that a reader needs for some bytes of its block.
#[derive(Clone, Debug)]
pub struct BlockRead {
    /// The checksums of the chunks, and the chunks.
    pub ranges: [Range<usize>; 2],
    wanted: Range<usize>,
}

impl BlockRead {
    /// `wanted` counts from the start of the block. `None` if the sizes contradict each other.
    pub fn new(entry_bytes: usize, block_bytes: usize, wanted: Range<usize>) -> Option<Self> {
        let block_start = entry_bytes.checked_sub(block_bytes).filter(|_| wanted.end <= block_bytes)?;
        let table_start = block_start.checked_sub(table_bytes(block_bytes))?;
        let first = wanted.start / CHUNK_BYTES;
        let end = wanted.end.div_ceil(CHUNK_BYTES);

        let checksums = table_start + first * CHECKSUM_BYTES..table_start + end * CHECKSUM_BYTES;
        let chunks = block_start + first * CHUNK_BYTES..entry_bytes.min(block_start + end * CHUNK_BYTES);
        Some(Self { ranges: [checksums, chunks], wanted })
    }

    /// Returns the wanted bytes from the contents of [`Self::ranges`]. `None` if those are damaged.
    pub fn verify<'a>(&self, checksums: &[u8], chunks: &'a [u8]) -> Option<&'a [u8]> {
        let expected = chunk_checksums(self.wanted.start / CHUNK_BYTES, chunks).flatten();
        let wanted = chunks.get(self.wanted.start % CHUNK_BYTES..)?.get(..self.wanted.len())?;

        expected.eq(checksums.iter().copied()).then_some(wanted)
    }
}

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
    let ops_end = HEADER_BYTES + encoded.len();
    let block_start = ops_end + table_bytes(block_bytes);

    let mut out = BytesMut::with_capacity(block_start + block_bytes);
    out.put_u8(VERSION);
    out.put_u64_le(timestamp.get());
    out.put_u32_le(u32::try_from(encoded.len()).unwrap_or(u32::MAX));
    out.put_slice(&checksum(timestamp.get(), &encoded));
    out.put_slice(&encoded);
    out.resize(block_start, 0);
    fragments.iter().flat_map(Rope::parts).for_each(|part| out.put_slice(part));

    let (head, block) = out.split_at_mut(block_start);
    let (places, _) = head[ops_end..].as_chunks_mut::<CHECKSUM_BYTES>();
    for (place, checksum) in places.iter_mut().zip(chunk_checksums(0, block)) {
        *place = checksum;
    }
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
    Ok(Batch { timestamp, ops, block: block_after(&bytes, ops_end) })
}

/// Returns only the block, which shares the entry's memory. `None` if the header is malformed.
pub fn block_of(bytes: &Bytes) -> Option<Bytes> {
    header(bytes).ok().map(|(_, ops_end)| block_after(bytes, ops_end))
}

/// Returns a copy of a damaged entry in which the block is marked as lost (see [`crate::block::is_lost`]) and keeps its
/// length. `None` if the timestamp or the operations are damaged.
pub fn with_lost_block(damaged: &[u8]) -> Option<Bytes> {
    let (timestamp, ops_end) = header(damaged).ok()?;
    if damaged[CHECKSUM_START..HEADER_BYTES] != checksum(timestamp.get(), &damaged[HEADER_BYTES..ops_end]) {
        return None;
    }
    let mut entry = damaged[..ops_end].to_vec();
    entry.resize(damaged.len(), 0);
    Some(entry.into())
}

/// An entry without operations whose block is marked as lost. Recovery puts it in place of a damaged entry that has
/// already been applied. It must never be applied itself.
pub fn lost_placeholder() -> Bytes {
    encode_parts(Millis::new(0), &[], &[Bytes::from_static(crate::block::LOST).into()])
}

fn checksum(seed: u64, bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let [a, b, c, d, ..] = xxh3_64_with_seed(bytes, seed).to_le_bytes();
    [a, b, c, d]
}

/// `first` is the number of the first chunk.
fn chunk_checksums(first: usize, chunks: &[u8]) -> impl Iterator<Item = [u8; CHECKSUM_BYTES]> {
    (first as u64..).zip(chunks.chunks(CHUNK_BYTES)).map(|(number, chunk)| checksum(number, chunk))
}

fn table_bytes(block_bytes: usize) -> usize {
    block_bytes.div_ceil(CHUNK_BYTES) * CHECKSUM_BYTES
}

fn block_after(entry: &Bytes, ops_end: usize) -> Bytes {
    let chunks = (entry.len() - ops_end).div_ceil(CHUNK_BYTES + CHECKSUM_BYTES);

    entry.slice(entry.len().min(ops_end + chunks * CHECKSUM_BYTES)..)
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
            assert_eq!(
                kept.as_ref(),
                (at >= intact.len() - block_len - CHECKSUM_BYTES).then_some(&expected),
                "byte {at}"
            );
        }
    }

    proptest! {
        #[test]
        fn part_of_a_block_is_returned_unless_its_bytes_are_damaged(
            lengths in [0_usize..9_000, 1_usize..9_000, 0_usize..9_000],
            damaged in any::<prop::sample::Index>(),
        ) {
            let block = Bytes::from_iter((0..=250).cycle().take(lengths.iter().sum()));
            let entry = encode_parts(Millis::new(1), &[], &[block.clone().into()]);
            prop_assert_eq!(block_of(&entry), Some(block.clone()));

            let wanted = lengths[0]..lengths[0] + lengths[1];
            let read = BlockRead::new(entry.len(), block.len(), wanted.clone()).unwrap();
            let [checksums, mut chunks] = read.ranges.clone().map(|range| entry[range].to_vec());
            prop_assert_eq!(read.verify(&checksums, &chunks), Some(&block[wanted]));
            prop_assert!(chunks.len() < lengths[1] + 2 * CHUNK_BYTES);

            *damaged.get_mut(&mut chunks) ^= 1;
            prop_assert_eq!(read.verify(&checksums, &chunks), None);
        }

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
