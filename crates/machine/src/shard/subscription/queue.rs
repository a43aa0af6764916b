//! A subscription's queue: runs of ready, leased and delayed messages, keyed by their first position.
//!
//! Every run enters the queue through [`Subscription::insert`] and leaves it through `finish_removal`. Both call
//! `account_for`, which keeps the counters and all indexes in step with the runs. Only [`Subscription::put_ready`]
//! changes a run in place: it extends the run at its end, which affects no index.
//!
//! A *run* is consecutive messages in the same state, and a *position* is the number of a message in the subscription.
//! A run's *label* holds its key, priority and expiry time.

use super::Subscription;
use super::run::{DelayedRun, Lease, QueuedRun, ReadyRun};
use crate::shard::context::Context;
use crate::shard::delivery::key_affinity::KeyAffinity;
use crate::shard::sets::set_member;
use quorate_types::{Millis, TopicId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

/// Indexes of a subscription's runs, which they identify by first position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RunIndexes {
    /// Priority of each ready run, if priorities are enabled.
    by_priority: BTreeSet<(Reverse<u8>, u64)>,
    /// Expiry time of each ready or delayed run with a TTL.
    pub(crate) expiry_times: BTreeSet<(Millis, u64)>,
    /// Which consumer holds which key, in a key-shared subscription.
    pub(crate) keys: KeyAffinity,
    /// Deadline of each lease that has one.
    pub(crate) lease_deadlines: BTreeSet<(Millis, u64)>,
    /// Due time of each delayed run.
    pub(crate) delay_times: BTreeSet<(Millis, u64)>,
    /// Priority of each run that is delayed after a failed attempt, if only one consumer is active at a time. These
    /// runs hold back later messages of the same priority, and all messages of a lower priority.
    backing_off: BTreeSet<(Reverse<u8>, u64)>,
    /// Topic and first offset of each scheduled run: a delayed run that was never delivered.
    scheduled: BTreeSet<(TopicId, u64, u64)>,
}

/// The part of a lease that [`Subscription::take_lease_part`] removed.
#[derive(Debug)]
pub(crate) struct LeasePart {
    pub(crate) position: u64,
    pub(crate) lease: Lease,
    /// The first position of the new lease for the messages after the removed part, if there are any.
    pub(crate) remainder_start: Option<u64>,
}

impl Subscription {
    /// Adds a run and marks its row as changed. [`Self::put_ready`] also merges ready runs.
    pub(crate) fn put(&mut self, position: u64, queued: QueuedRun, ctx: &mut Context) {
        self.insert(position, queued);
        ctx.touch(self.page_key(position));
    }

    /// Adds ready messages at their positions, and merges them with adjacent runs where possible.
    pub(crate) fn put_ready(&mut self, position: u64, mut run: ReadyRun, ctx: &mut Context) {
        let next_start = position + run.count;
        if let Some(next) = self.ready.get(&next_start).copied()
            && run.is_continued_by(&next)
        {
            self.take_from_run(next_start, (0, next.count), ctx);
            run.append(&next);
        }
        if let Some((&previous_start, previous)) = self.ready.range_mut(..position).next_back()
            && previous_start + previous.count == position
            && previous.is_continued_by(&run)
        {
            previous.append(&run);
            self.counters.ready += run.count;
            ctx.touch(self.page_key(previous_start));
            return;
        }
        self.put(position, QueuedRun::Ready(run), ctx);
    }

    /// Adds a run without marking its row as changed, which is what loading needs.
    pub(crate) fn insert(&mut self, position: u64, queued: QueuedRun) {
        match queued {
            QueuedRun::Ready(run) => _ = self.ready.insert(position, run),
            QueuedRun::Leased(lease) => _ = self.leases.insert(position, lease),
            QueuedRun::Delayed(delayed) => _ = self.delayed.insert(position, delayed),
        }
        self.account_for(position, queued, true);
    }

    /// Updates the counters and the indexes for a run that was added or removed.
    fn account_for(&mut self, position: u64, queued: QueuedRun, is_added: bool) {
        let ReadyRun { topic, offset, count, attempts, label } = queued.messages();
        let (indexes, kind) = (&mut self.indexes, self.config.kind);
        if !queued.is_leased() && label.expires > Millis::default() {
            set_member(&mut indexes.expiry_times, (label.expires, position), is_added);
        }
        let counter = match queued {
            QueuedRun::Ready(_) => {
                if self.config.has_priorities() {
                    set_member(&mut indexes.by_priority, (Reverse(label.priority), position), is_added);
                }
                if kind.has_sticky_keys() {
                    indexes.keys.set_ready(label.key, position, is_added);
                }
                &mut self.counters.ready
            }
            QueuedRun::Leased(lease) => {
                if let Some(deadline) = lease.deadline {
                    set_member(&mut indexes.lease_deadlines, (deadline, position), is_added);
                }
                if kind.has_sticky_keys() {
                    indexes.keys.set_leased(label.key, position, is_added.then_some(lease.consumer));
                }
                &mut self.counters.leased
            }
            QueuedRun::Delayed(DelayedRun { due, .. }) => {
                set_member(&mut indexes.delay_times, (due, position), is_added);
                if attempts == 0 {
                    set_member(&mut indexes.scheduled, (topic, offset, position), is_added);
                } else if kind.has_sticky_keys() {
                    indexes.keys.set_delayed(label.key, position, is_added);
                } else if kind.has_single_active_consumer() {
                    set_member(&mut indexes.backing_off, (Reverse(label.priority), position), is_added);
                }
                &mut self.counters.delayed
            }
        };
        *counter = if is_added { counter.saturating_add(count) } else { *counter - count };
    }

