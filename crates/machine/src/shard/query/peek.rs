//! Peeking: lists the messages of a subscription without leasing them. Messages are listed in *runs*: consecutive
//! messages in the same state.

use crate::message::provenance::DeathReason;
use crate::op_error::{Invalid, OpError};
use crate::shard::subscription::{Lease, ReadyRun};
use crate::shard::{DeadRun, DelayedRun, Shard, Subscription, to_ready_run};
use quorate_types::{ConsumerId, Millis, NodeId, SubscriptionName, TopicId, TopicName};
use std::collections::BTreeMap;

/// The most runs that one peek visits, to bound its cost.
const RUNS_MAX: u32 = 10_000;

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
        /// When the lease expires.
        until: Millis,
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
        /// When the dead letters expire.
        until: Millis,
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

impl Shard {
    /// Lists a subscription's unsettled messages starting at position `from`: up to `limit` messages from up to 10,000
    /// runs. Omits messages that are being purged.
    ///
    /// # Errors
    /// `SUBSCRIPTION_NOT_FOUND`; `INVALID_ARGUMENT` if dead letters are requested together with other states.
    pub fn peek(
        &self,
        name: &SubscriptionName,
        from: u64,
        limit: u64,
        states: PeekStates,
    ) -> Result<PeekPage, OpError> {
        let id = self.subscription_id(name)?;
        if states.dead && states != PeekStates::DEAD {
            return Err(Invalid::PeekDeadWithOthers.into());
        }
        let (mut runs, mut position, mut remaining) = (Vec::new(), from, limit);
        let Some(subscription) = self.subscriptions.get(&id) else {
            return Ok(PeekPage { runs, next: None });
        };
        for _ in 0..RUNS_MAX {
            let Some(mut run) = self.next_peeked(subscription, position, states) else {
                return Ok(PeekPage { runs, next: None });
            };
            if remaining == 0 {
                return Ok(PeekPage { runs, next: Some(run.position) });
            }
            position = run.position.saturating_add(run.count);
            if self.is_deleting(run.topic) {
                continue;
            }
            if run.count > remaining {
                (run.count, position) = (remaining, run.position.saturating_add(remaining));
            }
            remaining -= run.count;
            runs.push(run);
        }
        Ok(PeekPage { runs, next: Some(position) })
    }

    /// The first run of messages at or after position `from` that is in one of `states`.
    fn next_peeked(&self, subscription: &Subscription, from: u64, states: PeekStates) -> Option<PeekedRun> {
        if states.dead {
            let (number, dead_run) = subscription.dead_letters.next_in(from, u64::MAX)?;
            return self.peek_dead(subscription, number, &dead_run);
        }
        let (unleased_from, leased_from) =
            (from.max(subscription.purge_end(false)), from.max(subscription.purge_end(true)));
        let ready =
            states.ready.then(|| first_run_from(&subscription.ready, |r| r.count, unleased_from)).flatten();
        let leased =
            states.leased.then(|| first_run_from(&subscription.leases, |l| l.count, leased_from)).flatten();
        let delayed = states
            .delayed
            .then(|| first_run_from(&subscription.delayed, |d| d.run.count, unleased_from))
            .flatten();
        let candidates = [
            ready.map(|(position, skip, run)| self.peek_run((position, skip), run, PeekedState::Ready)),
            leased.map(|(position, skip, lease)| self.peek_lease((position, skip), lease)),
            delayed.map(|(position, skip, delayed)| self.peek_delayed((position, skip), delayed)),
        ];
        candidates.into_iter().flatten().flatten().min_by_key(|run| run.position)
    }

    /// Describes `run` without its first `skip` messages. `position` is that of the first remaining message.
    pub(crate) fn peek_run(
        &self,
        (position, skip): (u64, u64),
        run: &ReadyRun,
        state: PeekedState,
    ) -> Option<PeekedRun> {
        let topic_name = self.topics.get(&run.topic)?.name.clone();
        let (offset, count) = (run.offset + skip, run.count - skip);
        Some(PeekedRun {
            position,
            topic: run.topic,
            topic_name,
            offset,
            count,
            attempts: run.attempts,
            state,
        })
    }

    pub(crate) fn peek_lease(&self, start: (u64, u64), lease: &Lease) -> Option<PeekedRun> {
        let node = self.consumers.get(&lease.consumer).map(|consumer| consumer.node);
        let state = PeekedState::Leased { consumer: lease.consumer, node, until: lease.deadline };
        self.peek_run(start, &to_ready_run(lease, lease.attempt), state)
    }

    pub(crate) fn peek_delayed(&self, start: (u64, u64), delayed: &DelayedRun) -> Option<PeekedRun> {
        self.peek_run(start, &delayed.run, PeekedState::Delayed { until: delayed.due })
    }

    pub(crate) fn peek_dead(
        &self,
        subscription: &Subscription,
        number: u64,
        dead_run: &DeadRun,
    ) -> Option<PeekedRun> {
        let until = dead_run.dead_lettered_at.after(subscription.config.dead_letters.age);
        let state =
            PeekedState::Dead { reason: dead_run.reason, dead_lettered_at: dead_run.dead_lettered_at, until };
        self.peek_run((number, 0), &dead_run.run, state)
    }
}

/// The first run with messages at or after `from`: the position of the first such message, how many messages of the run
/// precede it, and the run.
fn first_run_from<T>(map: &BTreeMap<u64, T>, count: impl Fn(&T) -> u64, from: u64) -> Option<(u64, u64, &T)> {
    let overlapping = map.range(..from).next_back().filter(|(first, entry)| *first + count(entry) > from);
    overlapping
        .map(|(first, entry)| (from, from - first, entry))
        .or_else(|| map.range(from..).next().map(|(first, entry)| (*first, 0, entry)))
}
