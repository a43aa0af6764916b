//! Messages of a subscription that wait for their time, at their old positions.

use super::context::Context;
use super::subscription::{Ready, Subscription};
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Consecutive messages that become ready together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Delayed {
    /// What they are then.
    pub(crate) run: Ready,
    pub(crate) due: Millis,
}

impl Subscription {
    pub(crate) fn put_delayed(&mut self, position: u64, delayed: Delayed, ctx: &mut Context<'_>) {
        self.ledger.delayed += delayed.run.count;
        self.insert_delayed(position, delayed);
        ctx.touch(self.page(position));
    }

    /// Enters it with all that is derived from it.
    pub(super) fn insert_delayed(&mut self, position: u64, delayed: Delayed) {
        let run = delayed.run;
        self.delays.insert((delayed.due, position));
        self.delayed.insert(position, delayed);
        self.note_expiry(run.label, position);
        if run.attempts == 0 {
            self.scheduled.insert((run.topic, run.offset, position));
        } else if self.config.kind.has_sticky_keys() {
            self.keys.waits(run.label.key, position);
        } else if self.config.kind.has_one_active() {
            self.backing_off.insert((Reverse(run.label.priority), position));
        }
    }

    pub(crate) fn remove_delayed(&mut self, position: u64, ctx: &mut Context<'_>) -> Option<Delayed> {
        let delayed = self.delayed.remove(&position)?;
        self.delays.remove(&(delayed.due, position));
        let run = delayed.run;
        self.ledger.delayed -= run.count;
        self.forget_expiry(run.label, position);
        if run.attempts == 0 {
            self.scheduled.remove(&(run.topic, run.offset, position));
        } else if self.config.kind.has_sticky_keys() {
            self.keys.waits_no_more(run.label.key, position);
        } else if self.config.kind.has_one_active() {
            self.backing_off.remove(&(Reverse(run.label.priority), position));
        }
        ctx.touch(self.page(position));
        Some(delayed)
    }

    /// Where runs begin that hold the scheduled message at an offset, which lies in a topic's block that begins at `first`: more
    /// than one where the subscription went back in the topic. A run never reaches beyond its block.
    pub(crate) fn scheduled_at(&self, topic: TopicId, first: u64, offset: u64) -> Vec<u64> {
        let runs = self.scheduled.range((topic, first, 0)..=(topic, offset, u64::MAX));
        let holds = |begin: u64, position: &u64| {
            self.delayed.get(position).is_some_and(|delayed| offset - begin < delayed.run.count)
        };
        runs.filter(|(_, begin, position)| holds(*begin, position)).map(|(.., position)| *position).collect()
    }

    /// Takes the first `count` messages of what waits at `position` for its time out of the queue.
    pub(super) fn cut_delayed(&mut self, position: u64, count: u64, ctx: &mut Context<'_>) -> Option<Ready> {
        let Delayed { run, due } = self.remove_delayed(position, ctx)?;
        let count = count.min(run.count);
        if count < run.count {
            let rest = Ready { offset: run.offset + count, count: run.count - count, ..run };
            self.put_delayed(position + count, Delayed { run: rest, due }, ctx);
        }
        Some(Ready { count, ..run })
    }

    /// When the next lease, delay or time to live ends, or the time of the oldest dead letter.
    pub(crate) fn next_return(&self) -> Option<Millis> {
        let first = |times: &BTreeSet<(Millis, u64)>| times.first().map(|(at, _)| *at);
        let queue = [first(&self.deadlines), first(&self.delays), first(&self.expiries)];
        queue.into_iter().chain([self.dead.first_ends(&self.config.dead_letters)]).flatten().min()
    }
}
