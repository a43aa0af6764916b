//! The rows (key-value records of the state) that store a queue.
//!
//! One row has the queue's settings and counters, and each consumer has a row of its
//! own. The leases are split into pages of one row each. The ready, delayed and dead
//! messages are each in a [`PagedMap`](crate::paged::PagedMap), which encodes its own rows.

use super::page_entries;
use crate::codec::encode_row;
use crate::message::counters::MessageCounters;
use crate::vhost::Lease;
use quorate_types::simulation;
use std::collections::BTreeMap;

/// Positions per page. In the worst case each is a separate lease of up to 100 bytes, so the row stays within 64 KiB.
pub(crate) fn positions_per_page() -> u64 {
    simulation::page_size(512)
}

/// The leases that begin in a fixed range of positions. The positions are relative to the start of the page.
pub(crate) type LeasePage = Vec<(u16, Lease)>;

/// Encodes the page of leases with this number; `None` if no lease begins in it.
pub(crate) fn encode_lease_page(leases: &BTreeMap<u64, Lease>, page: u64) -> Option<Vec<u8>> {
    let first = page.checked_mul(positions_per_page())?;
    let leases = leases.range(first..=first.saturating_add(positions_per_page() - 1));
    let row: LeasePage = page_entries(first, leases.map(|(position, lease)| (*position, *lease)));

    (!row.is_empty()).then(|| encode_row(&row))
}

/// Stores a queue's counters with zeros for ready, leased, delayed and dead messages. Loading the pages counts
/// those messages again.
pub(crate) mod stored_counters {
    use super::MessageCounters;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(counters: &MessageCounters, out: S) -> Result<S::Ok, S::Error> {
        without_derived_counts(*counters).serialize(out)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<MessageCounters, D::Error> {
        MessageCounters::deserialize(input).map(without_derived_counts)
    }

    fn without_derived_counts(counters: MessageCounters) -> MessageCounters {
        MessageCounters { ready: 0, leased: 0, delayed: 0, dead: 0, ..counters }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode_row;
    use crate::message::options::{KeyHash, Label};
    use crate::message::provenance::DeathReason;
    use crate::op::ConsumerIdentity;
    use crate::vhost::Consumer;
    use quorate_types::{ConsumerId, Millis, NodeId, QueueId, SessionId, TopicId};
    use serde::{Deserialize, Serialize};

    #[test]
    fn counts_that_the_pages_provide_are_neither_stored_nor_loaded() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Stored(#[serde(with = "stored_counters")] MessageCounters);
        let zeroed = MessageCounters { routed: 10, ..MessageCounters::default() };
        let counters = MessageCounters { ready: 1, leased: 2, delayed: 3, dead: 4, ..zeroed };
        assert_eq!(encode_row(&Stored(counters)), encode_row(&zeroed));
        assert_eq!(decode_row(&encode_row(&counters)), Ok(Stored(zeroed)));
    }

    #[test]
    fn consumer_round_trip() {
        let id = ConsumerId { session: SessionId::new(3), number: 4 };
        for identity in [None, Some(ConsumerIdentity { token: [7; 16], epoch: 1 << 50 })] {
            let mut consumer = Consumer {
                id,
                node: NodeId::new(1),
                queue: QueueId::new(2),
                credit: 1_000,
                priority: -7,
                attach_order: 1 << 40,
                identity,
                ..Consumer::default()
            };
            consumer.granted = 1 << 40;
            let decoded = decode_row(&encode_row(&consumer)).unwrap();
            assert_eq!(Consumer { id, ..decoded }, consumer);
        }
    }

    fn lease(offset: u64) -> Lease {
        Lease {
            topic: TopicId::new(u64::from(u32::MAX)),
            offset,
            count: 1,
            attempt: 3,
            consumer: ConsumerId { session: SessionId::new(u64::from(u32::MAX)), number: u64::MAX },
            renewed_at: Some(Millis::new(1 << 42)),
            granted_before: u64::MAX - 2,
            granted_in: 7,
            label: label(),
        }
    }

    fn label() -> Label {
        Label {
            key: KeyHash::of(b"k").into(),
            priority: 9,
            expires: Millis::new(1 << 42),
            due_after_secs: u32::MAX,
            rest_due_after_secs: u32::MAX,
            revocations: u32::MAX,
            redriven: Some(DeathReason::Rejected),
            payload_bytes: Some(u32::MAX),
        }
    }

    #[test]
    fn lease_page_round_trip() {
        let leases = BTreeMap::from([(positions_per_page() + 3, lease(5))]);

        assert_eq!(decode_row::<LeasePage>(&encode_lease_page(&leases, 1).unwrap()), Ok(vec![(3, lease(5))]));
        assert_eq!(encode_lease_page(&leases, 0), None);
    }

    #[test]
    fn full_lease_page_fits_in_a_row() {
        let leases = (0..positions_per_page()).map(|p| (p, lease(u64::MAX - p))).collect();
        assert!(encode_lease_page(&leases, 0).unwrap().len() <= 64 << 10);
    }
}
