//! The dead letters of one queue, which stay there until they are moved, redriven or discarded, or exceed their limits.
//!
//! Dead letters have their own *numbers*, in the order in which they were dead-lettered, instead of queue positions.
//! Features that use positions therefore ignore them: purges, key order, the backlog limit and the age
//! of the oldest message.

use super::number_index::NumberIndex;
use crate::context::Context;
use crate::message::options::Label;
use crate::message::provenance::{Address, DeathReason};
use crate::paged::{Keyed, PagedMap, RowSource};
use crate::rows::LoadError;
use crate::vhost::ReadyRun;
use crate::vhost::queue::moves::Retry;
use bytes::Bytes;
use quorate_topology::DeadLetterLimits;
use quorate_types::{FailureText, Millis, QueueId, TopicId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A [`Bucket`] has up to 16 runs that do not overlap. A search decodes all of them.
const BUCKET_RUNS_LOG2: u32 = 4;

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
    /// Whether the waiting dead letters have reached the [limit](quorate_types::Limits::waiting_dead_letters_max) of the virtual host.
    pub(crate) block_publishes: bool,
    pub(crate) retry: Retry,
    /// Number of dead letters with [`Guarantee::AtLeastOnce`], and the size of their measured payloads.
    #[serde(skip)]
    pub(crate) owed: u64,
    #[serde(skip)]
    pub(crate) owed_bytes: u64,
    /// Runs by the number of their first message. The indexes have the same numbers.
    #[serde(skip)]
    runs: PagedMap<DeadRun>,
    #[serde(skip)]
    by_offset: NumberIndex<Bucket>,
    #[serde(skip)]
    by_state: NumberIndex<MoveState>,
    /// The runs that await their move.
    #[serde(skip)]
    moving: NumberIndex<()>,
}

/// The runs of a similar length that start at nearby offsets.
///
/// Runs can overlap, because a queue that is bound again from an earlier offset may hold a message twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Bucket {
    topic: TopicId,
    /// The logarithm of their length. It limits how far before an offset a run that contains it can start.
    class: u32,
    index: u64,
}

impl Bucket {
    fn of(topic: TopicId, class: u32, offset: u64) -> Self {
        Self { topic, class, index: offset.unbounded_shr(class + BUCKET_RUNS_LOG2) }
    }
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
    pub(super) fn awaits_move(self) -> bool {
        self >= Self::Pending
    }
}

impl Amount {
    /// Whether a queue with these limits has no room for more dead letters.
    pub(crate) fn reaches(self, limits: &DeadLetterLimits) -> bool {
        self.messages >= limits.messages_max || self.bytes >= limits.bytes_max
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
    /// Names the queue to which the rows belong. There must be no run yet.
    pub(crate) fn owned_by(self, queue: QueueId) -> Self {
        Self { runs: PagedMap::new(queue.get()), ..self }
    }

    pub(crate) fn runs(&self) -> &PagedMap<DeadRun> {
        &self.runs
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.runs.memory_bytes()
            + self.by_offset.memory_bytes()
            + self.by_state.memory_bytes()
            + self.moving.memory_bytes()
    }

    /// The first run that overlaps the numbers `first..=last`, clipped to that range, with the number of its first
    /// message.
    pub(crate) fn next_in(&self, first: u64, last: u64) -> Option<(u64, DeadRun)> {
        let (number, dead_run) = self.runs.ending_after(first).next()?;
        let begin = number.max(first);
        let end = (number + dead_run.run.count).min(last.saturating_add(1));
        (begin < end).then(|| (begin, dead_run.part(begin - number, end - begin)))
    }

    /// The first consecutive dead letters among the offsets `from..end` of a topic, as their first number and their
    /// count.
    pub(super) fn next_from_topic(&self, topic: TopicId, (from, end): (u64, u64)) -> Option<(u64, u64)> {
        let class_from = |class_min| {
            let later = Bucket::of(topic, class_min, 0)..=Bucket::of(topic, u64::BITS, 0);
            self.by_offset.keys(later).next().map(|bucket| bucket.class)
        };
        let overlap = |(number, dead_run): Keyed<'_, DeadRun>| {
            let ReadyRun { offset, count, .. } = dead_run.run;
            let begin = from.max(offset);
            let end = end.min(offset + count);
            (begin < end).then(|| (begin, number + (begin - offset), end - begin))
        };
        let first_in_class = |class: u32| {
            let earliest = from.saturating_sub(2_u64.saturating_pow(class + 1));
            let mut buckets =
                self.by_offset.keys(Bucket::of(topic, class, earliest)..=Bucket::of(topic, class, end));
            buckets
                .find_map(|bucket| self.runs_at(self.by_offset.numbers(bucket, 0)).filter_map(overlap).min())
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

    /// The runs in one state, oldest first.
    pub(crate) fn in_state(&self, state: MoveState) -> impl Iterator<Item = Keyed<'_, DeadRun>> {
        self.runs_at(self.by_state.numbers(state, 0))
    }

    /// The runs that await their move and start at one of these numbers.
    pub(super) fn moving_in(&self, numbers: Range<u64>) -> impl Iterator<Item = Keyed<'_, DeadRun>> {
        self.runs_at(self.moving.numbers((), numbers.start).take_while(move |number| *number < numbers.end))
    }

    pub(super) fn has(&self, state: MoveState) -> bool {
        !self.runs.is_empty() && self.by_state.numbers(state, 0).next().is_some()
    }

