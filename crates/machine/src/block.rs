//! The *entry block*: the payloads of one log entry.
//!
//! ```text
//! block = { [stored size u32][body] }
//! ```
//! A *body* is one encoded message, and is opaque here. Its *stored size* is little-endian, and includes its own four bytes.
//!
//! A *fragment* is any number of consecutive messages in this form, so it can be copied or read without the rest of its block.
//! The fragment of a publish is encoded once, on the publisher's node. The leader concatenates such fragments.

use bytes::{BufMut, Bytes, BytesMut};
use quorate_types::Parts;
use thiserror::Error;

const SIZE_BYTES: usize = 4;

/// The shortest block that is marked as lost. No message has the stored size 0.
pub(crate) const LOST: &[u8] = &[0; SIZE_BYTES];

/// A block is malformed, or does not contain the requested messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the block is missing {missing} of the requested messages")]
pub struct BlockError {
    /// Number of missing messages.
    pub missing: u32,
}

/// Whether all messages of this block or fragment were declared lost during a cluster recovery. The state still refers to them.
pub fn is_lost(block: &[u8]) -> bool {
    !block.is_empty() && block.iter().all(|byte| *byte == 0)
}

/// Encodes messages as a fragment.
pub fn fragment(bodies: &[impl AsRef<[u8]>]) -> Bytes {
    let mut fragment = BytesMut::new();
    append_fragment(&mut fragment, bodies);
    fragment.freeze()
}

/// Appends messages to a block. Each is copied only once if `block` has enough capacity.
///
/// A message must be smaller than 4 GiB, or its size is wrong. Callers enforce a much lower limit.
pub fn append_fragment(block: &mut BytesMut, bodies: &[impl AsRef<[u8]>]) {
    block.reserve(fragment_bytes(bodies.len(), bodies.iter().map(|body| body.as_ref().len()).sum()));

    for body in bodies {
        block.put_u32_le(stored_size(body.as_ref()));
        block.put_slice(body.as_ref());
    }
}

/// Like [`append_fragment`], but large messages are referenced instead of copied.
pub fn append_fragment_in_parts(block: &mut Parts, bodies: &[Bytes]) {
    block.inline().reserve(fragment_bytes(bodies.len(), 0));

    for body in bodies {
        block.inline().put_u32_le(stored_size(body));
        block.put(body);
    }
}

/// The length of a fragment with `count` bodies whose total size is `bytes`.
pub fn fragment_bytes(count: usize, bytes: usize) -> usize {
    SIZE_BYTES * count + bytes
}

/// Returns `count` bodies from the byte position `start` on. They share the block's memory.
///
/// # Errors
/// [`BlockError`] if the block is malformed or has too few bodies.
pub fn bodies(block: &Bytes, start: u32, count: u32) -> Result<Vec<Bytes>, BlockError> {
    let fragment = block.get(start as usize..).unwrap_or_default();

    let mut bodies = Vec::with_capacity((count as usize).min(fragment.len() / size_of::<Bytes>()));
    bodies.extend(all_bodies(fragment).take(count as usize).map(|body| block.slice_ref(body)));

    let missing = count - u32::try_from(bodies.len()).unwrap_or(count);
    if missing == 0 { Ok(bodies) } else { Err(BlockError { missing }) }
}

/// Iterates over the bodies of a fragment. Stops at malformed bytes.
pub fn all_bodies(mut fragment: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || {
        let size = u32::from_le_bytes(*fragment.first_chunk()?) as usize;
        let body = fragment.get(SIZE_BYTES..size)?;

        fragment = &fragment[size..];
        Some(body)
    })
}

/// The bytes that a message takes in a block.
pub(crate) fn stored_size(body: &[u8]) -> u32 {
    u32::try_from(fragment_bytes(1, body.len())).unwrap_or(u32::MAX)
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
        let all = bodies(&block, 0, 4).unwrap();
        assert_eq!(all, [&b"a"[..], b"", b"ccc", b"dd"]);
        assert_eq!(bodies(&block, 9, 2).unwrap(), [&b"ccc"[..], b"dd"]);
        assert_eq!(bodies(&block, 16, 2), Err(BlockError { missing: 1 }));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_cause_a_panic(bytes: Vec<u8>, at: u32, count in 0u32..100) {
            let bytes: Bytes = bytes.into();
            let _ = bodies(&bytes, at % 64, count);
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
        fn bodies_survive_the_round_trip(parts: Vec<Vec<u8>>) {
            let count = u32::try_from(parts.len()).unwrap();
            prop_assert_eq!(bodies(&fragment(&parts), 0, count).unwrap(), parts);
        }
    }
}
