//! The key layout of the row store, and the splitting of a large row into several values (*parts*).
//!
//! All keys of a group share a prefix. Rows are stored under a generation number, which changes when a
//! snapshot is installed.

use super::VALUE_BYTES_MAX;
use crate::envelope::ENVELOPE_LEN;
use quorate_types::GroupId;

/// Maximum bytes of a row in one value. The rest of the value limit is reserved for the version, the checksum, the part
/// count and the length.
const PART_BYTES_MAX: usize = VALUE_BYTES_MAX - ENVELOPE_LEN - 16;

// The first byte of a key: either a key of a group or a key of the store as a whole.
const GROUP: u8 = b'g';
const META: u8 = b'm';

/// All keys and key range bounds, except the keys of state machine rows, which [`row_key`] builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// Records whether the store is complete or is being rebuilt. A store without this key is rebuilt, unless the data
    /// directory is new.
    Complete,
    /// The checkpoint metadata of a group: its last applied entry and its generation.
    Applied(GroupId),
    /// Records that the block (the message payloads) of the entry with this index is still needed.
    LiveBlock(GroupId, u64),
    /// Records that the group is being removed.
    Removed(GroupId),
    /// The lower bound of the rows of a generation.
    Rows(GroupId, u64),
    /// The upper bound of the keys of a group.
    GroupEnd(GroupId),
    /// The lower bound of the keys of a group.
    GroupStart(GroupId),
}

impl Key {
    pub(crate) fn encode(self) -> Vec<u8> {
        let group_key = |group: GroupId, tag: u8, rest: &[u8]| {
            [&[GROUP][..], &group.get().to_be_bytes(), &[tag], rest].concat()
        };
        match self {
            Self::Complete => [&[META][..], b"complete"].concat(),
            Self::GroupStart(group) => group_key(group, 0, &[]),
            Self::Applied(group) => group_key(group, b'a', &[]),
            Self::LiveBlock(group, index) => group_key(group, b'p', &index.to_be_bytes()),
            Self::Rows(group, generation) => group_key(group, b'r', &generation.to_be_bytes()),
            Self::Removed(group) => group_key(group, b'x', &[]),
            Self::GroupEnd(group) => group_key(group, u8::MAX, &[]),
        }
    }

    /// Returns the group that an encoded key belongs to, if any.
    pub(crate) fn group_of(key: &[u8]) -> Option<GroupId> {
        let (tag, rest) = key.split_first()?;
        let (group, _) = rest.split_first_chunk::<8>()?;
        (*tag == GROUP).then(|| GroupId::new(u64::from_be_bytes(*group)))
    }

    /// Returns the lower and upper bounds of the keys of all groups.
    pub(crate) fn all_groups() -> (Vec<u8>, Vec<u8>) {
        (vec![GROUP], vec![GROUP + 1])
    }

    /// Returns the entry index in an encoded [`Key::LiveBlock`].
    pub(crate) fn index_of(key: &[u8]) -> Option<u64> {
        let (_, index) = key.split_last_chunk::<8>()?;
        Some(u64::from_be_bytes(*index))
    }
}

/// Builds the key of one part of a row. These keys sort by row key and then by part number. Zero bytes in the row key
/// are escaped and two zero bytes terminate it, so no encoded row key is a prefix of another.
pub(crate) fn row_key(group: GroupId, generation: u64, row: &[u8], part: u16) -> Vec<u8> {
    let mut key = Key::Rows(group, generation).encode();
    // At worst every byte is escaped. The terminator and the part number take four more.
    key.reserve_exact(2 * row.len() + 4);
    for byte in row {
        key.push(*byte);
        if *byte == 0 {
            key.push(u8::MAX);
        }
    }
    key.extend_from_slice(&[0, 0]);
    key.extend_from_slice(&part.to_be_bytes());
    key
}

/// The inverse of [`row_key`]: returns the row key and the part number.
pub(crate) fn parse_row_key(group: GroupId, generation: u64, key: &[u8]) -> Option<(Vec<u8>, u16)> {
    let escaped = key.strip_prefix(Key::Rows(group, generation).encode().as_slice())?;
    let (escaped, part) = escaped.split_last_chunk::<2>()?;
    let escaped = escaped.strip_suffix(&[0, 0])?;
    let mut row = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter();
    while let Some(byte) = bytes.next() {
        row.push(*byte);
        if *byte == 0 && bytes.next() != Some(&u8::MAX) {
            return None;
        }
    }
    Some((row, u16::from_be_bytes(*part)))
}

/// Splits a row's value into parts that fit in the store. An empty value becomes one empty part.
pub(crate) fn parts_of(value: &[u8]) -> Vec<&[u8]> {
    if value.is_empty() { vec![value] } else { value.chunks(PART_BYTES_MAX).collect() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const G: GroupId = GroupId::new(7);

    proptest! {
        #[test]
        fn row_keys_preserve_order_and_round_trip(a: Vec<u8>, b: Vec<u8>, part: u16) {
            prop_assert_eq!(parse_row_key(G, 3, &row_key(G, 3, &a, part)), Some((a.clone(), part)));
            if a != b {
                prop_assert_eq!(a < b, row_key(G, 3, &a, u16::MAX) < row_key(G, 3, &b, 0));
            }
        }
    }

    #[test]
    fn the_keys_of_a_group_lie_between_its_bounds() {
        let keys = [
            Key::GroupStart(G),
            Key::Applied(G),
            Key::LiveBlock(G, 0),
            Key::LiveBlock(G, u64::MAX),
            Key::Rows(G, 0),
            Key::Removed(G),
            Key::GroupEnd(G),
            Key::GroupStart(GroupId::new(8)),
        ];
        assert!(keys.windows(2).all(|pair| pair[0].encode() < pair[1].encode()));
        assert!(row_key(G, u64::MAX, &[255; 9], 9) < Key::Removed(G).encode());
        assert_eq!(Key::group_of(&Key::LiveBlock(G, 4).encode()), Some(G));
        assert_eq!(Key::index_of(&Key::LiveBlock(G, 4).encode()), Some(4));
        assert_eq!(Key::group_of(&Key::Complete.encode()), None);
    }
}
