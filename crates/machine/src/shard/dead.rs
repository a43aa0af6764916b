//! Dead letters: messages that a subscription has given up, and keeps until somebody redrives or discards them.
//!
//! They are numbered in the order in which they died, apart from the positions of the queue. Whatever works with positions
//! therefore ignores them: purges, marks, the order of keys, the limit of the backlog and the age of the oldest message.

use super::{Context, Gone, Ready, Shard, Subscription};
use crate::config::DeadLetterLimits;
use crate::ended::Outcome;
use crate::provenance::DeathReason;
use crate::rows::RowKey;
use crate::rows::dead_letters::NUMBERS_PER_PAGE;
use quorate_types::{Millis, SubscriptionId, SubscriptionName, TopicId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Consecutive messages of a topic that died together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeadRun {
    /// The messages, without a time to live.
    pub(crate) run: Ready,
    pub(crate) reason: DeathReason,
    pub(crate) died: Millis,
    /// Their share of the blocks in which they lay when they died.
    pub(crate) bytes: u64,
}

impl DeadRun {
    fn goes_on_with(&self, next: &Self) -> bool {
        self.run.goes_on_with(&next.run) && (self.reason, self.died) == (next.reason, next.died)
    }

    /// The `count` messages behind the first `skipped`. The bytes of all parts add up to those of the whole.
    fn part(&self, skipped: u64, count: u64) -> Self {
        let upto = |messages: u64| {
            let bytes = u128::from(self.bytes) * u128::from(messages) / u128::from(self.run.count.max(1));
            u64::try_from(bytes).unwrap_or(u64::MAX)
        };
        let run = Ready { offset: self.run.offset + skipped, count, ..self.run };
        Self { run, bytes: upto(skipped + count) - upto(skipped), ..*self }
    }
}

/// The dead letters of one subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeadLetters {
    /// By the number of the first message.
    runs: BTreeMap<u64, DeadRun>,
    /// The number of the message that dies next. Numbers are never used again.
    pub(crate) next_number: u64,
    /// Topic, first offset and number of each run. Derived.
    places: BTreeSet<(TopicId, u64, u64)>,
    /// Of all runs. Derived.
    bytes: u64,
}

impl DeadLetters {
    pub(crate) fn with_next_number(next_number: u64) -> Self {
        Self { next_number, ..Self::default() }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.runs.iter().map(|(number, letters)| (*number, letters))
    }

    /// The runs that begin in a range of numbers.
    pub(crate) fn beginning_in(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, &DeadRun)> {
        self.runs.range(first..=last).map(|(number, letters)| (*number, letters))
    }

    /// The first messages of a range of numbers that are still dead letters: the number of the first, and all of its run that
    /// lies in the range.
    pub(crate) fn next_in(&self, first: u64, last: u64) -> Option<(u64, DeadRun)> {
        let end_of = |(number, letters): (&u64, &DeadRun)| number + letters.run.count;
        let around = self.runs.range(..first).next_back().filter(|run| end_of(*run) > first);
        let (&number, letters) = around.or_else(|| self.runs.range(first..).next())?;
        let begin = number.max(first);
        let end = (number + letters.run.count).min(last.saturating_add(1));
        (begin < end).then(|| (begin, letters.part(begin - number, end - begin)))
    }

    /// The first messages of `from .. end` of a topic that are dead letters: the number of the first, and how many.
    pub(super) fn next_of_topic(&self, topic: TopicId, (from, end): (u64, u64)) -> Option<(u64, u64)> {
        let before = self.places.range(..(topic, from, 0)).next_back();
        let after = self.places.range((topic, from, 0)..(topic, end, 0)).next();
        [before, after].into_iter().flatten().find_map(|(of, offset, number)| {
            let count = self.runs.get(number)?.run.count;
            let (begin, end) = (from.max(*offset), end.min(offset + count));
            (*of == topic && begin < end).then(|| (number + (begin - offset), end - begin))
        })
    }