    /// Accounts for a run that was taken out of its map, and puts back its messages outside `skipped..end`. That
    /// range is relative to the start of the run.
    fn finish_removal(
        &mut self,
        position: u64,
        whole: QueuedRun,
        (skipped, end): (u64, u64),
        ctx: &mut Context,
    ) {
        self.account_for(position, whole, false);
        ctx.touch(self.page_key(position));
        for (from, upto) in [(0, skipped), (end, whole.messages().count)] {
            if from < upto {
                self.put(position + from, whole.part(from, upto - from), ctx);
            }
        }
    }

    /// Removes and returns up to `count` messages that follow the first `skipped` of the ready or delayed run at
    /// `position`. The run must have more than `skipped` messages.
    pub(crate) fn take_from_run(
        &mut self,
        position: u64,
        (skipped, count): (u64, u64),
        ctx: &mut Context,
    ) -> Option<ReadyRun> {
        let ready = self.ready.remove(&position).map(QueuedRun::Ready);
        let whole = ready.or_else(|| self.delayed.remove(&position).map(QueuedRun::Delayed))?;
        let count = count.min(whole.messages().count - skipped);
        self.finish_removal(position, whole, (skipped, skipped + count), ctx);
        Some(whole.messages().part(skipped, count))
    }

    /// Removes `count` messages starting at `position`. They must all belong to one ready or delayed run.
    pub(crate) fn take_unleased(&mut self, (position, count): (u64, u64), ctx: &mut Context) {
        let ready = self.ready.range(..=position).next_back().map(|(start, _)| *start);
        let delayed = self.delayed.range(..=position).next_back().map(|(start, _)| *start);
        if let Some(start) = ready.max(delayed) {
            self.take_from_run(start, (position - start, count), ctx);
        }
    }

    /// Removes the whole lease at `position`.
    pub(crate) fn take_lease(&mut self, position: u64, ctx: &mut Context) -> Option<LeasePart> {
        self.take_lease_part(position, (0, u64::MAX), ctx)
    }

    /// Removes the positions `first..=last` from the lease that starts at `position`. Its other messages stay leased.
    pub(crate) fn take_lease_part(
        &mut self,
        position: u64,
        (first, last): (u64, u64),
        ctx: &mut Context,
    ) -> Option<LeasePart> {
        let Entry::Occupied(entry) = self.leases.entry(position) else { return None };
        let lease_end = position + entry.get().count;
        let (begin, end) = (first.max(position), last.saturating_add(1).min(lease_end));
        if begin >= end {
            return None;
        }
        let whole = entry.remove();
        self.finish_removal(position, QueuedRun::Leased(whole), (begin - position, end - position), ctx);
        let lease = whole.part(begin - position, end - begin);
        Some(LeasePart { position: begin, lease, remainder_start: (end < lease_end).then_some(end) })
    }

    /// Position of the first ready run, by priority and then by position. `None` if no message is ready, or if a run in
    /// `backing_off` holds it back.
    pub(crate) fn front(&self) -> Option<u64> {
        let front = if self.config.has_priorities() {
            *self.indexes.by_priority.first()?
        } else {
            (Reverse(0), *self.ready.keys().next()?)
        };
        self.indexes.backing_off.first().is_none_or(|waiting| front < *waiting).then_some(front.1)
    }

    /// Whether the ready messages at `position` have no attempts left. That happens if their last failure could not be
    /// attributed to them, or if there was no room to dead-letter them. Each is then delivered alone, so that its next
    /// failure is certainly its own.
    pub(crate) fn must_isolate(&self, position: u64) -> bool {
        // Most subscriptions have no limit on attempts, and need no lookup.
        self.config.max_attempts.is_some()
            && self
                .ready
                .get(&position)
                .is_some_and(|run| self.config.isolates_after(run.label.attempts_used(run.attempts)))
    }