    /// The queues in which dead letters wait for room.
    pub(super) fn awaited_queues(&self) -> impl Iterator<Item = QueueId> {
        let states = self.by_state.keys(MoveState::Unrouted..=MoveState::Blocked(QueueId::new(u64::MAX)));

        states.filter_map(|state| match state {
            MoveState::Blocked(id) => Some(id),
            _ => None,
        })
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

    pub(super) fn amount_mut(&mut self, state: MoveState) -> &mut Amount {
        match state {
            MoveState::Kept => &mut self.kept,
            MoveState::Withheld => &mut self.withheld,
            MoveState::Pending => &mut self.pending,
            MoveState::Unrouted | MoveState::Blocked(_) => &mut self.waiting,
        }
    }

    /// Inserts a run, and updates the derived fields.
    pub(crate) fn insert(&mut self, number: u64, dead_run: DeadRun, ctx: &mut Context) {
        self.account_for(number, &dead_run, true);
        self.runs.insert(number, dead_run, ctx);
    }

    pub(super) fn remove(&mut self, number: u64, ctx: &mut Context) -> Option<DeadRun> {
        let dead_run = self.runs.remove(number, ctx)?;
        self.account_for(number, &dead_run, false);
        Some(dead_run)
    }

    /// See [`PagedMap::pack`].
    pub(crate) fn pack(&mut self, bound: u64) {
        self.runs.pack(bound);
    }

    /// Loads a page, and updates the derived fields.
    pub(crate) fn load(&mut self, bound: u64, row: Bytes, source: RowSource) -> Result<(), LoadError> {
        let len_before = self.runs.len();
        self.runs.load(bound, row, self.next_number, source)?;

        let runs = std::mem::take(&mut self.runs);
        for (number, dead_run) in runs.starting_from(bound).take(runs.len() - len_before) {
            self.account_for(number, &dead_run, true);
        }
        self.runs = runs;
        Ok(())
    }

    /// Whether the indexes and the amounts match the runs.
    pub(crate) fn is_consistent(&self, stored_bytes: impl Fn(&ReadyRun) -> u64) -> bool {
        let mut rebuilt = Self {
            next_number: self.next_number,
            block_publishes: self.block_publishes,
            retry: self.retry.clone(),
            runs: self.runs.clone(),
            ..Self::default()
        };

        for (number, dead_run) in self.runs.iter() {
            rebuilt.account_for(number, &dead_run, true);
            rebuilt.amount_mut(dead_run.state).bytes += stored_bytes(&dead_run.run);
        }
        self.runs.is_consistent() && rebuilt == *self
    }

    fn runs_at(&self, numbers: impl Iterator<Item = u64>) -> impl Iterator<Item = Keyed<'_, DeadRun>> {
        numbers.filter_map(|number| self.runs.containing(number))
    }

    fn account_for(&mut self, number: u64, dead_run: &DeadRun, is_added: bool) {
        let DeadRun { run, state, ref destination, .. } = *dead_run;
        let change = if is_added { u64::saturating_add } else { u64::saturating_sub };

        self.by_offset.set(Bucket::of(run.topic, run.count.max(1).ilog2(), run.offset), number, is_added);
        self.by_state.set(state, number, is_added);
        self.moving.set((), number, is_added && state.awaits_move());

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
    fn dead_letters_that_fail_one_by_one_take_few_bytes() {
        const COUNT: u64 = 20_000;
        let mut dead = DeadLetters::default();
        let mut ctx = Context::default();

        for number in 0..COUNT {
            dead.insert(
                number,
                DeadRun { dead_lettered_at: Millis::new(7 * number), ..dead_run(number, 1) },
                &mut ctx,
            );
        }
        assert!(dead.memory_bytes() <= 20 * COUNT, "{}", dead.memory_bytes());
    }

    #[test]
    fn every_offset_of_overlapping_runs_is_found() {
        for length in 3..40 {
            let mut dead = DeadLetters::default();
            dead.insert(0, dead_run(100, length), &mut Context::default());
            dead.insert(length, dead_run(101, 1), &mut Context::default());
            let find = |offset| dead.next_from_topic(TopicId::new(1), (offset, offset + 1));
            (0..length).for_each(|number| assert_eq!(find(100 + number), Some((number, 1))));
            assert_eq!([find(99), find(100 + length)], [None, None]);
        }
    }

    #[test]
    fn dead_letters_are_found_by_number_and_by_topic() {
        let mut dead = DeadLetters::default();
        dead.insert(4, dead_run(100, 3), &mut Context::default());
        dead.insert(10, dead_run(50, 2), &mut Context::default());
        let numbers = |first, last| dead.next_in(first, last).map(|(n, dead_run)| (n, dead_run.run.count));
        assert_eq!([numbers(0, 3), numbers(0, 5)], [None, Some((4, 2))]);
        assert_eq!([numbers(6, 99), numbers(7, 99), numbers(12, 99)], [Some((6, 1)), Some((10, 2)), None]);
        let messages = |from, end| dead.next_from_topic(TopicId::new(1), (from, end));
        assert_eq!([messages(0, 50), messages(0, 51)], [None, Some((10, 1))]);
        assert_eq!([messages(101, 200), messages(103, 200)], [Some((5, 2)), None]);
        assert_eq!(dead.next_from_topic(TopicId::new(2), (0, u64::MAX)), None);
    }
}
