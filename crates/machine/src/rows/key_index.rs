//! One row per page of a compacted topic's key index. A page lists the messages in a fixed range of offsets that are
//! the newest of their key.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::{KeyIndex, LatestEntry};

/// Offsets per page. In the worst case each has an index entry of up to 23 bytes, so the row stays within 64 KiB. A
/// publish rewrites the pages of its own offsets and of the messages that it supersedes.
pub(crate) const OFFSETS_PER_PAGE: u64 = 1_024;

/// Encodes the page with this number; `None` if it is empty.
pub(crate) fn encode(index: &KeyIndex, page: u64) -> Option<Vec<u8>> {
    let begin = page.checked_mul(OFFSETS_PER_PAGE)?;
    let row: Vec<(u16, LatestEntry)> = index
        .range(begin, begin.saturating_add(OFFSETS_PER_PAGE))
        .filter_map(|(offset, entry)| Some((u16::try_from(offset - begin).ok()?, entry)))
        .collect();
    (!row.is_empty()).then(|| encode_row(&row))
}

/// Decodes a page. The offsets are relative to the start of the page.
pub(crate) fn decode(bytes: &[u8]) -> Result<Vec<(u16, LatestEntry)>, DecodeError> {
    decode_row(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::KeyHash;

    #[test]
    fn full_page_survives_the_round_trip_and_fits_in_a_row() {
        let mut index = KeyIndex::default();
        let of = |offset: u64| LatestEntry {
            key: KeyHash::of(&offset.to_le_bytes()),
            tombstone: offset.is_multiple_of(3),
        };
        for offset in OFFSETS_PER_PAGE - 1..3 * OFFSETS_PER_PAGE {
            index.insert(offset, of(offset));
        }
        let first = decode(&encode(&index, 0).unwrap()).unwrap();
        assert_eq!(first, [(1_023, of(OFFSETS_PER_PAGE - 1))]);
        let bytes = encode(&index, 1).unwrap();
        assert!(bytes.len() <= 64 << 10);
        let second = decode(&bytes).unwrap();
        assert_eq!((second.len(), second[5]), (1_024, (5, of(OFFSETS_PER_PAGE + 5))));
        assert_eq!(encode(&index, 3), None);
    }
}
