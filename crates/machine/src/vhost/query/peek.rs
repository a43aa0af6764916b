//! Peeking: lists the messages of a queue without leasing them. Messages are listed in runs.

use crate::message::provenance::DeathReason;
use crate::op_error::{Invalid, OpError};
use crate::vhost::MoveState;
use crate::vhost::queue::search::{clip, merge};
use crate::vhost::{DeadRun, Queue, QueuedRun, ReadyRun, VhostState};
use quorate_types::{ConsumerId, FailureText, Millis, NodeId, QueueName, TopicId, TopicName};

/// The most runs that one peek visits, to bound its cost.
const RUNS_MAX: usize = 10_000;

/// The message states that a peek includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeekStates {
    /// Messages that wait for a consumer.
    pub ready: bool,
    /// Messages that are leased to a consumer.
    pub leased: bool,
    /// Messages that are scheduled or in backoff.
    pub delayed: bool,
    /// Dead letters. They have numbers instead of positions and cannot be combined with other states.
    pub dead: bool,
}

impl PeekStates {
    /// All messages in the queue, which excludes dead letters.
    pub const ALL: Self = Self { ready: true, leased: true, delayed: true, dead: false };
    /// Only dead letters.
    pub const DEAD: Self = Self { ready: false, leased: false, delayed: false, dead: true };
}

/// Consecutive unsettled messages in the same state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekedRun {
    /// Position of the first message, or its number if it is a dead letter.
    pub position: u64,
    /// The messages' topic.
    pub topic: TopicId,
    /// The topic's name.
    pub topic_name: TopicName,
    /// Offset of the first message.
    pub offset: u64,
    /// Number of messages.
    pub count: u64,
    /// Number of delivery attempts, including the current one for leased messages.
    pub attempts: u32,
    /// The messages' state.
    pub state: PeekedState,
    /// For dead letters, the text of the settlement that dead-lettered them.
    pub failure: Option<FailureText>,
}

/// The state of unsettled messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeekedState {
    /// Waiting for a consumer with credit.
    Ready,
    /// Waiting for the consumer to settle them.
    Leased {
        /// The consumer that holds the lease.
        consumer: ConsumerId,
        /// The node to which the consumer is attached.
        node: Option<NodeId>,
        /// When the lease expires. `None` if it has no timeout.
        until: Option<Millis>,
    },
    /// Scheduled or in backoff.
    Delayed {
        /// When the messages become ready.
        until: Millis,
    },
    /// Retained as dead letters until they are redriven, are discarded or expire.
    Dead {
        /// Why the messages were dead-lettered.
        reason: DeathReason,
        /// When the messages were dead-lettered.
        dead_lettered_at: Millis,
        /// When the dead letters expire. `None` while they are on their way to another topic.
        until: Option<Millis>,
    },
}

/// One page of the result of a peek.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeekPage {
    /// The messages, in order of position.
    pub runs: Vec<PeekedRun>,
    /// Position at which the next page starts; `None` if this is the last page.
    pub next: Option<u64>,
}

impl VhostState {
    /// Lists a queue's unsettled messages starting at position `from`: up to `limit` messages from up to 10,000
    /// runs. Omits messages that are being purged.
    ///
    /// # Errors
    /// `QUEUE_NOT_FOUND`; `INVALID_ARGUMENT` if dead letters are requested together with other states.
    pub fn peek(
        &self,
        name: &QueueName,
        from: u64,
        limit: u64,
        states: PeekStates,
    ) -> Result<PeekPage, OpError> {
        let queue = self.named_queue(name)?;
        if states.dead && states != PeekStates::DEAD {
            return Err(Invalid::PeekDeadWithOthers.into());
        }

        if states.dead {
            let first = self.peek_dead(queue, from, u64::MAX);
            let next = |run: &PeekedRun| self.peek_dead(queue, run.position + run.count, u64::MAX);
            return Ok(fill_page(std::iter::successors(first, next), limit));
        }

        // A state that is not wanted starts beyond all positions.
        let start = |is_wanted, is_leased| {
            if is_wanted { from.max(queue.purge_end(is_leased)) } else { u64::MAX }
        };
        let ready = queue.ready_ending_after(start(states.ready, false));
        let delayed = queue.delayed_ending_after(start(states.delayed, false));
        let leased = queue.leases_ending_after(start(states.leased, true));

        let runs = merge(merge(ready, delayed), leased).map(|run| clip(run, start(true, run.1.is_leased())));
        Ok(fill_page(runs.filter_map(|(position, queued)| self.peek_queued(position, queued)), limit))
    }

    /// Describes a run of the queue.
    pub(super) fn peek_queued(&self, position: u64, queued: QueuedRun) -> Option<PeekedRun> {
        let state = match queued {
            QueuedRun::Ready(_) => PeekedState::Ready,
            QueuedRun::Leased(lease) => {
                let node = self.consumers.get(&lease.consumer).map(|consumer| consumer.node);
                PeekedState::Leased { consumer: lease.consumer, node, until: lease.deadline }
            }
            QueuedRun::Delayed(delayed) => PeekedState::Delayed { until: delayed.due },
        };
        self.peek_run(position, queued.messages(), state)
    }

    /// Describes the first run of dead letters among the numbers `first..=last`.
    pub(super) fn peek_dead(&self, queue: &Queue, first: u64, last: u64) -> Option<PeekedRun> {
        let (number, dead_run) = queue.dead_letters.next_in(first, last)?;
        let DeadRun { run, reason, failure, dead_lettered_at, state, .. } = dead_run;
        let until = (state == MoveState::Kept).then(|| dead_lettered_at.after(queue.config.dead_letters.age));

        let peeked = self.peek_run(number, run, PeekedState::Dead { reason, dead_lettered_at, until })?;
        Some(PeekedRun { failure, ..peeked })
    }

    fn peek_run(&self, position: u64, run: ReadyRun, state: PeekedState) -> Option<PeekedRun> {
        let ReadyRun { topic, offset, count, attempts, .. } = run;
        let topic_name = self.topic_name(topic)?.clone();
        Some(PeekedRun { position, topic, topic_name, offset, count, attempts, state, failure: None })
    }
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
