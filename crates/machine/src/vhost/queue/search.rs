//! Finds runs in a queue: by position, by priority, by time and by offset.

use super::Queue;
use super::packed_runs::{BY_BACKOFF, BY_DUE_TIME, BY_EXPIRY, BY_PRIORITY, priority_rank};
use super::run::{QueuedRun, ReadyRun};
use crate::context::Context;
use crate::op::RunLocation;
use crate::paged::Ranked;
use quorate_types::{Millis, TopicId, simulation};
use std::ops::Range;

/// Expiry pauses at this many runs of pending dead letters. The leader moves up to as many in one operation.
pub(super) const PENDING_RUNS_MAX: u64 = 10_000;

/// A run with its first position.
pub(crate) type PlacedRun = (u64, QueuedRun);

/// The time at which something happens to the run at a position.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) at: Millis,
    pub(crate) position: u64,
}

impl Deadline {
    /// The position, if the time is not after `now`.
    pub(super) fn if_due(self, now: Millis) -> Option<u64> {
        (self.at <= now).then_some(self.position)
    }
}

impl From<Ranked> for Deadline {
    fn from(Ranked { rank, key }: Ranked) -> Self {
        Self { at: Millis::new(rank), position: key }
    }
}

impl Queue {
    /// Position of the first ready run, by priority and then by position. `None` if no message is ready, or if a run in
    /// backoff holds it back. If only one consumer is active at a time, such a run holds back later messages of its
    /// priority, and all messages of a lower priority.
    pub(crate) fn front(&self) -> Option<u64> {
        let front = match self.ready.first_by(BY_PRIORITY) {
            Some(front) if !self.is_turn_of_oldest(front.key) => front,
            _ => Ranked { rank: priority_rank(0), key: self.ready.first_key()? },
        };
        let backing_off =
            self.delayed.first_by(BY_BACKOFF).filter(|_| self.config.kind.has_single_active_consumer());

        backing_off.is_none_or(|waiting| front < waiting).then_some(front.key)
    }

    /// Position of the first ready run that a purge may remove.
    pub(super) fn first_purgeable(&self) -> Option<u64> {
        if self.mqtt.is_none() {
            return self.ready.first_key();
        }
        self.ready.starting_from(self.sent_below()).find(|(_, run)| run.attempts == 0).map(|(start, _)| start)
    }

    /// The ready or delayed run whose time to live ends first.
    pub(crate) fn next_expiry(&self) -> Option<Deadline> {
        let first =
            self.ready.first_by(BY_EXPIRY).into_iter().chain(self.delayed.first_by(BY_EXPIRY)).min()?;

        (!simulation::bug_enabled("deliver expired messages")).then(|| first.into())
    }

    /// Like [`Self::next_expiry`], but `None` while too many dead letters wait for the leader. A large backlog would otherwise
    /// expire faster than it can be moved, and a dead letter takes more memory than a waiting message.
    pub(super) fn next_removable_expiry(&self) -> Option<Deadline> {
        // Expired messages hold up deliveries and the queue's own expiry, so only a queue without either can wait for long.
        let is_stalled = || {
            self.dead_letters.runs().len() as u64 >= PENDING_RUNS_MAX
                && self.dead_letters.block_publishes
                && self.attached_count() == 0
                && self.expires_at.is_none()
        };

        self.next_expiry().filter(|_| self.dead_letters.pending.runs < PENDING_RUNS_MAX && !is_stalled())
    }

    /// The delayed run that becomes ready first.
    pub(super) fn next_delay_end(&self) -> Option<Deadline> {
        self.delayed.first_by(BY_DUE_TIME).map(Deadline::from)
    }

    /// The lease that expires first.
    pub(super) fn next_lease_end(&self) -> Option<Deadline> {
        let &(renewed_at, position) = self.lease_renewals.first()?;

        Some(Deadline { at: self.config.lease_deadline(renewed_at)?, position })
    }

    /// First positions of the scheduled runs that contain a message: delayed runs that were never delivered. There are
    /// several if the queue was rewound. Each run that has to be examined costs one step.
    pub(crate) fn scheduled_at(&self, topic: TopicId, offset: u64, ctx: &mut Context) -> Vec<u64> {
        let candidates =
            self.delayed.candidates(offset..offset.saturating_add(1)).inspect(|_| ctx.count_steps(1));
        let scheduled = candidates
            .filter(|(_, delayed)| delayed.run.attempts == 0 && delayed.run.contains(topic, offset));

        scheduled.map(|(position, _)| position).collect()
    }

    /// The runs that begin at `from` or later: first the queued runs, then the dead letters.
    pub(crate) fn located_runs(&self, from: RunLocation) -> impl Iterator<Item = (RunLocation, ReadyRun)> {
        let (position, number) = match from {
            RunLocation::Queued(position) => (Some(position), 0),
            RunLocation::Dead(number) => (None, number),
        };
        let queued = position.into_iter().flat_map(|position| self.runs_from(position));
        let queued = queued.map(|(position, run)| (RunLocation::Queued(position), run.messages()));
        let dead = self.dead_letters.runs().starting_from(number);
        queued.chain(dead.map(|(number, dead_run)| (RunLocation::Dead(number), dead_run.run)))
    }

