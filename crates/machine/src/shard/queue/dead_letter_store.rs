//! Dead letters that a queue retains until they are redriven, are discarded or expire.
//!
//! Dead letters have their own *numbers*, in the order in which they were dead-lettered, instead of queue positions.
//! Features that use positions therefore ignore them: purges, marks, key order, the backlog limit and the age
//! of the oldest message.
//!
//! A dead letter is *pending* until the leader has tried to move it to the queue's dead-letter topic. Pending dead
//! letters do not expire, and do not count towards the limits. A dead letter that must arrive and could not be moved
//! is *waiting*. It does not expire either, and is tried again: see [`super::dead_letter_retry`].
//!
//! They are stored in runs. Dropping them uses the log entry's limited budget of work, and later entries
//! continue where it ran out.

use super::dead_letter_retry::Retry;
use crate::config::deletion::Deletion;
use crate::context::Context;
use crate::expected::Expected;
use crate::message::finished::{FinishedRun, Outcome};
use crate::message::options::Label;
use crate::message::provenance::{DeathCause, DeathReason};
use crate::rows::RowKey;
use crate::rows::queue::numbers_per_page;
use crate::shard::Target;
use crate::shard::{Queue, ReadyRun, RemovedRun, Shard};
use quorate_topology::DeadLetterLimits;
use quorate_types::{FailureText, Millis, QueueId, QueueName, TopicId};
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
    /// The messages' share of their blocks' bytes when they were dead-lettered.
    pub(crate) bytes: u64,
    pub(crate) state: MoveState,
}

/// How far dead letters are on their way to the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MoveState {
    /// They stay in the queue.
    Kept,
    /// The leader has not tried to move them yet.
    Pending,
    /// The leader will try again. These topics and queues, in ascending order, have already received them.
    Waiting(Box<[Target]>),
}

impl DeadRun {
    /// The run's key in [`DeadLetters::by_offset`].
    fn index_key(&self, number: u64) -> (TopicId, u32, u64, u64) {
        (self.run.topic, self.run.count.max(1).ilog2(), self.run.offset, number)
    }

    /// The number of its messages above a size limit, if it is the oldest run. `messages` and `bytes` count all kept runs.
    fn excess(&self, messages: u64, bytes: u64, limits: &DeadLetterLimits) -> u64 {
        if limits.keeps_all || limits.messages_max == 0 {
            return 0;
        }

        let bytes_each = self.bytes.div_ceil(self.run.count.max(1)).max(1);
        let by_bytes = bytes.saturating_sub(limits.bytes_max) / bytes_each;
        messages.saturating_sub(limits.messages_max).max(by_bytes).min(self.run.count)
    }

    fn is_continued_by(&self, next: &Self) -> bool {
        self.run.is_continued_by(&next.run)
            && self.state == next.state
            && self.failure == next.failure
            && (self.reason, self.dead_lettered_at) == (next.reason, next.dead_lettered_at)
    }

    /// The `count` messages that follow the first `skipped`. The bytes of all parts add up to the size of the run.
    pub(crate) fn part(&self, skipped: u64, count: u64) -> Self {
        let bytes_before = |messages: u64| {
            let bytes = u128::from(self.bytes) * u128::from(messages) / u128::from(self.run.count.max(1));
            u64::try_from(bytes).unwrap_or(u64::MAX)
        };
        let run = self.run.part(skipped, count);
        Self { run, bytes: bytes_before(skipped + count) - bytes_before(skipped), ..self.clone() }
    }
}

/// The dead letters of one queue. The queue's row stores only `next_number` and `retry`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadLetters {
    /// Runs by the number of their first message.
    #[serde(skip)]
    runs: BTreeMap<u64, DeadRun>,
    /// The number of the next dead letter. Numbers are never reused.
    pub(crate) next_number: u64,
    /// Topic, size class, first offset and first dead-letter number of each run. Rebuilt on load.
    ///
    /// Runs can overlap, because a queue that is bound again from an earlier offset may hold a message twice. The
    /// size class (the logarithm of the run's length) limits how far before an offset a run that contains it can start.
    #[serde(skip)]
    by_offset: BTreeSet<(TopicId, u32, u64, u64)>,
    /// Rebuilt on load.
    #[serde(skip)]
    kept: RunIndex,
    /// Rebuilt on load.
    #[serde(skip)]
    pending: RunIndex,
    /// Rebuilt on load.
    #[serde(skip)]
    pub(super) waiting: RunIndex,
    pub(crate) retry: Retry,
}