    /// How many dead letters are messages of a topic.
    pub(crate) fn count_of_topic(&self, topic: TopicId) -> u64 {
        let places = self.places.range((topic, 0, 0)..=(topic, u64::MAX, u64::MAX));
        places.filter_map(|(.., number)| self.runs.get(number)).map(|letters| letters.run.count).sum()
    }

    /// When the oldest dead letter is dropped.
    pub(crate) fn first_ends(&self, limits: &DeadLetterLimits) -> Option<Millis> {
        self.runs.first_key_value().map(|(_, letters)| letters.died.after(limits.age))
    }

    /// Enters a run with all that is derived from it.
    pub(crate) fn insert(&mut self, number: u64, letters: DeadRun) {
        self.places.insert((letters.run.topic, letters.run.offset, number));
        self.bytes = self.bytes.saturating_add(letters.bytes);
        self.runs.insert(number, letters);
    }

    fn remove(&mut self, number: u64) -> Option<DeadRun> {
        let letters = self.runs.remove(&number)?;
        self.places.remove(&(letters.run.topic, letters.run.offset, number));
        self.bytes = self.bytes.saturating_sub(letters.bytes);
        Some(letters)
    }
}

/// The dead letters of a subscription at one moment. Their number is in its [`crate::Ledger`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeadLettersView {
    /// Their bytes, about.
    pub bytes: u64,
    /// When the oldest is dropped: log time.
    pub first_ends: Option<Millis>,
    /// They are at their limit: further messages that fail return to the queue.
    pub is_full: bool,
}

impl Subscription {
    pub(super) fn view_dead_letters(&self) -> DeadLettersView {
        DeadLettersView {
            bytes: self.dead.bytes(),
            first_ends: self.dead.first_ends(&self.config.dead_letters),
            is_full: self.keeps_dead_letters() && self.has_all_dead_letters(),
        }
    }

    /// Whether failed messages stay in it as dead letters; else they are dropped.
    pub(super) fn keeps_dead_letters(&self) -> bool {
        self.config.dead_letters.messages_max > 0
    }

    /// Whether it has as many dead letters as it may have.
    pub(super) fn has_all_dead_letters(&self) -> bool {
        let limits = &self.config.dead_letters;
        self.ledger.dead >= limits.messages_max || self.dead.bytes() >= limits.bytes_max
    }

    /// How many of the first of `count` messages with so many bytes it can keep as dead letters, after others. The last of them
    /// may exceed the limit of bytes, so that [`Self::has_all_dead_letters`] is exact.
    pub(super) fn room_for_dead_letters(&self, (count, bytes): (u64, u64), others: (u64, u64)) -> u64 {
        let limits = &self.config.dead_letters;
        let messages = count.min(limits.messages_max.saturating_sub(self.ledger.dead + others.0));
        let bytes_left = limits.bytes_max.saturating_sub(self.dead.bytes() + others.1);
        if bytes_left >= bytes {
            return if bytes_left > 0 { messages } else { 0 };
        }
        let fitting = (u128::from(bytes_left) * u128::from(count)).div_ceil(u128::from(bytes));
        messages.min(u64::try_from(fitting).unwrap_or(u64::MAX))
    }

    fn put_dead(&mut self, letters: DeadRun, ctx: &mut Context<'_>) {
        let number = self.dead.next_number;
        self.dead.next_number += letters.run.count;
        self.ledger.dead += letters.run.count;
        let last = self.dead.runs.last_key_value().map(|(first, last)| (*first, *last));
        let joined =
            last.filter(|(first, last)| first + last.run.count == number && last.goes_on_with(&letters));
        let (first, letters) = match joined {
            Some((first, DeadRun { run, bytes, .. })) => {
                self.dead.remove(first);
                let run = Ready { count: run.count + letters.run.count, ..run };
                (first, DeadRun { run, bytes: bytes + letters.bytes, ..letters })
            }
            None => (number, letters),
        };
        self.dead.insert(first, letters);
        ctx.touch(self.dead_page(first));
        ctx.touch_subscription(self.id);
    }

