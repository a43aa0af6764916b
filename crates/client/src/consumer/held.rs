//! Tracks the leases that a consumer still uses, so that it can keep them when it attaches again.

use parking_lot::Mutex;
use quorate_wire::v1;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most leases that one attach can keep.
const KEPT_MAX: usize = 10_000;

/// One delivery of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseId {
    pub(super) position: u64,
    pub(super) attempt: u32,
    /// Epoch of the attach that received the message.
    pub(super) epoch: u64,
}

/// The leases for which a [`HeldLease`] exists, each with the number of those.
#[derive(Clone, Debug, Default)]
pub(super) struct HeldLeases(Arc<Mutex<BTreeMap<LeaseId, u32>>>);

/// Lists a lease as held until it is dropped. A delivery and its pending settlements share one.
#[derive(Debug)]
pub(super) struct HeldLease {
    id: LeaseId,
    list: HeldLeases,
}

impl HeldLeases {
    pub(super) fn hold(&self, id: LeaseId) -> Arc<HeldLease> {
        *self.0.lock().entry(id).or_default() += 1;
        Arc::new(HeldLease { id, list: self.clone() })
    }

    /// The held leases that were received in `first_epoch` or later, merged into ranges.
    pub(super) fn ranges(&self, first_epoch: u64) -> Vec<v1::LeaseRange> {
        let leases = self.0.lock();
        let mut ranges: Vec<v1::LeaseRange> = Vec::new();

        for lease in leases.keys().filter(|lease| lease.epoch >= first_epoch).take(KEPT_MAX) {
            let LeaseId { position, attempt, .. } = *lease;
            match ranges.last_mut() {
                Some(range) if range.attempt == attempt && position - range.last <= 1 => {
                    range.last = position
                }
                _ => ranges.push(v1::LeaseRange { first: position, last: position, attempt }),
            }
        }
        ranges
    }
}

impl Drop for HeldLease {
    fn drop(&mut self) {
        let mut leases = self.list.0.lock();
        let Some(count) = leases.get_mut(&self.id) else { return };

        *count -= 1;
        if *count == 0 {
            leases.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_cover_only_the_valid_leases_that_are_still_held() {
        let list = HeldLeases::default();
        let hold = |(position, attempt, epoch)| list.hold(LeaseId { position, attempt, epoch });
        let _held = [(1, 1, 1), (2, 1, 2), (3, 1, 2), (5, 1, 2), (6, 2, 3)].map(hold);
        drop(hold((4, 1, 2)));
        drop(hold((3, 1, 2)));

        let ranges: Vec<_> =
            list.ranges(2).iter().map(|range| (range.first, range.last, range.attempt)).collect();

        assert_eq!(ranges, [(2, 3, 1), (5, 5, 1), (6, 6, 2)]);
    }
}
