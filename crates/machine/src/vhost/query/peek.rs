//! The request and the result of a *peek*, which lists the messages of a queue in runs without leasing them, and the result
//! of a trace.

use crate::message::provenance::DeathReason;
use quorate_types::{ConsumerId, FailureText, Millis, NodeId, QueueName, TopicId, TopicName};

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

/// The state of a traced message in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceRoute {
    /// The queue's name.
    pub queue: QueueName,

    /// Whether the queue's backfill (the routing of the topic's older messages) has yet to reach the message.
    pub awaits_backfill: bool,
    /// The copies of the message that the queue still holds, either unsettled or as a dead letter. There are
    /// several only if the message was routed more than once.
    pub occurrences: Vec<PeekedRun>,

    /// Whether the whole queue was searched. If not, the message may be unsettled in the remaining part.
    pub is_complete: bool,
}
