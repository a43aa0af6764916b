//! The order in which a queue's consumers are served: highest priority first. Equal priorities take turns
//! ([`RoundRobin`]), or follow the order of attaching if only one consumer is active at a time ([`Rank`]).

use super::consumer::Consumer;
use quorate_types::ConsumerId;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

/// A consumer's rank in a queue with one active consumer: highest priority first, then the earliest to attach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    priority: Reverse<i32>,
    attach_order: u64,
    pub(crate) consumer: ConsumerId,
}

impl Consumer {
    /// The consumer's place in the standby order. The lowest rank is the active consumer.
    pub(crate) fn rank(&self) -> Rank {
        Rank { priority: Reverse(self.priority), attach_order: self.attach_order, consumer: self.id }
    }

    fn round_robin_key(&self) -> (Reverse<i32>, ConsumerId) {
        (Reverse(self.priority), self.id)
    }
}

/// The consumers that have credit. Those with the highest priority take turns; a lower priority receives only the
/// messages that no higher one can take, usually for lack of credit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoundRobin(BTreeSet<(Reverse<i32>, ConsumerId)>);

impl RoundRobin {
    pub(crate) fn consumers(&self) -> impl Iterator<Item = ConsumerId> {
        self.0.iter().map(|(_, id)| *id)
    }

    pub(crate) fn insert(&mut self, consumer: &Consumer) {
        self.0.insert(consumer.round_robin_key());
    }

    pub(crate) fn remove(&mut self, consumer: &Consumer) {
        self.0.remove(&consumer.round_robin_key());
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// The consumers grouped by priority, highest first. Each group starts with the consumer whose turn follows
    /// `last_served`.
    pub(crate) fn priority_groups(&self, last_served: Option<ConsumerId>) -> Vec<Vec<ConsumerId>> {
        let mut groups: Vec<(Reverse<i32>, Vec<ConsumerId>)> = Vec::new();
        for (priority, id) in &self.0 {
            match groups.last_mut() {
                Some((level, ids)) if level == priority => ids.push(*id),
                _ => groups.push((*priority, vec![*id])),
            }
        }
        let in_turn = |(_, mut ids): (_, Vec<ConsumerId>)| {
            let first = ids.iter().position(|id| last_served.is_none_or(|last_served| *id > last_served));
            ids.rotate_left(first.unwrap_or(0));
            ids
        };
        groups.into_iter().map(in_turn).collect()
    }

    /// Number of consumers with the highest priority. Takes constant time if all priorities are equal.
    pub(crate) fn top_priority_count(&self) -> usize {
        match (self.0.first(), self.0.last()) {
            (Some((highest, _)), Some((lowest, _))) if highest != lowest => {
                self.0.iter().take_while(|(priority, _)| priority == highest).count()
            }
            _ => self.0.len(),
        }
    }

    /// The consumer with the highest priority whose turn follows `last_served`.
    pub(crate) fn next(&self, last_served: Option<ConsumerId>) -> Option<ConsumerId> {
        let first = *self.0.first()?;
        let next_after = |last_served| self.0.range((Excluded((first.0, last_served)), Unbounded)).next();
        let next = last_served.and_then(next_after).filter(|(priority, _)| *priority == first.0);
        Some(next.unwrap_or(&first).1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::SessionId;

    fn consumer(number: u64, priority: i32) -> Consumer {
        let id = ConsumerId { session: SessionId::new(1), number };
        Consumer { id, credit: 1, priority, attach_order: number, ..Consumer::default() }
    }

    #[test]
    fn only_the_highest_priority_takes_turns() {
        let all = [(1, 0), (2, 5), (3, 5), (4, -1)].map(|(number, priority)| consumer(number, priority));
        let mut turns = RoundRobin::default();
        all.iter().for_each(|c| turns.insert(c));
        let next = |turns: &RoundRobin, last_served: Option<u64>| {
            turns.next(last_served.map(|number| consumer(number, 0).id)).map(|id| id.number)
        };
        assert_eq!(turns.top_priority_count(), 2);
        assert_eq!(
            [None, Some(1), Some(2), Some(3), Some(4)].map(|s| next(&turns, s)),
            [2, 2, 3, 2, 2].map(Some)
        );
        let numbers = |levels: Vec<Vec<ConsumerId>>| -> Vec<Vec<u64>> {
            levels.iter().map(|ids| ids.iter().map(|id| id.number).collect()).collect()
        };
        let last_served = Some(consumer(2, 0).id);
        assert_eq!(numbers(turns.priority_groups(None)), [vec![2, 3], vec![1], vec![4]]);
        assert_eq!(numbers(turns.priority_groups(last_served)), [vec![3, 2], vec![1], vec![4]]);
        turns.remove(&all[1]);
        turns.remove(&all[2]);
        assert_eq!((turns.top_priority_count(), next(&turns, Some(3))), (1, Some(1)));
        turns.remove(&all[0]);
        assert_eq!((turns.top_priority_count(), next(&turns, Some(3))), (1, Some(4)));
        turns.clear();
        assert_eq!((turns.top_priority_count(), next(&turns, Some(3))), (0, None));
    }
}