    /// First positions of the scheduled runs that contain `offset`. There are several if the subscription was rewound.
    /// `first` is the first offset of the message's block; a scheduled run never spans blocks.
    pub(crate) fn scheduled_at(&self, topic: TopicId, first: u64, offset: u64) -> Vec<u64> {
        let runs = self.indexes.scheduled.range((topic, first, 0)..=(topic, offset, u64::MAX));
        let if_contained = |&(_, begin, start): &(TopicId, u64, u64)| {
            (offset - begin < self.delayed.get(&start)?.run.count).then_some(start)
        };
        runs.filter_map(if_contained).collect()
    }

    /// The first ready or delayed messages at or after `position`. They may start in the middle of a run.
    pub(crate) fn next_unleased(&self, position: u64) -> Option<(u64, ReadyRun)> {
        let ready = first_messages_from(&self.ready, QueuedRun::Ready, position);
        let delayed = first_messages_from(&self.delayed, QueuedRun::Delayed, position);
        let (position, queued) = ready.into_iter().chain(delayed).min_by_key(|(position, _)| *position)?;
        Some((position, queued.messages()))
    }

    /// For each ready or delayed run that overlaps the positions `from..end`, the number of its messages in that range.
    pub(crate) fn unleased_counts(&self, from: u64, end: u64) -> impl Iterator<Item = u64> {
        let ready = counts_in_range(&self.ready, QueuedRun::Ready, (from, end));
        ready.chain(counts_in_range(&self.delayed, QueuedRun::Delayed, (from, end)))
    }

    /// Number of ready messages that no unfinished purge covers.
    pub(crate) fn ready_after_purge(&self) -> u64 {
        if self.purge_below == 0 {
            return self.counters.ready;
        }
        counts_in_range(&self.ready, QueuedRun::Ready, (self.purge_below, self.next_position)).sum()
    }

    /// Number of ready and delayed messages that no unfinished purge covers. During a purge, each run costs one step.
    pub(crate) fn unleased_after_purge(&self, ctx: &mut Context) -> u64 {
        if self.purge_below == 0 {
            return self.counters.ready + self.counters.delayed;
        }
        self.unleased_counts(self.purge_below, self.next_position).inspect(|_| ctx.count_steps(1)).sum()
    }

    /// All runs: first the ready ones, then the leases, then the delayed ones.
    pub(crate) fn runs_by_state(&self) -> impl Iterator<Item = (u64, QueuedRun)> {
        let ready = self.ready.iter().map(|(start, run)| (*start, QueuedRun::Ready(*run)));
        let leased = self.leases.iter().map(|(start, lease)| (*start, QueuedRun::Leased(*lease)));
        let delayed = self.delayed.iter().map(|(start, run)| (*start, QueuedRun::Delayed(*run)));
        ready.chain(leased).chain(delayed)
    }

    /// The first run that starts at or after `position`.
    pub(crate) fn next_run(&self, position: u64) -> Option<(u64, QueuedRun)> {
        let ready = self.ready.range(position..).next().map(|(p, run)| (*p, QueuedRun::Ready(*run)));
        let leased = self.leases.range(position..).next().map(|(p, lease)| (*p, QueuedRun::Leased(*lease)));
        let delayed = self.delayed.range(position..).next().map(|(p, run)| (*p, QueuedRun::Delayed(*run)));
        [ready, leased, delayed].into_iter().flatten().min_by_key(|(start, _)| *start)
    }

    /// The runs that start at or after `position`, in order of position.
    pub(crate) fn runs_from(&self, position: u64) -> impl Iterator<Item = (u64, QueuedRun)> {
        std::iter::successors(self.next_run(position), |(start, _)| self.next_run(start + 1))
    }

    /// All unsettled messages, in order of position.
    pub(crate) fn runs(&self) -> impl Iterator<Item = ReadyRun> {
        self.runs_from(0).map(|(_, queued)| queued.messages())
    }
}

/// For each of `runs` that overlaps the positions `from..end`, the number of its messages in that range.
fn counts_in_range<T: Copy>(
    runs: &BTreeMap<u64, T>,
    state: fn(T) -> QueuedRun,
    (from, end): (u64, u64),
) -> impl Iterator<Item = u64> {
    let candidates = runs.range(..from).next_back().into_iter().chain(runs.range(from..end.max(from)));
    let counts = candidates.map(move |(&start, run)| {
        let run_end = start + state(*run).messages().count;
        run_end.min(end).saturating_sub(start.max(from))
    });
    counts.filter(|count| *count > 0)
}

/// The first messages at or after position `from` in the map of one state, with their position.
pub(crate) fn first_messages_from<T: Copy>(
    runs: &BTreeMap<u64, T>,
    state: fn(T) -> QueuedRun,
    from: u64,
) -> Option<(u64, QueuedRun)> {
    let mut candidates = runs.range(..from).next_back().into_iter().chain(runs.range(from..).next());
    candidates.find_map(|(&start, run)| {
        let queued = state(*run);
        let (skipped, count) = (from.saturating_sub(start), queued.messages().count);
        (skipped < count).then(|| (start + skipped, queued.part(skipped, count - skipped)))
    })
}
