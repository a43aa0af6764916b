//! The *entry block*: the payloads of one log entry. It is a concatenation of self-describing *fragments*:
//! one per publish, or per range of messages that compaction or a restore has copied.
//!
//! ```text
//! fragment = [total length u32][count u32][count × end u32, relative to the start of the first body][bodies]
//! ```
//! All numbers are little-endian. A *body* is one encoded message, and is opaque here. The fragment of a publish is
//! encoded once, on the publisher's node. The leader concatenates such fragments.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::Parts;
use std::ops::Range;
use thiserror::Error;

const HEADER_BYTES: usize = 8;
const END_BYTES: usize = 4;
/// The prefix that marks a block as lost. No valid fragment begins with a zeroed header.
pub(crate) const LOST_PREFIX: &[u8] = &[0; HEADER_BYTES];

/// A block is malformed, or does not contain the requested messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BlockError {
    /// A fragment is truncated, or its lengths are inconsistent.
    #[error("the fragment at byte {at} of the block is malformed")]
    Malformed {
        /// The byte position of the fragment in the block.
        at: usize,
    },
    /// The block contains fewer messages than were requested.
    #[error("the block is missing {missing} of the requested messages")]
    Missing {
        /// Number of missing messages.
        missing: u32,
    },
}

/// Whether the messages of this block were declared lost during a cluster recovery. The state still refers to them.
pub fn is_lost(block: &[u8]) -> bool {
    block.starts_with(LOST_PREFIX)
}

/// Encodes the messages of one publish as a fragment.
pub fn fragment(bodies: &[impl AsRef<[u8]>]) -> Bytes {
    let mut fragment = BytesMut::new();
    append_fragment(&mut fragment, bodies);
    fragment.freeze()
}

/// Appends the fragment of one publish to a block. Each message is copied only once if `block` has enough capacity.
///
/// The fragment must be smaller than 4 GiB, or its header is wrong. Callers enforce a much lower limit.
pub fn append_fragment(block: &mut BytesMut, bodies: &[impl AsRef<[u8]>]) {
    let body_bytes = bodies.iter().map(|body| body.as_ref().len()).sum();
    block.reserve(fragment_bytes(bodies.len(), body_bytes));
    append_header(block, bodies, body_bytes);
    bodies.iter().for_each(|body| block.put_slice(body.as_ref()));
}

/// Like [`append_fragment`], but large messages are referenced instead of copied.
pub fn append_fragment_in_parts(block: &mut Parts, bodies: &[Bytes]) {
    block.inline().reserve(fragment_bytes(bodies.len(), 0));
    append_header(block.inline(), bodies, bodies.iter().map(Bytes::len).sum());
    bodies.iter().for_each(|body| block.put(body));
}

/// Appends the header and the table of end positions. `body_bytes` is the total size of the bodies.
fn append_header(block: &mut BytesMut, bodies: &[impl AsRef<[u8]>], body_bytes: usize) {
    let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    block.put_u32_le(to_u32(fragment_bytes(bodies.len(), body_bytes)));
    block.put_u32_le(to_u32(bodies.len()));
    let mut end = 0;
    for body in bodies {
        end += body.as_ref().len();
        block.put_u32_le(to_u32(end));
    }
}

/// The length of a fragment with `count` bodies whose total size is `bytes`.
pub fn fragment_bytes(count: usize, bytes: usize) -> usize {
    HEADER_BYTES + END_BYTES * count + bytes
}

/// Returns `count` bodies, after skipping `slot` bodies from the fragment at byte position `fragment`. Continues into
/// the following fragments if necessary. The bodies share the block's memory.
///
/// # Errors
/// [`BlockError`] if the block is malformed or has too few bodies.
pub fn bodies(block: &Bytes, fragment: u32, slot: u32, count: u32) -> Result<Vec<Bytes>, BlockError> {
    let (mut position, mut skip, mut remaining) = (fragment as usize, slot as usize, count as usize);
    let mut bodies = Vec::new();
    while remaining > 0 && position < block.len() {
        let view = FragmentView::at(block, position)?;
        let first = skip.min(view.count);
        let take = remaining.min(view.count - first);
        bodies.reserve(take);
        for i in first..first + take {
            let (from, to) = view.body(i).ok_or(BlockError::Malformed { at: position })?;
            bodies.push(block.slice(from..to));
        }
        skip -= first;
        remaining -= take;
        position = view.end;
    }
    check_none_missing(remaining)?;
    Ok(bodies)
}

/// Iterates over the bodies of all fragments. Stops at malformed bytes.
pub(crate) fn all_bodies(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let fragments =
        std::iter::successors(FragmentView::at(block, 0).ok(), |last| FragmentView::at(block, last.end).ok());
    let bodies = fragments.flat_map(|view| (0..view.count).map(move |index| view.body(index)));

    bodies.map_while(|body| body.and_then(|(from, to)| block.get(from..to)))
}