/// An index of the runs in one state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RunIndex {
    pub(super) first_numbers: BTreeSet<u64>,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// Size of the measured payloads.
    payload_bytes: u64,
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

    /// When the oldest dead letter expires. `None` while it is pending or waiting.
    pub(crate) fn next_expiry(&self, limits: &DeadLetterLimits) -> Option<Millis> {
        let (_, oldest) = self.runs.first_key_value()?;
        (oldest.state == MoveState::Kept).then(|| oldest.dead_lettered_at.after(limits.age))
    }

    /// The first number and the count of the oldest kept dead letters of one run that exceed a size limit.
    pub(crate) fn excess(&self, limits: &DeadLetterLimits) -> Option<(u64, u64)> {
        let number = *self.kept.first_numbers.first()?;
        let count = self.runs.get(&number)?.excess(self.kept.messages, self.kept.bytes, limits);

        (count > 0).then_some((number, count))
    }

    /// Adds the dead letters that new limits would drop to `deletion`. `with_unmoved` assumes that no dead letter finds a
    /// destination, so that all are kept.
    pub(crate) fn count_beyond(
        &self,
        limits: &DeadLetterLimits,
        with_unmoved: bool,
        now: Millis,
        deletion: &mut Deletion,
    ) {
        let runs = self.runs.values().filter(|run| with_unmoved || run.state == MoveState::Kept);
        let mut messages = runs.clone().map(|dead| dead.run.count).sum();
        let mut bytes = if with_unmoved { self.bytes() } else { self.kept.bytes };

        for oldest in runs {
            let has_expired = oldest.dead_lettered_at.after(limits.age) <= now;
            let count = if has_expired { oldest.run.count } else { oldest.excess(messages, bytes, limits) };

            deletion.add(count, oldest.part(0, count).bytes);
            if count < oldest.run.count {
                return;
            }
            messages -= count;
            bytes = bytes.saturating_sub(oldest.bytes);
        }
    }

    fn bytes(&self) -> u64 {
        self.kept.bytes.saturating_add(self.pending.bytes).saturating_add(self.waiting.bytes)
    }

    /// The runs that the leader must try to move now, oldest first.
    pub(crate) fn pending_runs(&self) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.numbers_to_retry()
            .chain(&self.pending.first_numbers)
            .filter_map(|number| Some((*number, self.runs.get(number)?)))
    }

    pub(crate) fn pending_run_count(&self) -> usize {
        self.pending.first_numbers.len()
    }

    /// Number of dead letters that the leader has not tried to move yet.
    pub(crate) fn pending_count(&self) -> u64 {
        self.pending.messages
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.pending_runs().next().is_some()
    }

    /// Number of pending and waiting dead letters.
    pub(crate) fn unmoved(&self) -> u64 {
        self.pending.messages + self.waiting.messages
    }

    /// Size of the measured payloads of the pending and waiting dead letters.
    pub(crate) fn unmoved_bytes(&self) -> u64 {
        self.pending.payload_bytes.saturating_add(self.waiting.payload_bytes)
    }

    fn index_of(&mut self, state: &MoveState) -> &mut RunIndex {
        match state {
            MoveState::Kept => &mut self.kept,
            MoveState::Pending => &mut self.pending,
            MoveState::Waiting(_) => &mut self.waiting,
        }
    }

    /// Inserts a run and updates the indexes and the totals.
    pub(crate) fn insert(&mut self, number: u64, dead_run: DeadRun) {
        self.by_offset.insert(dead_run.index_key(number));

        let index = self.index_of(&dead_run.state);
        index.first_numbers.insert(number);
        index.messages = index.messages.saturating_add(dead_run.run.count);
        index.bytes = index.bytes.saturating_add(dead_run.bytes);
        index.payload_bytes =
            index.payload_bytes.saturating_add(dead_run.run.label.bytes_of(dead_run.run.count));

        self.runs.insert(number, dead_run);
    }

    fn remove(&mut self, number: u64) -> Option<DeadRun> {
        let dead_run = self.runs.remove(&number)?;
        self.by_offset.remove(&dead_run.index_key(number));

        let index = self.index_of(&dead_run.state);
        index.first_numbers.remove(&number);
        index.messages = index.messages.saturating_sub(dead_run.run.count);
        index.bytes = index.bytes.saturating_sub(dead_run.bytes);
        index.payload_bytes =
            index.payload_bytes.saturating_sub(dead_run.run.label.bytes_of(dead_run.run.count));

        Some(dead_run)
    }
}

