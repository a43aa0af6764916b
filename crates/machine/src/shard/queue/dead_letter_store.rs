//! The dead letters of one queue, which stay there until they are moved, redriven or discarded, or exceed their limits.
//!
//! Dead letters have their own *numbers*, in the order in which they were dead-lettered, instead of queue positions.
//! Features that use positions therefore ignore them: purges, marks, key order, the backlog limit and the age
//! of the oldest message.

use crate::message::options::Label;
use crate::message::provenance::{Address, DeathReason};
use crate::shard::ReadyRun;
use crate::shard::moves::Retry;
use crate::shard::sets::set_member;
use quorate_topology::DeadLetterLimits;
use quorate_types::{FailureText, Millis, QueueId, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Consecutive messages of a topic that were dead-lettered together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadRun {
    /// The messages, without a TTL.
    pub(crate) run: ReadyRun,
    pub(crate) reason: DeathReason,
    /// The text of the settlement that made the messages dead letters.
    pub(crate) failure: Option<FailureText>,
    pub(crate) dead_lettered_at: Millis,
    pub(crate) state: MoveState,
    /// Set while the messages [await their move](MoveState::awaits_move).
    pub(crate) destination: Option<Destination>,
}

/// How far dead letters are on their way to their destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum MoveState {
    /// They stay in the queue, within its limits on dead letters.
    Kept,
    /// The gate has not allowed their removal. They stay until an operator redrives or discards them.
    Withheld,
    /// The leader has not tried to move them yet.
    Pending,
    /// They wait for a change of the bindings or of the queue's settings.
    Unrouted,
    /// They wait for room in this queue.
    Blocked(QueueId),
}

/// The terms of a move. The settings at the time of the death decide them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Destination {
    pub(crate) address: Address,
    pub(crate) guarantee: Guarantee,
}

/// The treatment of a message whose destination is full or missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Guarantee {
    /// A full queue refuses it, and it is dropped without a route.
    AtMostOnce,
    /// It waits for a full queue. Without a route, its own queue keeps it.
    KeptIfUnrouted,
    /// It waits for a full queue, and for a route.
    AtLeastOnce,
    /// Its delay has ended. It enters a full queue, and is dropped without a route, unless it
    /// [needs one](crate::Death::needs_route).
    Due,
}

/// The dead letters of one queue. The skipped fields have other rows, or are derived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadLetters {
    /// The number of the next dead letter. Numbers are never reused.
    pub(crate) next_number: u64,
    pub(crate) kept: Amount,
    /// The dead letters that are unrouted or blocked.
    pub(crate) waiting: Amount,
    pub(crate) pending: Amount,
    withheld: Amount,
    pub(crate) retry: Retry,
    /// Number of dead letters with [`Guarantee::AtLeastOnce`], and the size of their measured payloads.
    #[serde(skip)]
    pub(crate) owed: u64,
    #[serde(skip)]
    pub(crate) owed_bytes: u64,
    /// Runs by the number of their first message.
    #[serde(skip)]
    runs: BTreeMap<u64, DeadRun>,
    /// Topic, size class, first offset and first dead-letter number of each run.
    ///
    /// Runs can overlap, because a queue that is bound again from an earlier offset may hold a message twice. The
    /// size class (the logarithm of the run's length) limits how far before an offset a run that contains it can start.
    #[serde(skip)]
    by_offset: BTreeSet<(TopicId, u32, u64, u64)>,
    #[serde(skip)]
    by_state: BTreeSet<(MoveState, u64)>,
    /// The first numbers of the runs that await their move.
    #[serde(skip)]
    pub(crate) moving: BTreeSet<u64>,
}

/// The totals of the dead letters in one state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Amount {
    #[serde(skip)]
    pub(crate) runs: u64,
    #[serde(skip)]
    pub(crate) messages: u64,
    /// The stored size. Only the topics know it, and a restore loads their blocks later.
    pub(crate) bytes: u64,
}

impl MoveState {
    pub(crate) fn awaits_move(self) -> bool {
        self >= Self::Pending
    }
}

impl Guarantee {
    pub(crate) fn waits_for_room(self) -> bool {
        matches!(self, Self::KeptIfUnrouted | Self::AtLeastOnce)
    }
}

impl Amount {
    /// Whether a queue with these limits keeps dead letters, and has no room for more.
    pub(crate) fn reaches(self, limits: &DeadLetterLimits) -> bool {
        limits.messages_max > 0 && (self.messages >= limits.messages_max || self.bytes >= limits.bytes_max)
    }
}

