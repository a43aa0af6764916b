//! A timer queue: at most one deadline per key, with the keys ordered by deadline.

use quorate_types::Millis;
use std::collections::{BTreeMap, BTreeSet};

/// Deadlines by key. They are never stored: they are derived from the rest of the state, and the same state always
/// yields the same deadlines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TimerQueue<K> {
    deadlines: BTreeMap<K, Millis>,
    by_deadline: BTreeSet<(Millis, K)>,
}

impl<K> Default for TimerQueue<K> {
    fn default() -> Self {
        Self { deadlines: BTreeMap::new(), by_deadline: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> TimerQueue<K> {
    /// Sets the deadline of a key, or removes the key if the deadline is `None`.
    pub(crate) fn set(&mut self, key: K, deadline: Option<Millis>) {
        if self.deadlines.get(&key).copied() == deadline {
            return;
        }
        let previous = match deadline {
            Some(deadline) => {
                self.by_deadline.insert((deadline, key));
                self.deadlines.insert(key, deadline)
            }
            None => self.deadlines.remove(&key),
        };
        if let Some(previous) = previous {
            self.by_deadline.remove(&(previous, key));
        }
    }

    /// The earliest deadline.
    pub(crate) fn next_deadline(&self) -> Option<Millis> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    /// The keys that have a deadline.
    pub(crate) fn keys(&self) -> impl Iterator<Item = K> {
        self.deadlines.keys().copied()
    }

    /// The key with the earliest deadline, if that deadline is at or before `now`.
    pub(crate) fn first_due(&self, now: Millis) -> Option<K> {
        self.by_deadline.first().filter(|(deadline, _)| *deadline <= now).map(|(_, key)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_one_deadline_and_the_earliest_is_due_first() {
        let mut timers = TimerQueue::default();
        timers.set('a', Some(Millis::new(30)));
        timers.set('b', Some(Millis::new(20)));
        timers.set('a', Some(Millis::new(10)));
        assert_eq!(timers.next_deadline(), Some(Millis::new(10)));
        assert_eq!(timers.first_due(Millis::new(9)), None);
        assert_eq!(timers.first_due(Millis::new(25)), Some('a'));
        timers.set('a', None);
        assert_eq!(timers.first_due(Millis::new(25)), Some('b'));
        timers.set('b', None);
        assert_eq!((timers.next_deadline(), timers), (None, TimerQueue::default()));
    }
}
