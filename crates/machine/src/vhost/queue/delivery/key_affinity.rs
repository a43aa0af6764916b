//! Key affinity in key-ordered queues: tracks which consumer may receive which key.
//!
//! Messages with the same key are granted in order. While a consumer holds one of them, the others go only to
//! that consumer, the key's *holder*. A failed message in backoff blocks later messages with its key, but no
//! others. An index has the first grantable run of each key, so a grant never visits keys that have nothing
//! for its consumer.
//!
//! The holder of a key is derived from the leases, so no table of holders has to be stored, rebalanced or limited.
//! The index has all leases and all runs in backoff, but only the ready runs in the [key window](super::key_window).

use crate::message::options::ShortKey;
use crate::vhost::sets::set_member;
use quorate_types::{ConsumerId, simulation};
use std::collections::{BTreeMap, BTreeSet};

/// The key state of one queue. Runs are identified by their first position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyAffinity {
    keys: BTreeMap<ShortKey, KeyState>,
    /// `(holder, position)` of the first ready run of each key that no backoff blocks, and of all ready runs without a
    /// key. Any consumer may be granted a run that has no holder.
    grantable: BTreeSet<(Option<ConsumerId>, u64)>,
    /// The first requeued position of each key since the last [`Self::take_out_of_order`]. Later leases of the key must
    /// be revoked.
    requeued: BTreeMap<ShortKey, u64>,
    /// Number of ready runs in the index, with or without a key.
    ready_count: usize,
}

/// The runs of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyState {
    ready: BTreeSet<u64>,
    leased: BTreeSet<u64>,
    /// Requeued runs that wait for their backoff to end.
    delayed: BTreeSet<u64>,
    holder: Option<ConsumerId>,
    /// The key's current entry in `grantable`.
    indexed: Option<(Option<ConsumerId>, u64)>,
}

impl KeyState {
    /// The key's holder, if any, and the position of its first ready run. `None` if no run can be granted.
    fn index_entry(&self) -> Option<(Option<ConsumerId>, u64)> {
        let first = *self.ready.first()?;
        let is_blocked = self.delayed.first().is_some_and(|waiting| *waiting < first);
        let holder = self.holder.filter(|_| !simulation::bug_enabled("two consumers share a key"));
        (!is_blocked).then_some((holder, first))
    }

    fn is_empty(&self) -> bool {
        self.ready.is_empty() && self.leased.is_empty() && self.delayed.is_empty()
    }
}

impl KeyAffinity {
    /// Adds or removes a ready run.
    pub(crate) fn set_ready(&mut self, key: ShortKey, position: u64, is_ready: bool) {
        self.ready_count = if is_ready { self.ready_count + 1 } else { self.ready_count - 1 };

        if key.is_some() {
            self.change(key, |state| _ = set_member(&mut state.ready, position, is_ready));
        } else {
            set_member(&mut self.grantable, (None, position), is_ready);
        }
    }

    /// Number of ready runs in the index.
    pub(crate) fn ready_count(&self) -> usize {
        self.ready_count
    }

    /// Adds a lease of `consumer`, or removes the lease if `consumer` is `None`.
    pub(crate) fn set_leased(&mut self, key: ShortKey, position: u64, consumer: Option<ConsumerId>) {
        if key.is_some() {
            self.change(key, |state| {
                set_member(&mut state.leased, position, consumer.is_some());
                state.holder = consumer.or(state.holder).filter(|_| !state.leased.is_empty());
            });
        }
    }

    /// Adds or removes a run in backoff.
    pub(crate) fn set_delayed(&mut self, key: ShortKey, position: u64, is_delayed: bool) {
        if key.is_some() {
            self.change(key, |state| _ = set_member(&mut state.delayed, position, is_delayed));
        }
    }

    /// Records that the message at `position` was requeued.
    pub(crate) fn record_requeue(&mut self, key: ShortKey, position: u64) {
        if key.is_some() {
            let first = self.requeued.entry(key).or_insert(position);
            *first = position.min(*first);
        }
    }

    /// Returns the leased runs that must be revoked because an earlier message with the same key was requeued.
    pub(crate) fn take_out_of_order(&mut self) -> Vec<u64> {
        let requeued = std::mem::take(&mut self.requeued);
        let later_leases = |(key, first): (ShortKey, u64)| {
            let state = self.keys.get(&key);
            state.into_iter().flat_map(move |state| state.leased.range(first..).copied())
        };
        requeued.into_iter().flat_map(later_leases).collect()
    }

    /// Position of the first run that the consumer may be granted.
    pub(crate) fn next_grantable(&self, consumer: ConsumerId) -> Option<u64> {
        // Runs without a holder sort first.
        let unclaimed = self.grantable.first().filter(|(holder, _)| holder.is_none());
        let own = Some(consumer);
        let held = self.grantable.range((own, 0)..).next().filter(|(holder, _)| *holder == own);
        held.into_iter().chain(unclaimed).map(|(_, position)| *position).min()
    }

    /// Applies `change` to the state of a key, and moves the key's index entry to match.
    fn change(&mut self, key: ShortKey, change: impl FnOnce(&mut KeyState)) {
        let state = self.keys.entry(key).or_default();
        change(state);
        let (old_entry, new_entry) = (state.indexed, state.index_entry());
        state.indexed = new_entry;
        if state.is_empty() {
            self.keys.remove(&key);
        }
        if old_entry != new_entry {
            if let Some(old_entry) = old_entry {
                self.grantable.remove(&old_entry);
            }
            self.grantable.extend(new_entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::SessionId;

    fn consumer(number: u64) -> ConsumerId {
        ConsumerId { session: SessionId::new(1), number }
    }

    #[test]
    fn key_is_granted_in_order_to_its_holder_and_backoff_blocks_later_messages() {
        let (a, b) = (ShortKey::new(1), ShortKey::new(2));
        let mut keys = KeyAffinity::default();
        [(a, 1), (b, 2), (a, 3), (ShortKey::NONE, 4)]
            .iter()
            .for_each(|(key, at)| keys.set_ready(*key, *at, true));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(1), Some(1)]);
        keys.set_ready(a, 1, false);
        keys.set_leased(a, 1, Some(consumer(1)));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(2), Some(2)]);
        keys.set_ready(b, 2, false);
        keys.set_leased(b, 2, Some(consumer(2)));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(3), Some(4)]);
        keys.set_leased(a, 1, None);
        assert_eq!(keys.next_grantable(consumer(2)), Some(3), "the key no longer has a holder");
        keys.set_delayed(a, 1, true);
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(4), Some(4)]);
        keys.set_delayed(a, 1, false);
        keys.set_ready(a, 3, false);
        keys.set_leased(b, 2, None);
        keys.set_ready(ShortKey::NONE, 4, false);
        assert_eq!(keys, KeyAffinity::default(), "no state remains for removed runs");
    }

    #[test]
    fn leases_after_a_requeued_message_are_out_of_order() {
        let (a, b) = (ShortKey::new(1), ShortKey::new(2));
        let mut keys = KeyAffinity::default();
        [(a, 1), (b, 2), (a, 3), (a, 5), (b, 6)]
            .iter()
            .for_each(|(key, at)| keys.set_leased(*key, *at, Some(consumer(1))));
        keys.set_leased(a, 3, None);
        keys.record_requeue(a, 3);
        keys.record_requeue(ShortKey::NONE, 9);
        assert_eq!(keys.take_out_of_order(), [5]);
        assert_eq!(keys.take_out_of_order(), [0_u64; 0]);
    }
}
