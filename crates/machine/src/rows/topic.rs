//! The rows (key-value records of the state) that store a topic.
//!
//! One row has the topic's settings and counters. Each binding has a row of its own. The message ids and the
//! key index are split into pages of one row each. The blocks are in a [`PagedMap`](crate::paged::PagedMap),
//! which encodes its own rows.

use super::page_entries;
use crate::codec::{DecodeError, check_counters, decode_row, encode_row};
use crate::vhost::{KeyIndex, LatestEntry, MessageIdRecord, MessageIds};
use quorate_types::{Selector, simulation};
use serde::{Deserialize, Serialize};

/// Offsets per page of the key index. In the worst case each has an index entry of up to 23 bytes, so the row stays
/// within 64 KiB. A publish rewrites the pages of its own offsets and of the messages that it supersedes.
pub(crate) fn offsets_per_page() -> u64 {
    simulation::page_size(1_024)
}

/// Message ids per page. At up to 75 bytes each, the row stays well within 64 KiB. Ids are added to the last page and
/// removed from the first, so a checkpoint writes few rows.
pub(crate) fn ids_per_page() -> u64 {
    simulation::page_size(512)
}

/// The row of a binding. Each binding has its own, because a queue may have ten thousand, each with a 255-byte
/// filter and sixteen headers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BindingRow {
    pub(crate) selector: Selector,
    /// The first offset that the binding selects.
    pub(crate) from: u64,
    /// For a removed binding, the first offset that it no longer selects.
    pub(crate) until: Option<u64>,
}

/// A page of a compacted topic's key index: the messages in a fixed range of offsets that are the newest of their key.
/// The offsets are relative to the start of the page.
pub(crate) type KeyPage = Vec<(u16, LatestEntry)>;

/// A page of the message ids in a topic's deduplication window. The ids are numbered consecutively, and a page covers a
/// fixed range of numbers.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdPage {
    /// The number of the first id.
    pub(crate) first: u64,
    pub(crate) ids: Vec<MessageIdRecord>,
}

/// Encodes the page of the key index with this number; `None` if it is empty.
pub(crate) fn encode_key_page(index: &KeyIndex, page: u64) -> Option<Vec<u8>> {
    let begin = page.checked_mul(offsets_per_page())?;
    let row: KeyPage = page_entries(begin, index.range(begin, begin.saturating_add(offsets_per_page())));
    (!row.is_empty()).then(|| encode_row(&row))
}

/// Encodes the page of message ids with this number; `None` if it is empty.
pub(crate) fn encode_id_page(ids: &MessageIds, page: u64) -> Option<Vec<u8>> {
    let begin = page.checked_mul(ids_per_page())?;
    let (first, ids) = ids.range(begin, begin.saturating_add(ids_per_page()));
    (!ids.is_empty()).then(|| encode_row(&IdPage { first, ids }))
}

/// Decodes the offset of the first message that superseded one of a block's messages. In a compacted topic, a message
/// *supersedes* the previous one with its key. The offset has a row of its own, because most blocks have none.
pub(crate) fn decode_superseding_offset(bytes: &[u8]) -> Result<u64, DecodeError> {
    let superseding_offset = decode_row(bytes)?;
    check_counters(&[superseding_offset])?;
    Ok(superseding_offset)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::KeyHash;
    use quorate_types::message::Header;
    use quorate_types::{Filter, FilterKind, HeaderMatch, LogId, MatchRule, Millis};

    #[test]
    fn binding_round_trip() {
        let filter = Filter::parse("orders.*.packed").unwrap();
        let pairs = [Header::string("kind", &[0, 255]), Header::string("kind", &[])];
        let headers = HeaderMatch::new(MatchRule::Any, pairs).unwrap();
        for headers in [None, Some(headers)] {
            let selector = Selector { filter: filter.clone(), headers, arguments: Box::default() };
            let row = BindingRow { selector, from: 1 << 40, until: Some(1 << 41) };
            assert_eq!(decode_row(&encode_row(&row)), Ok(row));
        }
    }

    #[test]
    fn invalid_selector_is_refused() {
        let decode = |bytes: &[u8]| decode_row::<BindingRow>(bytes);
        let none: Option<u8> = None;
        assert!(decode(&encode_row(&("a\n", FilterKind::Pattern, none, "", 0u64, none))).is_err());
        assert!(decode(&encode_row(&("a.*", FilterKind::Pattern, none, "", 0u64, none))).is_ok());

        let with_header = |name: &str| {
            let condition = (MatchRule::All, vec![(name, vec![1u8])], Vec::<String>::new());
            decode(&encode_row(&(Filter::match_all(), Some(condition), "", 0u64, none)))
        };
        assert!(with_header("").is_err());
        assert!(with_header("k").is_ok());
    }

    #[test]
    fn superseded_round_trip() {
        assert_eq!(decode_superseding_offset(&encode_row(&(1u64 << 40))), Ok(1 << 40));
        assert!(decode_superseding_offset(&encode_row(&u64::MAX)).is_err());
    }

    #[test]
    fn full_key_page_survives_the_round_trip_and_fits_in_a_row() {
        let mut index = KeyIndex::default();
        let of = |offset: u64| LatestEntry {
            key: KeyHash::of(&offset.to_le_bytes()),
            tombstone: offset.is_multiple_of(3),
        };
        for offset in offsets_per_page() - 1..3 * offsets_per_page() {
            index.insert(offset, of(offset));
        }
        let first = decode_row::<KeyPage>(&encode_key_page(&index, 0).unwrap()).unwrap();
        assert_eq!(first, [(1_023, of(offsets_per_page() - 1))]);
        let bytes = encode_key_page(&index, 1).unwrap();
        assert!(bytes.len() <= 64 << 10);
        let second = decode_row::<KeyPage>(&bytes).unwrap();
        assert_eq!((second.len(), second[5]), (1_024, (5, of(offsets_per_page() + 5))));
        assert_eq!(encode_key_page(&index, 3), None);
    }

    fn remembered(n: u64) -> MessageIdRecord {
        let log_id = LogId { term: u64::MAX, index: u64::MAX - n };
        MessageIdRecord {
            ttl_ms: u32::MAX,
            id: KeyHash::of(&n.to_le_bytes()),
            stored_at: Millis::new(u64::MAX - 1),
            offset: u64::MAX - n,
            routed: u32::MAX,
            log_id,
        }
    }

    fn ids(count: u64) -> MessageIds {
        let mut ids = MessageIds::with_numbers((ids_per_page() - 2, 0));
        (0..count).for_each(|n| {
            ids.push(remembered(n));
        });
        ids
    }

    #[test]
    fn id_page_round_trip() {
        let ids = ids(4);
        let decoded = |page| decode_row::<IdPage>(&encode_id_page(&ids, page).unwrap()).unwrap();
        let first = IdPage { first: ids_per_page() - 2, ids: vec![remembered(0), remembered(1)] };
        assert_eq!(decoded(0), first);
        assert_eq!(decoded(1), IdPage { first: ids_per_page(), ids: vec![remembered(2), remembered(3)] });
        assert_eq!(encode_id_page(&ids, 2), None);
        let mut loaded = MessageIds::with_numbers(ids.numbers());
        assert!(loaded.load(0, first) && loaded.load(1, decoded(1)) && loaded.is_complete());
        assert_eq!(loaded, ids);
    }

    #[test]
    fn full_id_page_fits_in_a_row() {
        assert!(encode_id_page(&ids(2 * ids_per_page()), 1).unwrap().len() <= 64 << 10);
    }
}