/// A point-in-time summary of a queue's dead letters. Their count is in [`crate::MessageCounters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadLettersView {
    /// Approximate bytes of all dead letters.
    pub bytes: u64,
    /// Log time at which the oldest dead letter expires.
    pub next_expiry: Option<Millis>,
    /// The dead letters are at their limit, so the queue drops the oldest or refuses publishes.
    pub is_full: bool,
    /// Number of dead letters that are still on their way to the dead-letter topic.
    pub unmoved: u64,
}

impl Queue {
    pub(crate) fn view_dead_letters(&self) -> DeadLettersView {
        DeadLettersView {
            bytes: self.dead_letters.bytes(),
            next_expiry: self.dead_letters.next_expiry(&self.config.dead_letters),
            is_full: self.dead_letters_are_full(),
            unmoved: self.dead_letters.unmoved(),
        }
    }

    /// Whether the queue retains failed messages as dead letters instead of dropping them.
    pub(crate) fn retains_dead_letters(&self) -> bool {
        self.config.dead_letters.messages_max > 0
    }

    /// Whether the queue retains dead letters, and they have reached their message or byte limit.
    pub(crate) fn dead_letters_are_full(&self) -> bool {
        let DeadLetters { kept, waiting, .. } = &self.dead_letters;

        self.is_at_dead_letter_limit(
            kept.messages + waiting.messages,
            kept.bytes.saturating_add(waiting.bytes),
        )
    }

    /// Whether the dead letters that must not be dropped have reached a limit.
    pub(crate) fn dead_letters_block_publishes(&self) -> bool {
        let RunIndex { messages, bytes, .. } = self.dead_letters.waiting;

        if self.config.dead_letters.keeps_all {
            self.dead_letters_are_full()
        } else {
            self.is_at_dead_letter_limit(messages, bytes)
        }
    }

    fn is_at_dead_letter_limit(&self, messages: u64, bytes: u64) -> bool {
        let limits = &self.config.dead_letters;

        self.retains_dead_letters() && (messages >= limits.messages_max || bytes >= limits.bytes_max)
    }

    fn push_dead_letters(&mut self, mut dead_run: DeadRun, ctx: &mut Context) {
        let mut first = self.dead_letters.next_number;
        self.dead_letters.next_number += dead_run.run.count;
        self.counters.dead += dead_run.run.count;
        if let Some((&last_first, last)) = self.dead_letters.runs.last_key_value()
            && last_first + last.run.count == first
            && last.is_continued_by(&dead_run)
        {
            dead_run.run = ReadyRun { count: last.run.count + dead_run.run.count, ..last.run };
            dead_run.bytes += last.bytes;
            first = last_first;

            self.dead_letters.remove(last_first);
        }
        self.dead_letters.insert(first, dead_run);
        ctx.touch(self.dead_letter_page_key(first));
        ctx.touch_queue(self.id);
    }

