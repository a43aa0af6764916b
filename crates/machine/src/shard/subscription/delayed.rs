//! Delayed messages: scheduled messages and failed messages in backoff. They keep their positions while they wait.

use super::{ReadyRun, Subscription};
use crate::shard::context::Context;
use quorate_types::{Millis, TopicId};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Consecutive messages that become ready together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DelayedRun {
    /// The run that becomes ready at `due`.
    pub(crate) run: ReadyRun,
    pub(crate) due: Millis,
}

impl Subscription {
    pub(crate) fn put_delayed(&mut self, position: u64, delayed: DelayedRun, ctx: &mut Context<'_>) {
        self.counters.delayed += delayed.run.count;
        self.insert_delayed(position, delayed);
        ctx.touch(self.page_key(position));
    }

    /// Inserts a delayed run and updates the indexes. Does not update the counters.
    pub(crate) fn insert_delayed(&mut self, position: u64, delayed: DelayedRun) {
        let run = delayed.run;
        self.delay_times.insert((delayed.due, position));
        self.delayed.insert(position, delayed);
        self.index_expiry(run.label, position);
        if run.attempts == 0 {
            self.scheduled.insert((run.topic, run.offset, position));
        } else if self.config.kind.has_sticky_keys() {
            self.keys.insert_delayed(run.label.key, position);
        } else if self.config.kind.has_single_active_consumer() {
            self.backing_off.insert((Reverse(run.label.priority), position));
        }
    }

    pub(crate) fn remove_delayed(&mut self, position: u64, ctx: &mut Context<'_>) -> Option<DelayedRun> {
        let delayed = self.delayed.remove(&position)?;
        self.delay_times.remove(&(delayed.due, position));
        let run = delayed.run;
        self.counters.delayed -= run.count;
        self.unindex_expiry(run.label, position);
        if run.attempts == 0 {
            self.scheduled.remove(&(run.topic, run.offset, position));
        } else if self.config.kind.has_sticky_keys() {
            self.keys.remove_delayed(run.label.key, position);
        } else if self.config.kind.has_single_active_consumer() {
            self.backing_off.remove(&(Reverse(run.label.priority), position));
        }
        ctx.touch(self.page_key(position));
        Some(delayed)
    }

    /// First positions of the scheduled runs that contain `offset`. There are several if the subscription was rewound.
    /// `first` is the first offset of the message's block; a scheduled run never spans blocks.
    pub(crate) fn scheduled_at(&self, topic: TopicId, first: u64, offset: u64) -> Vec<u64> {
        let runs = self.scheduled.range((topic, first, 0)..=(topic, offset, u64::MAX));
        let contains = |begin: u64, position: &u64| {
            self.delayed.get(position).is_some_and(|delayed| offset - begin < delayed.run.count)
        };
        runs.filter(|(_, begin, position)| contains(*begin, position))
            .map(|(.., position)| *position)
            .collect()
    }

    /// Removes and returns the first `count` messages of the delayed run at `position`.
    pub(crate) fn take_delayed(
        &mut self,
        position: u64,
        count: u64,
        ctx: &mut Context<'_>,
    ) -> Option<ReadyRun> {
        let DelayedRun { run, due } = self.remove_delayed(position, ctx)?;
        let count = count.min(run.count);
        if count < run.count {
            let rest = ReadyRun { offset: run.offset + count, count: run.count - count, ..run };
            self.put_delayed(position + count, DelayedRun { run: rest, due }, ctx);
        }
        Some(ReadyRun { count, ..run })
    }

    /// The earliest time at which a lease, a delay, a TTL or a dead letter expires.
    pub(crate) fn next_timeout(&self) -> Option<Millis> {
        let first = |times: &BTreeSet<(Millis, u64)>| times.first().map(|(at, _)| *at);
        let queue = [first(&self.lease_deadlines), first(&self.delay_times), first(&self.expiry_times)];
        queue.into_iter().chain([self.dead_letters.next_expiry(&self.config.dead_letters)]).flatten().min()
    }
}
