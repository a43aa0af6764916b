//! The runs that were granted to a consumer and not yet read.

use crate::data::delivery::{ConsumerChannel, Replica};
use quorate_machine::LeaseRun;
use quorate_types::ConsumerId;
use std::collections::VecDeque;

/// The unread runs that were taken from a consumer's channel, in the order in which they were granted.
#[derive(Debug, Default)]
pub(super) struct GrantedRuns {
    runs: VecDeque<LeaseRun>,
    /// Number of granted messages, counted from the first, that must not be read although the replica lists them as
    /// leased. Their release was submitted, or the client has them from its former attachment.
    released: u64,
}

impl GrantedRuns {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn released(&self) -> u64 {
        self.released
    }

    /// Takes the runs of `channel` if no others are queued. Runs that continue each other are merged.
    pub(super) fn refill(&mut self, channel: &ConsumerChannel) {
        if !self.runs.is_empty() {
            return;
        }

        for run in channel.take_runs() {
            match self.runs.back_mut() {
                Some(last) if last.is_continued_by(&run) => last.count += run.count,
                _ => self.runs.push_back(run),
            }
        }
    }

    /// Removes the first run that is still leased to the consumer.
    ///
    /// If the client reads so slowly that a lease expires here, the messages may since have been leased to
    /// another consumer or acked, so they are skipped.
    pub(super) fn pop_leased(&mut self, replica: &dyn Replica, consumer: ConsumerId) -> Option<LeaseRun> {
        while let Some(run) = self.runs.pop_front() {
            let Some(run) = part_after(run, self.released) else { continue };

            let mut parts = replica.still_leased(consumer, &run).into_iter();
            if let Some(first) = parts.next() {
                parts.rev().for_each(|later| self.runs.push_front(later));
                return Some(first);
            }
        }
        None
    }

    /// Puts back the unread part of the last removed run.
    pub(super) fn push_front(&mut self, run: LeaseRun) {
        self.runs.push_front(run);
    }

    /// Discards all runs that have arrived, and makes sure that the first `released` granted messages are never read.
    pub(super) fn release(&mut self, released: u64) {
        self.runs = VecDeque::new();
        self.released = self.released.max(released);
    }

    /// Frees the buffer if it is empty, because the consumer may stay idle for a long time.
    pub(super) fn shrink(&mut self) {
        if self.runs.is_empty() {
            self.runs = VecDeque::new();
        }
    }
}

/// The part of a run that was granted after the consumer's first `granted` messages, if any.
pub(super) fn part_after(run: LeaseRun, granted: u64) -> Option<LeaseRun> {
    let skipped = granted.saturating_sub(run.granted_before);

    (skipped < run.count).then(|| LeaseRun {
        position: run.position + skipped,
        offset: run.offset + skipped,
        count: run.count - skipped,
        granted_before: run.granted_before + skipped,
        ..run
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::delivery::test_support::{Fixture, ME, consumer, granted, run};

    #[tokio::test(start_paused = true)]
    async fn released_messages_are_not_read_even_if_their_grant_arrives_later() {
        let fixture = Fixture::new().await;
        let channel = fixture.attach(1);
        let mut runs = GrantedRuns::default();
        runs.release(7);

        fixture.delivery.handle_event(granted(ME, 1, vec![run(0, 5), run(5, 4)]));
        runs.refill(&channel);

        let first = runs.pop_leased(&*fixture.replica, consumer(1)).unwrap();
        assert_eq!((first.granted_before, first.count), (7, 2));
        assert!(runs.is_empty());
    }
}