    /// Removes `count` dead letters starting at number `first`. They must all belong to one run.
    pub(crate) fn take_dead_letters(&mut self, first: u64, count: u64, ctx: &mut Context) -> Option<DeadRun> {
        let number = *self.dead_letters.runs.range(..=first).next_back()?.0;
        let dead_run = self.dead_letters.remove(number)?;
        let (skipped, end) = (first - number, first - number + count);
        for (from, upto) in [(0, skipped), (end, dead_run.run.count)] {
            if from < upto {
                self.dead_letters.insert(number + from, dead_run.part(from, upto - from));
                ctx.touch(self.dead_letter_page_key(number + from));
            }
        }
        self.counters.dead -= count;
        ctx.touch(self.dead_letter_page_key(number));
        ctx.touch_queue(self.id);
        Some(dead_run.part(skipped, count))
    }

    /// Changes the state of `count` dead letters, starting at number `first`. They must all belong to one run.
    pub(crate) fn set_move_state(&mut self, first: u64, count: u64, state: MoveState, ctx: &mut Context) {
        let Some(dead_run) = self.take_dead_letters(first, count, ctx).expected() else { return };

        self.dead_letters.insert(first, DeadRun { state, ..dead_run });
        self.counters.dead += count;
        ctx.touch(self.dead_letter_page_key(first));
    }

    pub(crate) fn dead_letter_page_key(&self, number: u64) -> RowKey {
        RowKey::DeadLetters(self.id, number / numbers_per_page())
    }
}

impl Shard {
    /// Names of up to `max` queues whose dead letters are at their limit.
    pub fn queues_at_dead_letter_limit(&self, max: usize) -> Vec<&QueueName> {
        let full = self.at_dead_letter_limit.iter().filter_map(|id| self.queues.get(id));
        full.map(|queue| &queue.name).take(max).collect()
    }

    /// Retains messages that were removed from the queue as dead letters, regardless of the limits.
    pub(crate) fn retain_dead_letters(
        &mut self,
        id: QueueId,
        removed: &RemovedRun,
        cause: DeathCause,
        state: MoveState,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let Some(topic) = self.topics.get(&removed.topic).expected() else { return };
        let bytes = topic.bytes_in_range(removed.offset, removed.count);

        let DeathCause { reason, failure } = cause;
        let dead_run =
            DeadRun { run: removed.to_ready(), reason, failure, dead_lettered_at: ctx.now, bytes, state };
        queue.push_dead_letters(dead_run, ctx);
    }

    /// Drops up to `count` dead letters starting at `number`, from one run and within the entry's budget. Returns how
    /// many were dropped.
    pub(crate) fn drop_dead_letters(
        &mut self,
        id: QueueId,
        (number, count): (u64, u64),
        outcome: impl FnOnce(DeathReason) -> Outcome,
        ctx: &mut Context,
    ) -> u64 {
        let last = number.saturating_add(count.saturating_sub(1));
        let dead_letters = self.queues.get(&id).and_then(|s| s.dead_letters.next_in(number, last));
        let Some((number, dead_run)) = dead_letters.filter(|_| ctx.spend()) else { return 0 };
        let blocks_max = ctx.budget().max(1);
        let (dropped, blocks) =
            self.release_messages((id, (&dead_run.run).into()), outcome(dead_run.reason), blocks_max, ctx);
        ctx.spend_many(blocks);
        if let Some(queue) = self.queues.get_mut(&id)
            && dropped > 0
        {
            queue.take_dead_letters(number, dropped, ctx);
        }
        dropped
    }

    /// Drops the dead letters that exceed their age or a size limit, within the entry's budget.
    pub(crate) fn expire_dead_letters(&mut self, id: QueueId, ctx: &mut Context) {
        while let Some(Queue { dead_letters, config, .. }) = self.queues.get(&id) {
            let has_expired = dead_letters.next_expiry(&config.dead_letters).is_some_and(|at| at <= ctx.now);
            let due = if has_expired {
                dead_letters.runs().next().map(|(number, oldest)| (number, oldest.run.count))
            } else {
                dead_letters.excess(&config.dead_letters)
            };

            let Some((number, count)) = due else { return };
            if self.drop_dead_letters(id, (number, count), |reason| Outcome::Dropped { reason }, ctx) < count
            {
                return;
            }
        }
    }