    /// Takes `count` messages of one run out of the dead letters, from the one with that number on.
    fn cut_dead(&mut self, first: u64, count: u64, ctx: &mut Context<'_>) -> Option<DeadRun> {
        let number = *self.dead.runs.range(..=first).next_back()?.0;
        let whole = self.dead.remove(number)?;
        let (skipped, end) = (first - number, first - number + count);
        for (from, upto) in [(0, skipped), (end, whole.run.count)] {
            if from < upto {
                self.dead.insert(number + from, whole.part(from, upto - from));
                ctx.touch(self.dead_page(number + from));
            }
        }
        self.ledger.dead -= count;
        ctx.touch(self.dead_page(number));
        ctx.touch_subscription(self.id);
        Some(whole.part(skipped, count))
    }

    pub(super) fn dead_page(&self, number: u64) -> RowKey {
        RowKey::DeadLetters(self.id, number / NUMBERS_PER_PAGE)
    }
}

impl Shard {
    /// The first subscriptions whose dead letters are at their limit, at most `max`.
    #[must_use]
    pub fn full_of_dead_letters(&self, max: usize) -> Vec<&SubscriptionName> {
        let full = self.subscriptions.values().filter(|s| !s.doomed && s.view_dead_letters().is_full);
        full.map(|subscription| &subscription.name).take(max).collect()
    }

    /// Keeps messages that were taken out of the queue as dead letters, regardless of the limits.
    pub(super) fn keep_dead(
        &mut self,
        id: SubscriptionId,
        gone: &Gone,
        reason: DeathReason,
        ctx: &mut Context<'_>,
    ) {
        let (Some(subscription), Some(topic)) =
            (self.subscriptions.get_mut(&id), self.topics.get(&gone.topic))
        else {
            return;
        };
        let bytes = topic.weigh(gone.offset, gone.count, u32::MAX);
        if subscription.weighs() {
            subscription.backlog_bytes = subscription.backlog_bytes.saturating_sub(bytes);
        }
        subscription.put_dead(DeadRun { run: gone.run(), reason, died: ctx.now, bytes }, ctx);
    }

    /// Drops what one run has of `count` dead letters from a number on, as many as the entry's budget has blocks for. Answers how
    /// many those are.
    pub(crate) fn drop_dead(
        &mut self,
        id: SubscriptionId,
        (number, count): (u64, u64),
        outcome: impl FnOnce(DeathReason) -> Outcome,
        ctx: &mut Context<'_>,
    ) -> u64 {
        let last = number.saturating_add(count.saturating_sub(1));
        let found = self.subscriptions.get(&id).and_then(|s| s.dead.next_in(number, last));
        let Some((number, letters)) = found.filter(|_| ctx.spend()) else { return 0 };
        let blocks_max = ctx.budget().max(1);
        let (done, blocks) =
            self.let_go_of((id, (&letters.run).into()), outcome(letters.reason), blocks_max, ctx);
        ctx.spend_some(blocks);
        if let Some(subscription) = self.subscriptions.get_mut(&id)
            && done > 0
        {
            subscription.cut_dead(number, done, ctx);
        }
        done
    }

    /// Dead letters whose time is over are dropped.
    pub(super) fn end_dead_letters(&mut self, id: SubscriptionId, ctx: &mut Context<'_>) {
        while let Some(subscription) = self.subscriptions.get(&id) {
            let ends = subscription.dead.first_ends(&subscription.config.dead_letters);
            let first =
                subscription.dead.runs.first_key_value().filter(|_| ends.is_some_and(|at| at <= ctx.now));
            let Some((&number, letters)) = first else { return };
            let count = letters.run.count;
            if self.drop_dead(id, (number, count), |reason| Outcome::Dropped { reason }, ctx) < count {
                return;
            }
        }
    }

