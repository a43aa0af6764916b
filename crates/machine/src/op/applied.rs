//! The result of applying a batch: replies for the proposers, effects for the nodes, and the events of messages.

use crate::config::deletion::Deletion;
use crate::message::event::MessageEvent;
use crate::op::DeadLetterRange;
use crate::op::restore::ContentHash;
use crate::op_error::OpError;
use quorate_types::{ConsumerId, GroupId, LogId, NodeId, Refusal, SessionId, TopicId, VhostId};
use serde::{Deserialize, Serialize};

/// The result of applying one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// One reply per operation of the batch, in order.
    pub replies: Vec<Reply>,
    /// Actions for the nodes, in order. Effects are only hints: a node that missed some compares the replicated state
    /// with its connections instead.
    pub effects: Vec<Effect>,
    /// The events of messages, in order. They are not part of the hash chain.
    pub events: Vec<MessageEvent>,
    /// Whether routing has read the entry's messages. Without them, the entry could have another result.
    pub depends_on_block: bool,
    /// The work that the entry has counted against all its limits, in [steps](quorate_types::Limits::steps_max).
    pub steps: u64,
}

/// The answer to an operation, or the reason why it was refused.
pub type Reply = Result<Answer, OpError>;

/// A [`Reply`] whose error was converted into a reason code and a message. Nodes pass replies to each other in this
/// form, which can also hold a refusal by a node instead of the state machine. It is never replicated state.
pub type RenderedReply = Result<Answer, Refusal>;

/// The result of a successful operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The operation succeeded, or had taken effect already.
    Done,
    /// The answer to `OpenNodeSession` and `OpenSession`.
    SessionOpened {
        /// The id of the new session. Its first sequence number is 1.
        session: SessionId,
    },
    /// The answer to `OpenProducer`.
    ProducerOpened {
        /// The producer's current session.
        session: SessionId,
        /// Number of times that the producer was opened since it was created, starting at 1.
        epoch: u64,
        /// The sequence number of the producer's last operation, or 0 if there is none. The next operation uses this
        /// number plus 1.
        last_sequence: u64,
    },
    /// The answer to `Publish`.
    Published {
        /// The result of each publish, in order.
        outcomes: Vec<Result<Appended, OpError>>,
        /// The id of the log entry.
        log_id: LogId,
    },
    /// The answer to `Commit`: all settlements and publishes were applied.
    Committed {
        /// The result of each publish, in order.
        appended: Vec<Appended>,
        /// The id of the log entry.
        log_id: LogId,
    },
    /// The answer to `Settle`.
    Settled {
        /// One result per settlement, in order.
        results: Vec<SettleResult>,
    },
    /// The answer to `Purge`, `Seek` and `DeleteQueue`.
    Purged {
        /// Number of purged messages: the ready and delayed messages that the operation covers, and for a seek also the
        /// leased ones. If they span more blocks than one entry may process, later ticks remove the rest, but none of
        /// them is delivered.
        messages: u64,
    },
    /// The answer to `Cancel`.
    Cancelled {
        /// Number of queues that the message was removed from. They count it as purged.
        queues: u32,
    },
    /// The answer to `CreateVhost` and to the start of a restore.
    VhostCreated {
        /// The id of the virtual host.
        id: VhostId,
        /// The Raft group of the virtual host.
        group: GroupId,
        /// The current revision of the virtual host, at which the proposer must open it.
        revision: u64,
    },
    /// The answer to `Restore`.
    Restored {
        /// The number of the next step.
        next: u64,
        /// The hash of all rows that have been restored so far.
        hash: ContentHash,
    },
    /// The answer to `ResolveDeadLetters`.
    DeadLetters {
        /// Number of messages that were redriven or discarded.
        messages: u64,
        /// If the operation stopped early, the rest of the range that it was processing. All later ranges are
        /// unprocessed too. Excludes messages that are dead-lettered after this request.
        remaining: Option<DeadLetterRange>,
    },
    /// The answer to `ConfigureTopic` and `ConfigureQueue`: the messages that the change deletes, or would
    /// delete in a dry run.
    Configured(Deletion),
    /// The answer to `CreateTopic` and `CreateQueue`.
    Created {
        /// `false` if the topic or queue already existed with the same settings.
        is_new: bool,
    },
    /// The answer to `Pull`.
    Pulled {
        /// The leased message, or `None` if no message can be leased now. The entry also has an [`Effect::Deliver`] for
        /// the message, unless a later operation of the entry removes the consumer.
        run: Option<LeaseRun>,
        /// Number of messages that are still ready; 0 if `run` is `None`.
        remaining: u64,
    },
    /// The answer to an `Attach` that kept leases of the consumer's former attachment.
    Resumed {
        /// Number of kept messages. They count as the first that were granted to the new consumer, but have no
        /// [`Effect::Deliver`].
        kept: u64,
    },
    /// The answer to [`crate::MqttOp::Connect`].
    Connected {
        /// Whether the session existed, and continues.
        is_resumed: bool,

        /// Whether the connection must wait for [an earlier will](crate::VhostState::has_due_will).
        has_due_will: bool,
        /// The index of the log entry.
        index: u64,
    },
}