    /// Removes the dead letters with offsets `from..end` of a topic, because those messages were routed to the
    /// queue again.
    pub(crate) fn remove_rerouted_dead_letters(
        &mut self,
        id: QueueId,
        (topic, from, end): (TopicId, u64, u64),
        ctx: &mut Context,
    ) {
        while let Some(queue) = self.queues.get_mut(&id)
            && let Some((number, count)) = queue.dead_letters.next_from_topic(topic, (from, end))
            && let Some(dead_run) = queue.take_dead_letters(number, count, ctx)
        {
            ctx.spend();
            self.release_messages((id, (&dead_run.run).into()), Outcome::Purged, u32::MAX, ctx);
        }
    }

    /// Moves dead letters to the end of their queue, where they become `run`. They must all belong
    /// to one run.
    pub(crate) fn requeue_dead_letters(
        &mut self,
        id: QueueId,
        number: u64,
        run: ReadyRun,
        ctx: &mut Context,
    ) {
        let Some(queue) = self.queues.get_mut(&id).expected() else { return };
        let Some(dead_run) = queue.take_dead_letters(number, run.count, ctx) else { return };
        let position = queue.positions_at_end(run.count);
        queue.put_ready(position, run, ctx);

        ctx.record_finished(FinishedRun {
            queue: id,
            topic: run.topic,
            offset: run.offset,
            count: run.count,
            outcome: Outcome::Redriven {
                reason: dead_run.reason,
                dead_lettered_at: dead_run.dead_lettered_at,
            },
            attempts: dead_run.run.attempts,
            consumer: None,
            at: ctx.now,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::options::Label;

    fn dead_run(offset: u64, count: u64, bytes: u64) -> DeadRun {
        let run = ReadyRun { topic: TopicId::new(1), offset, count, attempts: 1, label: Label::default() };
        DeadRun {
            run,
            reason: DeathReason::Rejected,
            failure: None,
            dead_lettered_at: Millis::new(5),
            bytes,
            state: MoveState::Kept,
        }
    }

    #[test]
    fn bytes_of_parts_add_up_to_the_run() {
        let whole = dead_run(10, 3, 100);
        let parts = [whole.part(0, 1), whole.part(1, 1), whole.part(2, 1)];
        assert_eq!(parts.each_ref().map(|part| part.run.offset), [10, 11, 12]);
        assert_eq!(parts.map(|part| part.bytes).iter().sum::<u64>(), 100);
        assert_eq!(whole.part(0, 3), whole);
    }

    #[test]
    fn every_offset_of_overlapping_runs_is_found() {
        for length in 3..40 {
            let mut dead = DeadLetters::default();
            dead.insert(0, dead_run(100, length, 0));
            dead.insert(length, dead_run(101, 1, 0));
            let find = |offset| dead.next_from_topic(TopicId::new(1), (offset, offset + 1));
            (0..length).for_each(|number| assert_eq!(find(100 + number), Some((number, 1))));
            assert_eq!([find(99), find(100 + length)], [None, None]);
        }
    }

    #[test]
    fn dead_letters_are_found_by_number_and_by_topic() {
        let mut dead = DeadLetters::default();
        dead.insert(4, dead_run(100, 3, 30));
        dead.insert(10, dead_run(50, 2, 20));
        let numbers = |first, last| dead.next_in(first, last).map(|(n, dead_run)| (n, dead_run.run.count));
        assert_eq!([numbers(0, 3), numbers(0, 5)], [None, Some((4, 2))]);
        assert_eq!([numbers(6, 99), numbers(7, 99), numbers(12, 99)], [Some((6, 1)), Some((10, 2)), None]);
        let messages = |from, end| dead.next_from_topic(TopicId::new(1), (from, end));
        assert_eq!([messages(0, 50), messages(0, 51)], [None, Some((10, 1))]);
        assert_eq!([messages(101, 200), messages(103, 200)], [Some((5, 2)), None]);
        assert_eq!(dead.next_from_topic(TopicId::new(2), (0, u64::MAX)), None);
        assert_eq!(dead.bytes(), 50);
    }
}
