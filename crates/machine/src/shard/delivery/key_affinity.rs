//! Key affinity in key-shared subscriptions: tracks which consumer may receive which key.
//!
//! Messages with the same key are *granted* (leased) in order. While a consumer holds one of them, the others go only
//! to that consumer, the key's *holder*. A failed message in backoff blocks later messages with its key, but no others.
//! An index has the first grantable *run* (consecutive messages) of each key, so a grant never visits keys that have
//! nothing for its consumer.
//!
//! The holder of a key is derived from the leases, so no table of holders has to be stored, rebalanced or limited.

use crate::message::options::KeyHash;
use quorate_types::{ConsumerId, simulation};
use std::collections::{BTreeMap, BTreeSet};

/// The key state of one subscription. Runs are identified by their first position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyAffinity {
    keys: BTreeMap<KeyHash, KeyState>,
    /// Runs that any consumer may be granted: the first of each key that no consumer holds, and all runs without a key.
    unclaimed: BTreeSet<u64>,
    /// For each consumer, the first ready run of each key that it holds.
    by_holder: BTreeMap<ConsumerId, BTreeSet<u64>>,
    /// The first requeued position of each key since the last [`Self::take_out_of_order`]. Later leases of the key must
    /// be revoked.
    requeued: BTreeMap<KeyHash, u64>,
}

/// The runs of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct KeyState {
    ready: BTreeSet<u64>,
    leased: BTreeSet<u64>,
    /// Requeued runs that wait for their backoff to end.
    delayed: BTreeSet<u64>,
    holder: Option<ConsumerId>,
    /// The key's current entry in `unclaimed` (if it has no holder) or in `by_holder`.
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
    pub(crate) fn insert_ready(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            self.change(key, |state| {
                state.ready.insert(position);
            });
        } else {
            self.unclaimed.insert(position);
        }
    }

    pub(crate) fn remove_ready(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            self.change(key, |state| {
                state.ready.remove(&position);
            });
        } else {
            self.unclaimed.remove(&position);
        }
    }

    pub(crate) fn insert_leased(&mut self, key: KeyHash, position: u64, consumer: ConsumerId) {
        if key.is_some() {
            self.change(key, |state| {
                state.leased.insert(position);
                state.holder = Some(consumer);
            });
        }
    }

    pub(crate) fn remove_leased(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            self.change(key, |state| {
                state.leased.remove(&position);
                state.holder = state.holder.filter(|_| !state.leased.is_empty());
            });
        }
    }

    pub(crate) fn insert_delayed(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            self.change(key, |state| {
                state.delayed.insert(position);
            });
        }
    }

    pub(crate) fn remove_delayed(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            self.change(key, |state| {
                state.delayed.remove(&position);
            });
        }
    }

    /// Records that the message at `position` was requeued.
    pub(crate) fn record_requeue(&mut self, key: KeyHash, position: u64) {
        if key.is_some() {
            let first = self.requeued.entry(key).or_insert(position);
            *first = position.min(*first);
        }
    }

    /// First positions of the leases that must be revoked because an earlier message with the same key was requeued.
    pub(crate) fn take_out_of_order(&mut self) -> Vec<u64> {
        let requeued = std::mem::take(&mut self.requeued);
        let later_leases = |(key, first): (KeyHash, u64)| {
            let state = self.keys.get(&key);
            state.into_iter().flat_map(move |state| state.leased.range(first..).copied())
        };
        requeued.into_iter().flat_map(later_leases).collect()
    }

    /// Position of the first run that the consumer may be granted.
    pub(crate) fn next_grantable(&self, consumer: ConsumerId) -> Option<u64> {
        let first_held = self.by_holder.get(&consumer).and_then(BTreeSet::first);
        first_held.into_iter().chain(self.unclaimed.first()).min().copied()
    }

    /// Applies `change` to the state of a key, and moves the key's index entry to match.
    fn change(&mut self, key: KeyHash, change: impl FnOnce(&mut KeyState)) {
        let state = self.keys.entry(key).or_default();
        change(state);
        let (old_entry, new_entry) = (state.indexed, state.index_entry());
        state.indexed = new_entry;
        if state.is_empty() {
            self.keys.remove(&key);
        }
        if old_entry == new_entry {
            return;
        }
        match old_entry {
            Some((Some(consumer), position)) => {
                if let Some(positions) = self.by_holder.get_mut(&consumer) {
                    positions.remove(&position);
                    if positions.is_empty() {
                        self.by_holder.remove(&consumer);
                    }
                }
            }
            Some((None, position)) => {
                self.unclaimed.remove(&position);
            }
            None => {}
        }
        match new_entry {
            Some((Some(consumer), position)) => {
                self.by_holder.entry(consumer).or_default().insert(position);
            }
            Some((None, position)) => {
                self.unclaimed.insert(position);
            }
            None => {}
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
        let (a, b) = (KeyHash::of(b"a"), KeyHash::of(b"b"));
        let mut keys = KeyAffinity::default();
        [(a, 1), (b, 2), (a, 3), (KeyHash::NONE, 4)]
            .iter()
            .for_each(|(key, at)| keys.insert_ready(*key, *at));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(1), Some(1)]);
        keys.remove_ready(a, 1);
        keys.insert_leased(a, 1, consumer(1));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(2), Some(2)]);
        keys.remove_ready(b, 2);
        keys.insert_leased(b, 2, consumer(2));
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(3), Some(4)]);
        keys.remove_leased(a, 1);
        assert_eq!(keys.next_grantable(consumer(2)), Some(3), "the key no longer has a holder");
        keys.insert_delayed(a, 1);
        assert_eq!([1, 2].map(|n| keys.next_grantable(consumer(n))), [Some(4), Some(4)]);
        keys.remove_delayed(a, 1);
        keys.remove_ready(a, 3);
        keys.remove_leased(b, 2);
        keys.remove_ready(KeyHash::NONE, 4);
        assert_eq!(keys, KeyAffinity::default(), "no state remains for removed runs");
    }

    #[test]
    fn leases_after_a_requeued_message_are_out_of_order() {
        let (a, b) = (KeyHash::of(b"a"), KeyHash::of(b"b"));
        let mut keys = KeyAffinity::default();
        [(a, 1), (b, 2), (a, 3), (a, 5), (b, 6)]
            .iter()
            .for_each(|(key, at)| keys.insert_leased(*key, *at, consumer(1)));
        keys.remove_leased(a, 3);
        keys.record_requeue(a, 3);
        keys.record_requeue(KeyHash::NONE, 9);
        assert_eq!(keys.take_out_of_order(), [5]);
        assert_eq!(keys.take_out_of_order(), [0_u64; 0]);
    }
}