/// Consecutive messages of a publish that were not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discarded {
    /// The index of the first message within the publish, from 0.
    pub first: u32,
    /// Number of messages.
    pub count: u32,
}

/// The result of one publish.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// The offset of the first message. The other messages have consecutive offsets, except in a [`crate::SplitPublish`].
    pub first_offset: u64,
    /// Number of messages.
    pub count: u32,
    /// Number of this topic's queues that received at least one message. Excludes queues that are reached
    /// only by forwarding, and queues that receive their messages later through a backfill or a match on headers.
    pub routed: u32,
    /// The log entry that first published this message id, if the publish is a duplicate. The other fields then repeat
    /// the original result.
    pub duplicate_of: Option<LogId>,
    /// Messages that no queue has matched and no topic retains, in order. Retention does not count for a mandatory publish.
    pub discarded: Vec<Discarded>,
    /// Messages that at least one queue has refused, in order. Empty for an all-or-nothing publish.
    pub refused: Vec<Discarded>,
}

/// The result of one settlement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettleResult {
    /// Number of messages that were settled as requested.
    pub settled: u64,
    /// Number of messages that the consumer does not hold in the given attempt. They are unchanged.
    pub stale: u64,
}

/// An action that a node takes after a log entry is applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Effect {
    /// Send leased messages to a consumer that is attached to `node`.
    Deliver(Deliver),
    /// Close the stream of a consumer that the state machine has detached.
    CloseConsumer {
        /// The node that the consumer is attached to.
        node: NodeId,
        /// The consumer to close.
        consumer: ConsumerId,
        /// The reason to send to the consumer.
        refusal: OpError,
    },
    /// Release the payloads of a log entry (its block): no queue or topic needs them any more.
    DropBlock {
        /// The index of the log entry.
        index: u64,
    },
    /// Nodes, virtual hosts, placement, the drain slot, users, roles or quotas changed (system group only).
    PlacementChanged,
    /// Record the time of a consumer's last ack. Only the `Commit` operation has this effect: it can arrive through any
    /// node, so the consumer's node may not see the request.
    RecordAck {
        /// The node that the consumer is attached to.
        node: NodeId,
        /// The consumer whose messages were acked.
        consumer: ConsumerId,
    },
    /// Pass [`crate::MqttOp::RequestFlush`] to an MQTT connection.
    RequestFlush {
        /// The node that the consumer is attached to.
        node: NodeId,
        /// The connection.
        consumer: ConsumerId,
    },
}

/// Leases granted to one consumer by one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deliver {
    /// The node that the consumer is attached to.
    pub node: NodeId,
    /// The consumer that receives the messages.
    pub consumer: ConsumerId,
    /// The leased runs, in the order in which they were granted. With priorities or key order, their positions need not
    /// ascend.
    pub runs: Vec<LeaseRun>,
}

/// Consecutive messages of one topic, leased together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRun {
    /// The position of the first message. Positions number the messages of a queue, across all its topics, in
    /// the order in which they were routed or redriven to it. They need not start at 0.
    pub position: u64,
    /// The topic of the messages.
    pub topic: TopicId,
    /// The offset of the first message in the topic. The other messages have consecutive offsets, except in a [`crate::SplitPublish`].
    pub offset: u64,
    /// Number of messages.
    pub count: u64,
    /// The delivery attempt, from 1.
    pub attempt: u32,
    /// Number of earlier attempts that were revoked because another message failed. They do not count towards the limit.
    pub revocations: u32,
    /// Number of messages that were granted to the consumer before this run, since it attached (see `Detach::written`).
    pub granted_before: u64,
    /// Whether a redrive has returned the messages to the queue.
    pub is_redriven: bool,
}

impl LeaseRun {
    /// Whether `next` directly follows this run, so that the two can be merged.
    pub fn is_continued_by(&self, next: &Self) -> bool {
        self.topic == next.topic
            && self.is_redriven == next.is_redriven
            && (self.attempt, self.revocations) == (next.attempt, next.revocations)
            && self.position + self.count == next.position
            && self.offset + self.count == next.offset
            && self.granted_before + self.count == next.granted_before
    }
}