impl DeadRun {
    /// The `count` messages that follow the first `skipped`.
    pub(crate) fn part(&self, skipped: u64, count: u64) -> Self {
        Self { run: self.run.part(skipped, count), ..self.clone() }
    }

    pub(super) fn is_continued_by(&self, next: &Self) -> bool {
        self.run.is_continued_by(&next.run)
            && self.failure == next.failure
            && self.destination == next.destination
            && (self.state, self.reason, self.dead_lettered_at)
                == (next.state, next.reason, next.dead_lettered_at)
    }
}

impl DeadLetters {
    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.runs.iter().map(|(number, dead_run)| (*number, dead_run))
    }

    /// The runs whose first number is in `first..=last`.
    pub(crate) fn starting_in(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.runs.range(first..=last).map(|(number, dead_run)| (*number, dead_run))
    }

    /// The first run that overlaps the numbers `first..=last`, clipped to that range, with the number of its first
    /// message.
    pub(crate) fn next_in(&self, first: u64, last: u64) -> Option<(u64, DeadRun)> {
        let end_of = |(number, dead_run): (&u64, &DeadRun)| number + dead_run.run.count;
        let overlapping = self.runs.range(..first).next_back().filter(|run| end_of(*run) > first);
        let (&number, dead_run) = overlapping.or_else(|| self.runs.range(first..).next())?;
        let begin = number.max(first);
        let end = (number + dead_run.run.count).min(last.saturating_add(1));
        (begin < end).then(|| (begin, dead_run.part(begin - number, end - begin)))
    }

    /// The first consecutive dead letters among the offsets `from..end` of a topic, as their first number and their
    /// count.
    pub(crate) fn next_from_topic(&self, topic: TopicId, (from, end): (u64, u64)) -> Option<(u64, u64)> {
        let class_from = |class_min| {
            let later = self.by_offset.range((topic, class_min, 0, 0)..(topic, u32::MAX, 0, 0));
            later.map(|(_, class, ..)| *class).next()
        };
        let first_in_class = |class: u32| {
            let earliest = from.saturating_sub(2_u64.saturating_pow(class + 1));
            let mut candidates = self.by_offset.range((topic, class, earliest, 0)..(topic, class, end, 0));
            candidates.find_map(|&(.., offset, number)| {
                let (begin, end) = (from.max(offset), end.min(offset + self.runs.get(&number)?.run.count));
                (begin < end).then(|| (begin, number + (begin - offset), end - begin))
            })
        };
        let classes = std::iter::successors(class_from(0), |class| class_from(class + 1));
        classes.filter_map(first_in_class).min().map(|(_, number, count)| (number, count))
    }

    /// Returns how many of the offsets `from..end` a replay routes next, and with which label. A dead letter loses its
    /// time to live, as in a redrive. The replay would otherwise replace it with a message that has already expired.
    pub(crate) fn replay_label(&self, topic: TopicId, (from, end): (u64, u64), label: Label) -> (u64, Label) {
        if label == label.without_expiry() {
            return (end - from, label);
        }

        let numbers = self.next_from_topic(topic, (from, end));
        match numbers.and_then(|(number, count)| self.next_in(number, number + count - 1)) {
            None => (end - from, label),
            Some((_, DeadRun { run, .. })) if run.offset > from => (run.offset - from, label),
            Some((_, DeadRun { run, reason, .. })) => {
                (run.count, Label { redriven: Some(reason), ..label.without_expiry() })
            }
        }
    }

    /// The run that has this number, with its first number.
    pub(crate) fn containing(&self, number: u64) -> Option<(u64, &DeadRun)> {
        let (&first, dead_run) = self.runs.range(..=number).next_back()?;

        (number - first < dead_run.run.count).then_some((first, dead_run))
    }

    /// The runs in one state, oldest first.
    pub(crate) fn in_state(&self, state: MoveState) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.by_state
            .range((state, 0)..=(state, u64::MAX))
            .filter_map(|(_, number)| Some((*number, self.runs.get(number)?)))
    }

    pub(crate) fn has(&self, state: MoveState) -> bool {
        !self.runs.is_empty() && self.in_state(state).next().is_some()
    }

    /// The queues in which dead letters wait for room.
    pub(crate) fn awaited_queues(&self) -> impl Iterator<Item = QueueId> {
        let after = |state| match self.by_state.range((state, u64::MAX)..).next() {
            Some((MoveState::Blocked(id), _)) => Some(*id),
            _ => None,
        };

        std::iter::successors(after(MoveState::Unrouted), move |id| after(MoveState::Blocked(*id)))
    }

    /// When the oldest kept dead letter expires.
    pub(crate) fn next_expiry(&self, limits: &DeadLetterLimits) -> Option<Millis> {
        self.in_state(MoveState::Kept).next().map(|(_, oldest)| oldest.dead_lettered_at.after(limits.age))
    }

    /// The stored size of all dead letters.
    pub(crate) fn bytes(&self) -> u64 {
        [self.kept, self.waiting, self.pending, self.withheld]
            .iter()
            .map(|amount| amount.bytes)
            .fold(0, u64::saturating_add)
    }

    /// Number of dead letters that await their move.
    pub(crate) fn unmoved(&self) -> u64 {
        self.pending.messages + self.waiting.messages
    }

    pub(crate) fn amount_mut(&mut self, state: MoveState) -> &mut Amount {
        match state {
            MoveState::Kept => &mut self.kept,
            MoveState::Withheld => &mut self.withheld,
            MoveState::Pending => &mut self.pending,
            MoveState::Unrouted | MoveState::Blocked(_) => &mut self.waiting,
        }
    }

    /// Inserts a run, and updates the derived fields.
    pub(crate) fn insert(&mut self, number: u64, dead_run: DeadRun) {
        self.account_for(number, &dead_run, true);
        self.runs.insert(number, dead_run);
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<DeadRun> {
        let dead_run = self.runs.remove(&number)?;
        self.account_for(number, &dead_run, false);
        Some(dead_run)
    }

    fn account_for(&mut self, number: u64, dead_run: &DeadRun, is_added: bool) {
        let DeadRun { run, state, ref destination, .. } = *dead_run;
        let change = if is_added { u64::saturating_add } else { u64::saturating_sub };

        set_member(&mut self.by_offset, (run.topic, run.count.max(1).ilog2(), run.offset, number), is_added);
        set_member(&mut self.by_state, (state, number), is_added);
        set_member(&mut self.moving, number, is_added && state.awaits_move());

        let amount = self.amount_mut(state);
        amount.runs = change(amount.runs, 1);
        amount.messages = change(amount.messages, run.count);

        if destination.as_ref().is_some_and(|destination| destination.guarantee == Guarantee::AtLeastOnce) {
            self.owed = change(self.owed, run.count);
            self.owed_bytes = change(self.owed_bytes, run.label.bytes_of(run.count));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::Label;

    fn dead_run(offset: u64, count: u64) -> DeadRun {
        let run = ReadyRun { topic: TopicId::new(1), offset, count, attempts: 1, label: Label::default() };
        DeadRun {
            run,
            reason: DeathReason::Rejected,
            failure: None,
            dead_lettered_at: Millis::new(5),
            destination: None,
            state: MoveState::Kept,
        }
    }

    #[test]
    fn every_offset_of_overlapping_runs_is_found() {
        for length in 3..40 {
            let mut dead = DeadLetters::default();
            dead.insert(0, dead_run(100, length));
            dead.insert(length, dead_run(101, 1));
            let find = |offset| dead.next_from_topic(TopicId::new(1), (offset, offset + 1));
            (0..length).for_each(|number| assert_eq!(find(100 + number), Some((number, 1))));
            assert_eq!([find(99), find(100 + length)], [None, None]);
        }
    }

    #[test]
    fn dead_letters_are_found_by_number_and_by_topic() {
        let mut dead = DeadLetters::default();
        dead.insert(4, dead_run(100, 3));
        dead.insert(10, dead_run(50, 2));
        let numbers = |first, last| dead.next_in(first, last).map(|(n, dead_run)| (n, dead_run.run.count));
        assert_eq!([numbers(0, 3), numbers(0, 5)], [None, Some((4, 2))]);
        assert_eq!([numbers(6, 99), numbers(7, 99), numbers(12, 99)], [Some((6, 1)), Some((10, 2)), None]);
        let messages = |from, end| dead.next_from_topic(TopicId::new(1), (from, end));
        assert_eq!([messages(0, 50), messages(0, 51)], [None, Some((10, 1))]);
        assert_eq!([messages(101, 200), messages(103, 200)], [Some((5, 2)), None]);
        assert_eq!(dead.next_from_topic(TopicId::new(2), (0, u64::MAX)), None);
    }
}
