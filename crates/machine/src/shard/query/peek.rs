//! Peeking: lists the messages of a subscription without leasing them. Messages are listed in *runs*: consecutive
//! messages in the same state.

use crate::message::provenance::DeathReason;
use crate::op_error::{Invalid, OpError};
use crate::shard::subscription::queue::first_messages_from;
use crate::shard::{DeadRun, QueuedRun, ReadyRun, Shard, Subscription};
use quorate_types::{ConsumerId, Millis, NodeId, SubscriptionName, TopicId, TopicName};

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
        let subscription = self.subscriptions.get(&id);
        for _ in 0..RUNS_MAX {
            let Some(mut run) = subscription.and_then(|s| self.next_peeked(s, position, states)) else {
                return Ok(PeekPage { runs, next: None });
            };
            if remaining == 0 {
                return Ok(PeekPage { runs, next: Some(run.position) });
            }
            position = run.position.saturating_add(run.count);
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
            return self.peek_dead(subscription, from, u64::MAX);
        }
        let unleased_from = from.max(subscription.purge_end(false));
        let leased_from = from.max(subscription.purge_end(true));
        let candidates = [
            (states.ready, first_messages_from(&subscription.ready, QueuedRun::Ready, unleased_from)),
            (states.leased, first_messages_from(&subscription.leases, QueuedRun::Leased, leased_from)),
            (states.delayed, first_messages_from(&subscription.delayed, QueuedRun::Delayed, unleased_from)),
        ];
        let wanted = candidates.into_iter().filter_map(|(is_wanted, run)| run.filter(|_| is_wanted));
        wanted.filter_map(|(position, run)| self.peek_queued(position, run)).min_by_key(|run| run.position)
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
    pub(super) fn peek_dead(&self, subscription: &Subscription, first: u64, last: u64) -> Option<PeekedRun> {
        let (number, dead_run) = subscription.dead_letters.next_in(first, last)?;
        let DeadRun { run, reason, dead_lettered_at, .. } = dead_run;
        let until = dead_lettered_at.after(subscription.config.dead_letters.age);
        self.peek_run(number, run, PeekedState::Dead { reason, dead_lettered_at, until })
    }

    fn peek_run(&self, position: u64, run: ReadyRun, state: PeekedState) -> Option<PeekedRun> {
        let ReadyRun { topic, offset, count, attempts, .. } = run;
        let topic_name = self.topic_name(topic)?.clone();
        Some(PeekedRun { position, topic, topic_name, offset, count, attempts, state })
    }
}
