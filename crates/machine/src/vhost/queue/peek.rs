//! Lists the messages of a queue without leasing them, and finds the copies of one message.

use super::search::{clip, merge};
use crate::message::event::MessageRef;
use crate::vhost::{
    Consumers, DeadRun, MoveState, PeekPage, PeekStates, PeekedRun, PeekedState, Queue, QueuedRun, ReadyRun,
    Topics,
};
use quorate_topology::QueueConfig;

/// The most runs that one peek visits, to bound its cost.
const RUNS_MAX: usize = 10_000;

impl Queue {
    /// See [`crate::VhostState::peek`].
    pub(crate) fn peek(
        &self,
        from: u64,
        limit: u64,
        states: PeekStates,
        topics: &Topics,
        consumers: &Consumers,
    ) -> PeekPage {
        if states.dead {
            let first = self.peek_dead(from, u64::MAX, topics);
            let next = |run: &PeekedRun| self.peek_dead(run.position + run.count, u64::MAX, topics);
            return fill_page(std::iter::successors(first, next), limit);
        }

        // A state that is not wanted starts beyond all positions.
        let start = |is_wanted, is_leased| {
            if is_wanted { from.max(self.purge_end(is_leased)) } else { u64::MAX }
        };
        let ready = self.ready_ending_after(start(states.ready, false));
        let delayed = self.delayed_ending_after(start(states.delayed, false));
        let leased = self.leases_ending_after(start(states.leased, true));

        let runs = merge(merge(ready, delayed), leased).map(|run| clip(run, start(true, run.1.is_leased())));
        fill_page(
            runs.filter_map(|(position, queued)| {
                peek_queued(position, queued, &self.config, topics, consumers)
            }),
            limit,
        )
    }

    /// Returns all occurrences of a message, and whether the whole queue was searched.
    pub(crate) fn find_occurrences(
        &self,
        MessageRef { topic, offset }: MessageRef,
        visits_left: &mut u32,
        topics: &Topics,
        consumers: &Consumers,
    ) -> (Vec<PeekedRun>, bool) {
        let mut occurrences = Vec::new();

        for (start, queued) in self.runs_near_offset(offset) {
            if *visits_left == 0 {
                return (occurrences, false);
            }
            *visits_left -= 1;

            let run = queued.messages();
            if run.topic == topic
                && let Some(skipped) = offset.checked_sub(run.offset).filter(|skipped| *skipped < run.count)
                && start + skipped >= self.purge_end(queued.is_leased())
            {
                occurrences.extend(peek_queued(
                    start + skipped,
                    queued.part(skipped, 1),
                    &self.config,
                    topics,
                    consumers,
                ));
            }
        }

        let dead = self.dead_letters.next_from_topic(topic, (offset, offset.saturating_add(1)));
        occurrences.extend(dead.and_then(|(number, _)| self.peek_dead(number, number, topics)));
        (occurrences, true)
    }

    /// Describes the first run of dead letters among the numbers `first..=last`.
    fn peek_dead(&self, first: u64, last: u64, topics: &Topics) -> Option<PeekedRun> {
        let (number, dead_run) = self.dead_letters.next_in(first, last)?;
        let DeadRun { run, reason, failure, dead_lettered_at, state, .. } = dead_run;
        let until = (state == MoveState::Kept).then(|| dead_lettered_at.after(self.config.dead_letters.age));

        let peeked = peek_run(number, run, PeekedState::Dead { reason, dead_lettered_at, until }, topics)?;
        Some(PeekedRun { failure, ..peeked })
    }
}

/// Describes a run of the queue.
fn peek_queued(
    position: u64,
    queued: QueuedRun,
    config: &QueueConfig,
    topics: &Topics,
    consumers: &Consumers,
) -> Option<PeekedRun> {
    let state = match queued {
        QueuedRun::Ready(_) => PeekedState::Ready,
        QueuedRun::Leased(lease) => {
            let node = consumers.get(&lease.consumer).map(|consumer| consumer.node);
            let until = lease.renewed_at.and_then(|at| config.lease_deadline(at));
            PeekedState::Leased { consumer: lease.consumer, node, until }
        }
        QueuedRun::Delayed(delayed) => PeekedState::Delayed { until: delayed.due },
    };

    peek_run(position, queued.messages(), state, topics)
}

fn peek_run(position: u64, run: ReadyRun, state: PeekedState, topics: &Topics) -> Option<PeekedRun> {
    let ReadyRun { topic, offset, count, attempts, .. } = run;
    let topic_name = topics.get(&topic)?.name().clone();

    Some(PeekedRun { position, topic, topic_name, offset, count, attempts, state, failure: None })
}

/// Takes runs until they have `limit` messages.
fn fill_page(found: impl Iterator<Item = PeekedRun>, limit: u64) -> PeekPage {
    let mut runs = Vec::new();
    let mut remaining = limit;

    for run in found {
        if remaining == 0 || runs.len() == RUNS_MAX {
            return PeekPage { runs, next: Some(run.position) };
        }
        if run.count > remaining {
            let next = Some(run.position + remaining);
            runs.push(PeekedRun { count: remaining, ..run });
            return PeekPage { runs, next };
        }

        remaining -= run.count;
        runs.push(run);
    }

    PeekPage { runs, next: None }
}
