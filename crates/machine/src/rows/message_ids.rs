//! One row per page of the message ids in a topic's deduplication window. The ids are numbered consecutively, and a
//! page covers a fixed range of numbers.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::{MessageIdRecord, MessageIds};
use serde::{Deserialize, Serialize};

/// Ids per page. At up to 75 bytes each, the row stays well within 64 KiB. Ids are added to the last page and removed
/// from the first, so a checkpoint writes few rows.
pub(crate) const IDS_PER_PAGE: u64 = 512;

/// The consecutive ids of one page, with the number of the first.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) first: u64,
    pub(crate) ids: Vec<MessageIdRecord>,
}

/// Encodes the page with this number; `None` if it is empty.
pub(crate) fn encode(ids: &MessageIds, page: u64) -> Option<Vec<u8>> {
    let begin = page.checked_mul(IDS_PER_PAGE)?;
    let (first, ids) = ids.range(begin, begin.saturating_add(IDS_PER_PAGE));
    (!ids.is_empty()).then(|| encode_row(&Page { first, ids }))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Page, DecodeError> {
    decode_row(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::KeyHash;
    use quorate_types::{LogId, Millis};

    fn remembered(n: u64) -> MessageIdRecord {
        let log_id = LogId { term: u64::MAX, index: u64::MAX - n };
        MessageIdRecord {
            id: KeyHash::of(&n.to_le_bytes()),
            stored_at: Millis::new(u64::MAX - 1),
            offset: u64::MAX - n,
            routed: u32::MAX,
            log_id,
        }
    }

    fn ids(count: u64) -> MessageIds {
        let mut ids = MessageIds::with_numbers((IDS_PER_PAGE - 2, 0));
        (0..count).for_each(|n| {
            ids.push(remembered(n));
        });
        ids
    }

    #[test]
    fn round_trip() {
        let ids = ids(4);
        let decoded = |page| decode(&encode(&ids, page).unwrap()).unwrap();
        let first = Page { first: IDS_PER_PAGE - 2, ids: vec![remembered(0), remembered(1)] };
        assert_eq!(decoded(0), first);
        assert_eq!(decoded(1), Page { first: IDS_PER_PAGE, ids: vec![remembered(2), remembered(3)] });
        assert_eq!(encode(&ids, 2), None);
        let mut loaded = MessageIds::with_numbers(ids.numbers());
        assert!(loaded.load(0, first) && loaded.load(1, decoded(1)) && loaded.is_complete());
        assert_eq!(loaded, ids);
    }

    #[test]
    fn full_page_fits_in_a_row() {
        assert!(encode(&ids(2 * IDS_PER_PAGE), 1).unwrap().len() <= 64 << 10);
    }
}