    /// The runs that may contain a message with this offset, in order of position.
    pub(super) fn runs_near_offset(&self, offset: u64) -> impl Iterator<Item = PlacedRun> {
        let offsets = offset..offset.saturating_add(1);
        let ready =
            self.ready.candidates(offsets.clone()).map(|(start, run)| (start, QueuedRun::Ready(*run)));
        let delayed = self.delayed.candidates(offsets).map(|(start, run)| (start, QueuedRun::Delayed(*run)));

        merge(merge(ready, delayed), self.leases_ending_after(0))
    }

    /// The first ready or delayed messages at or after `position`. They may start in the middle of a run.
    pub(crate) fn next_unleased(&self, position: u64) -> Option<(u64, ReadyRun)> {
        let (position, queued) = clip(self.unleased_ending_after(position).next()?, position);

        Some((position, queued.messages()))
    }

    /// For each ready or delayed run that overlaps `positions`, the number of its messages in that range.
    pub(super) fn unleased_counts(&self, positions: Range<u64>) -> impl Iterator<Item = u64> {
        counts_in(self.unleased_ending_after(positions.start), positions)
    }

    /// Number of ready messages at these positions.
    pub(super) fn ready_count_in(&self, positions: Range<u64>) -> u64 {
        counts_in(self.ready_ending_after(positions.start), positions).sum()
    }

    /// Whether an unsettled message has one of these positions.
    pub(super) fn has_unsettled_in(&self, positions: Range<u64>) -> bool {
        counts_in(self.runs_ending_after(positions.start), positions).next().is_some()
    }

    /// Number of ready messages that no unfinished purge covers.
    pub(crate) fn ready_after_purge(&self) -> u64 {
        if self.purge_below == 0 {
            return self.counters.ready;
        }

        self.ready_count_in(self.purge_below..self.next_position)
    }

    /// Number of ready and delayed messages that no unfinished purge covers. During a purge, each run costs one step.
    pub(crate) fn unleased_after_purge(&self, ctx: &mut Context) -> u64 {
        if self.purge_below == 0 {
            return self.counters.ready + self.counters.delayed;
        }

        self.unleased_counts(self.purge_below..self.next_position).inspect(|_| ctx.count_steps(1)).sum()
    }

    /// The run with the lowest position.
    pub(super) fn first_run(&self) -> Option<PlacedRun> {
        self.runs_from(0).next()
    }

    /// The runs that start at or after `position`, in order of position.
    pub(super) fn runs_from(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        self.runs_ending_after(position).skip_while(move |(start, _)| *start < position)
    }

    /// All unsettled messages, in order of position.
    pub(crate) fn runs(&self) -> impl Iterator<Item = ReadyRun> {
        self.runs_from(0).map(|(_, queued)| queued.messages())
    }

    /// The ready run that contains `position`, if there is one, and all later ready runs.
    pub(super) fn ready_ending_after(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        self.ready.ending_after(position).map(|(start, run)| (start, QueuedRun::Ready(*run)))
    }

    /// Like [`Self::ready_ending_after`], for delayed runs.
    pub(super) fn delayed_ending_after(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        self.delayed.ending_after(position).map(|(start, run)| (start, QueuedRun::Delayed(*run)))
    }

    /// Like [`Self::ready_ending_after`], for leases.
    pub(super) fn leases_ending_after(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        let previous = self.leases.range(..position).next_back();
        let containing = previous.filter(|(start, lease)| *start + lease.count > position);
        let leases = containing.into_iter().chain(self.leases.range(position..));

        leases.map(|(start, lease)| (*start, QueuedRun::Leased(*lease)))
    }

    /// Like [`Self::ready_ending_after`], for all runs.
    pub(super) fn runs_ending_after(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        merge(self.unleased_ending_after(position), self.leases_ending_after(position))
    }

    /// Like [`Self::ready_ending_after`], for ready and delayed runs.
    pub(super) fn unleased_ending_after(&self, position: u64) -> impl Iterator<Item = PlacedRun> {
        merge(self.ready_ending_after(position), self.delayed_ending_after(position))
    }
}

/// Merges two sequences that are in order of position.
pub(crate) fn merge(
    one: impl Iterator<Item = PlacedRun>,
    other: impl Iterator<Item = PlacedRun>,
) -> impl Iterator<Item = PlacedRun> {
    let mut one = one.peekable();
    let mut other = other.peekable();

    std::iter::from_fn(move || {
        let other_start = other.peek().map_or(u64::MAX, |(start, _)| *start);
        one.next_if(|(start, _)| *start <= other_start).or_else(|| other.next())
    })
}

/// Leaves out the messages of a run that are before `position`. The run must end after it.
pub(crate) fn clip((start, queued): PlacedRun, position: u64) -> PlacedRun {
    let skipped = position.saturating_sub(start);

    (start + skipped, queued.part(skipped, queued.messages().count - skipped))
}

/// For each run that overlaps `positions`, the number of its messages in that range.
fn counts_in(runs: impl Iterator<Item = PlacedRun>, positions: Range<u64>) -> impl Iterator<Item = u64> {
    let Range { start: from, end } = positions;
    let overlapping = runs.take_while(move |(start, _)| from.max(*start) < end);

    overlapping.map(move |(start, queued)| end.min(start + queued.messages().count) - from.max(start))
}
