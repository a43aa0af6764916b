//! One row per page of a subscription's unsettled messages. A *run* is consecutive messages in the same state. A page
//! holds the ready, leased and delayed runs that begin in a fixed range of positions.

use crate::codec::{DecodeError, decode_row, encode_row};
use crate::shard::{DelayedRun, Lease, ReadyRun, Subscription};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Positions per page. In the worst case each is a separate lease of up to 100 bytes, so the row stays within 64 KiB.
pub(crate) const POSITIONS_PER_PAGE: u64 = 512;

/// The runs of one page with their first positions, relative to the start of the page.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) ready: Vec<(u16, ReadyRun)>,
    pub(crate) leases: Vec<(u16, Lease)>,
    pub(crate) delayed: Vec<(u16, DelayedRun)>,
}

/// Encodes the page with this number; `None` if no run begins in it.
pub(crate) fn encode(subscription: &Subscription, page: u64) -> Option<Vec<u8>> {
    let from = page.checked_mul(POSITIONS_PER_PAGE)?;
    let row = Page {
        ready: runs_of_page(&subscription.ready, from),
        leases: runs_of_page(&subscription.leases, from),
        delayed: runs_of_page(&subscription.delayed, from),
    };
    (row != Page::default()).then(|| encode_row(&row))
}

/// The runs that begin in the page whose first position is `from`.
fn runs_of_page<T: Copy>(runs: &BTreeMap<u64, T>, from: u64) -> Vec<(u16, T)> {
    let runs = runs.range(from..=from.saturating_add(POSITIONS_PER_PAGE - 1));
    runs.filter_map(|(position, run)| Some((u16::try_from(position - from).ok()?, *run))).collect()
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Page, DecodeError> {
    decode_row(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SubscriptionConfig;
    use crate::message::options::{KeyHash, Label};
    use quorate_types::{ConsumerId, Millis, SessionId, SubscriptionId, SubscriptionName, TopicId};

    fn subscription() -> Subscription {
        let name = SubscriptionName::parse("s").unwrap();
        Subscription::new(SubscriptionId::new(1), name, SubscriptionConfig::default())
    }

    fn lease(offset: u64) -> Lease {
        Lease {
            topic: TopicId::new(u64::from(u32::MAX)),
            offset,
            count: 1,
            attempt: 3,
            consumer: ConsumerId { session: SessionId::new(u64::from(u32::MAX)), number: u64::MAX },
            deadline: Millis::new(1 << 42),
            granted_before: u64::MAX - 2,
            label: label(),
        }
    }

    fn label() -> Label {
        Label {
            key: KeyHash::of(b"k"),
            priority: 9,
            expires: Millis::new(1 << 42),
            due_after_secs: u32::MAX,
            rest_due_after_secs: u32::MAX,
        }
    }

    #[test]
    fn round_trip() {
        let mut subscription = subscription();
        let run = ReadyRun { topic: TopicId::new(7), offset: 9, count: 1 << 33, attempts: 2, label: label() };
        subscription.ready.insert(POSITIONS_PER_PAGE + 3, run);
        subscription.leases.insert(POSITIONS_PER_PAGE, lease(5));
        let delayed = DelayedRun { run, due: Millis::new(1 << 41) };
        subscription.delayed.insert(2 * POSITIONS_PER_PAGE, delayed);
        let page = decode(&encode(&subscription, 1).unwrap()).unwrap();
        assert_eq!(page, Page { ready: vec![(3, run)], leases: vec![(0, lease(5))], delayed: vec![] });
        let page = decode(&encode(&subscription, 2).unwrap()).unwrap();
        assert_eq!(page, Page { ready: vec![], leases: vec![], delayed: vec![(0, delayed)] });
        assert_eq!((encode(&subscription, 0), encode(&subscription, 3)), (None, None));
    }

    #[test]
    fn full_page_fits_in_a_row() {
        let mut subscription = subscription();
        subscription.leases.extend((0..POSITIONS_PER_PAGE).map(|p| (p, lease(u64::MAX - p))));
        assert!(encode(&subscription, 0).unwrap().len() <= 64 << 10);
    }
}