    /// Takes all dead letters that are messages of a deleted topic out of a subscription. Answers whether the entry's budget
    /// allowed it.
    pub(super) fn sweep_dead(&mut self, id: SubscriptionId, topic: TopicId, ctx: &mut Context<'_>) -> bool {
        while let Some(subscription) = self.subscriptions.get(&id) {
            let Some(dead) = subscription.dead.next_of_topic(topic, (0, u64::MAX)) else { break };
            if self.drop_dead(id, dead, |_| Outcome::Purged, ctx) < dead.1 {
                return false;
            }
        }
        true
    }

    /// Messages `from .. end` of a topic were routed to a subscription again: it has them no more as dead letters.
    pub(super) fn revive_dead(
        &mut self,
        id: SubscriptionId,
        (topic, from, end): (TopicId, u64, u64),
        ctx: &mut Context<'_>,
    ) {
        while let Some(subscription) = self.subscriptions.get_mut(&id) {
            let Some((number, count)) = subscription.dead.next_of_topic(topic, (from, end)) else { return };
            let Some(letters) = subscription.cut_dead(number, count, ctx) else { return };
            ctx.spend();
            self.let_go_of((id, (&letters.run).into()), Outcome::Purged, u32::MAX, ctx);
        }
    }

    /// Puts dead letters at the end of their subscription's queue, as if they were new and had no time to live.
    pub(crate) fn requeue_dead(
        &mut self,
        id: SubscriptionId,
        (number, count): (u64, u64),
        ctx: &mut Context<'_>,
    ) {
        let Some(subscription) = self.subscriptions.get_mut(&id) else { return };
        let Some(letters) = subscription.cut_dead(number, count, ctx) else { return };
        let run = Ready { attempts: 0, ..letters.run };
        if subscription.weighs()
            && let Some(topic) = self.topics.get_mut(&run.topic)
        {
            topic.note_weighed((run.offset, run.count), ctx);
            subscription.weigh(Some(topic), (run.offset, run.count));
        }
        let position = subscription.next_position;
        subscription.next_position += run.count;
        // They lie behind later messages of their topic now.
        subscription.went_back = subscription.next_position;
        subscription.put_ready(position, run, ctx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Label;

    fn letters(offset: u64, count: u64, bytes: u64) -> DeadRun {
        let run = Ready { topic: TopicId::new(1), offset, count, attempts: 1, label: Label::default() };
        DeadRun { run, reason: DeathReason::Rejected, died: Millis::new(5), bytes }
    }

    #[test]
    fn parts_of_a_run_have_all_of_its_bytes() {
        let whole = letters(10, 3, 100);
        let parts = [whole.part(0, 1), whole.part(1, 1), whole.part(2, 1)];
        assert_eq!(parts.map(|part| part.run.offset), [10, 11, 12]);
        assert_eq!(parts.map(|part| part.bytes).iter().sum::<u64>(), 100);
        assert_eq!(whole.part(0, 3), whole);
    }

    #[test]
    fn dead_letters_are_found_by_number_and_by_topic() {
        let mut dead = DeadLetters::default();
        dead.insert(4, letters(100, 3, 30));
        dead.insert(10, letters(50, 2, 20));
        let numbers = |first, last| dead.next_in(first, last).map(|(n, letters)| (n, letters.run.count));
        assert_eq!([numbers(0, 3), numbers(0, 5)], [None, Some((4, 2))]);
        assert_eq!([numbers(6, 99), numbers(7, 99), numbers(12, 99)], [Some((6, 1)), Some((10, 2)), None]);
        let messages = |from, end| dead.next_of_topic(TopicId::new(1), (from, end));
        assert_eq!([messages(0, 50), messages(0, 51)], [None, Some((10, 1))]);
        assert_eq!([messages(101, 200), messages(103, 200)], [Some((5, 2)), None]);
        assert_eq!(dead.next_of_topic(TopicId::new(2), (0, u64::MAX)), None);
        assert_eq!((dead.count_of_topic(TopicId::new(1)), dead.bytes()), (5, 50));
    }
}