/// The byte range of the complete fragments that hold the first `slot + count` bodies, starting with the fragment at
/// byte position `fragment`.
///
/// # Errors
/// [`BlockError`] as for [`bodies`].
pub fn span(block: &Bytes, fragment: u32, slot: u32, count: u32) -> Result<Range<usize>, BlockError> {
    let begin = fragment as usize;
    let (mut position, mut remaining) = (begin, slot as usize + count as usize);
    while remaining > 0 && position < block.len() {
        let view = FragmentView::at(block, position)?;
        remaining = remaining.saturating_sub(view.count);
        position = view.end;
    }
    check_none_missing(remaining)?;
    Ok(begin..position)
}

fn check_none_missing(missing: usize) -> Result<(), BlockError> {
    let missing = u32::try_from(missing).unwrap_or(u32::MAX);
    if missing == 0 { Ok(()) } else { Err(BlockError::Missing { missing }) }
}

/// A fragment within a block. All positions are relative to the start of the block.
struct FragmentView<'a> {
    bytes: &'a [u8],
    /// Position of the table of end positions.
    table: usize,
    /// Position of the first body.
    start: usize,
    end: usize,
    count: usize,
}

impl<'a> FragmentView<'a> {
    fn at(block: &'a [u8], at: usize) -> Result<Self, BlockError> {
        let malformed = BlockError::Malformed { at };
        let total_bytes = read_u32(block, at).ok_or(malformed)?;
        let count = read_u32(block, at + END_BYTES).ok_or(malformed)?;
        let table = at + HEADER_BYTES;
        let start = count.checked_mul(END_BYTES).and_then(|t| table.checked_add(t)).ok_or(malformed)?;
        let end = at.checked_add(total_bytes).ok_or(malformed)?;
        if start > end || end > block.len() || count == 0 {
            return Err(malformed);
        }
        Ok(Self { bytes: block, table, start, end, count })
    }

    /// The start and end position of body number `i`; `None` if the table is malformed.
    fn body(&self, i: usize) -> Option<(usize, usize)> {
        let from = if i == 0 { 0 } else { read_u32(self.bytes, self.table + END_BYTES * (i - 1))? };
        let to = read_u32(self.bytes, self.table + END_BYTES * i)?;
        let (from, to) = (self.start + from, self.start + to);
        (from <= to && to <= self.end).then_some((from, to))
    }
}

fn read_u32(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn bodies_are_found_across_fragments() {
        let mut block = BytesMut::from(&fragment(&[&b"a"[..], b"", b"ccc"])[..]);
        append_fragment(&mut block, &[b"dd"]);
        let block = block.freeze();
        let all = bodies(&block, 0, 0, 4).unwrap();
        assert_eq!(all, [&b"a"[..], b"", b"ccc", b"dd"]);
        assert_eq!(bodies(&block, 0, 2, 2).unwrap(), [&b"ccc"[..], b"dd"]);
        assert_eq!(bodies(&block, 0, 3, 2), Err(BlockError::Missing { missing: 1 }));
    }

    #[test]
    fn span_covers_exactly_the_needed_fragments() {
        let parts: Vec<Bytes> = [3, 1, 2].map(|count| fragment(&vec![b"x"; count])).into_iter().collect();
        let block: Bytes = parts.concat().into();
        let ends: Vec<usize> = (1..=3).map(|n| parts[..n].iter().map(Bytes::len).sum()).collect();
        assert_eq!(span(&block, 0, 0, 3), Ok(0..ends[0]));
        assert_eq!(span(&block, 0, 2, 2), Ok(0..ends[1]));
        let second = u32::try_from(ends[0]).unwrap();
        assert_eq!(span(&block, second, 1, 1), Ok(ends[0]..ends[2]));
        assert_eq!(span(&block, second, 1, 3), Err(BlockError::Missing { missing: 1 }));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_cause_a_panic(bytes: Vec<u8>, at: u32, slot: u32, count in 0u32..100) {
            let bytes: Bytes = bytes.into();
            let _ = bodies(&bytes, at % 64, slot, count);
            let _ = span(&bytes, at % 64, slot, count);
        }

        #[test]
        fn fragment_in_parts_equals_contiguous_fragment(sizes in proptest::collection::vec(0usize..30, 0..9)) {
            let bodies: Vec<Bytes> = sizes.iter().map(|size| vec![7; *size].into()).collect();
            let mut parts = Parts::with_share_threshold(20);
            let mut contiguous = BytesMut::new();
            for bodies in [&bodies[..], &bodies[sizes.len() / 2..]] {
                append_fragment_in_parts(&mut parts, bodies);
                append_fragment(&mut contiguous, bodies);
            }
            prop_assert_eq!(parts.concat(), contiguous);
        }

        #[test]
        fn bodies_survive_the_round_trip(parts: Vec<Vec<u8>>, slot in 0usize..8) {
            let slot = slot.min(parts.len());
            let count = u32::try_from(parts.len() - slot).unwrap();
            let read = bodies(&fragment(&parts), 0, u32::try_from(slot).unwrap(), count).unwrap();
            prop_assert_eq!(read, parts[slot..].to_vec());
        }
    }
}
