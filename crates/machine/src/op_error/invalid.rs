//! The conditions that are reported as `INVALID_ARGUMENT`. The message of a variant is its documentation.
//!
//! Variants are encoded by their position, so add new ones at the end.

use quorate_topology::SettingError;
use quorate_types::{ConsumerId, GroupId, NodeId, ProducerName, QueueName, SessionId, TopicName};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Entity;

/// An operation with an invalid argument.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum Invalid {
    // Operations that reach the wrong group or have the wrong origin.
    #[error("group 0 holds no topics: send this operation to the group of a virtual host")]
    NeedsVhost,
    #[error("group {0} belongs to a virtual host: send this operation to group 0")]
    NeedsSystemGroup(GroupId),
    #[error("this operation needs a session and a sequence number")]
    NeedsSession,
    #[error("only the leader of the group may propose this operation")]
    NeedsLeader,
    #[error("version {version} of the state machine is unknown: the newest version is {newest}")]
    UnknownVersion { version: u32, newest: u32 },

    // Sessions.
    #[error("session {session} belongs to node {node} and cannot be closed: it ends when it expires")]
    CloseNodeSession { session: SessionId, node: NodeId },
    #[error(
        "session {session} belongs to producer {producer} and cannot be closed: it ends when the producer expires or is deleted"
    )]
    CloseProducerSession { session: SessionId, producer: ProducerName },
    #[error("session {0} belongs to a client, not to a node: close it instead")]
    ExpireClientSession(SessionId),

    // Virtual hosts, topics and queues.
    #[error("the cluster has no nodes yet: wait until it has formed")]
    NoNodes,
    #[error("the topic name is invalid: use 1 to 255 bytes without control characters")]
    TopicName,
    #[error("invalid settings for {object}: {problem}")]
    Setting { object: Entity, problem: Box<SettingError> },
    #[error("the name is too long for a stream")]
    StreamName,
    #[error("stream {0} cannot receive older messages: bind it from the latest message")]
    ReplayIntoStream(QueueName),
    #[error(
        "topic {0} routes by hash, so it cannot be replayed and its bindings cannot compare headers: bind from the latest message, without headers"
    )]
    ReplayWithHashRouting(TopicName),
    #[error(
        "topic {0} holds delayed messages, so it cannot be retained, compacted or replayed: bind another topic to it for that"
    )]
    ReplayWithDelays(TopicName),
    #[error("{0} belongs to the broker, so it cannot be changed or used in this way")]
    Internal(Entity),
    #[error("{0} cannot be both a queue and a stream: choose another name")]
    QueueAndStream(String),
    #[error(
        "no queue can be bound to topic {0}, because it routes by name: publish with the name of the queue as the routing key, or forward the messages to another topic"
    )]
    BindingWithNameRouting(TopicName),

    #[error(
        "the scan of offsets {from} to {to} is empty, goes beyond offset {end}, or has matches that are out of order or out of range"
    )]
    BackfillMatches { from: u64, to: u64, end: u64 },
    #[error(
        "queue {queue} is bound to {topics} topics, and a seek to an offset needs exactly one: seek to a time"
    )]
    SeekOffset { queue: QueueName, topics: usize },
    #[error("dead letters cannot be listed together with other messages: list them separately")]
    PeekDeadWithOthers,
    #[error("ranges of dead letters must be in ascending order and must not overlap")]
    DeadLetterRanges,

    // Publishing.
    #[error("the publish names no topic: name at least one")]
    NoTopics,
    #[error("the publish to topic {0} has no messages: send at least one")]
    NoMessages(String),
    #[error("a message to topic {topic} is invalid: {problem}")]
    Message { topic: String, problem: InvalidMessage },
    #[error(
        "topic {topic} deduplicates by message id, and a publish of {count} messages contains an id: publish each message that has an id separately"
    )]
    MessageIdInBatch { topic: String, count: u32 },
    #[error("the payload sizes of the operations do not add up to the size of the entry's block")]
    FragmentMismatch,
    #[error("a fragment of {bytes} bytes is too small for {count} messages")]
    FragmentTooSmall { bytes: u32, count: u32 },
    #[error("the commit is empty: it must settle or publish at least one message")]
    EmptyCommit,

    // Consumers.
    #[error("the credit is {credit}, but must be at most {max}")]
    Credit { credit: u32, max: u32 },
    #[error("consumer {0} is already attached: give each consumer its own number")]
    ConsumerAttached(ConsumerId),
    #[error(
        "the consumer cannot attach with epoch {epoch}, because it has already attached with epoch {current}: use a higher epoch"
    )]
    StaleEpoch { epoch: u64, current: u64 },
    #[error("the range {first} to {last} ends before it begins")]
    ReversedRange { first: u64, last: u64 },
    #[error(
        "the delay of a nack is {delay_ms} ms, and the limit is {max_ms} ms (7 days): choose a shorter delay"
    )]
    NackDelay { delay_ms: u32, max_ms: u64 },

    // Nodes.
    #[error("a cluster needs at least one node, and each node needs its own id")]
    InitialNodes,
    #[error("a node id must be 1 or more")]
    ZeroNodeId,
    #[error("an address of node {node} has {bytes} bytes, and the limit is {max}")]
    AddressTooLong { node: NodeId, bytes: usize, max: usize },
    #[error("the zone name has {bytes} bytes, and the limit is {max}")]
    ZoneTooLong { bytes: usize, max: usize },
    #[error(
        "node {0} is not a member of this cluster: start it with the id of a member, or with --join to add it"
    )]
    NotAMember(NodeId),
    #[error("group {0} cannot be moved: name at least one node, and each node only once")]
    MoveTargets(GroupId),
    #[error(
        "{replicas} replicas need as many nodes, but the cluster has {nodes} that can vote: add nodes first (`quorate serve --join`)"
    )]
    TooManyReplicas { replicas: u8, nodes: usize },

    // Users, roles and quotas.
    #[error("the password hash has an unknown form")]
    PasswordHash,
    #[error("role admin is built in and cannot be changed: choose another name")]
    AdminRoleChanged,
    #[error("a grant must list at least one permission, and each permission only once")]
    GrantPermissions,
    #[error("a quota needs at least one limit, and no limit may be 0: set a limit, or delete the quota")]
    EmptyQuota,
    #[error("the user name of a quota must have 1 to {max} bytes")]
    QuotaUserName { max: usize },

    // Consumer modes.
    #[error("consumer {0} cannot pull, because it receives messages by its credit: make it passive first")]
    PullWithCredit(ConsumerId),

    // Scheduled messages.
    #[error(
        "topic {0} is compacted, so the message has already replaced the previous value of its key; publish another value instead of cancelling it"
    )]
    CancelInCompactedTopic(TopicName),

    // MQTT.
    #[error("a message that is retained or has QoS 1 or 2 must be alone in its publish")]
    MqttPublishInBatch,
}

/// An invalid option of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum InvalidMessage {
    #[error("its delivery time is more than {max_days} days away; choose an earlier time")]
    Delay { max_days: u64 },
}

/// Why a step of a restore was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum RestoreError {
    #[error("another backup is being restored into it")]
    OtherBackup,
    #[error("the restore has already begun")]
    AlreadyBegun,
    #[error("the restore has not begun")]
    NotBegun,
    #[error("step {0} is out of order")]
    StepOutOfOrder(u64),
    #[error("a step has more than {max} rows")]
    StepTooLarge { max: usize },
    #[error("it is not empty")]
    VhostNotEmpty,
    #[error("the backup has more producers than a virtual host allows")]
    TooManyProducers,
    #[error("the backup has more producers than its header declares")]
    UndeclaredProducer,
    #[error("a counter in the header of the backup is too large")]
    CounterTooLarge,
    #[error("the payload sizes do not add up to the size of the entry's block")]
    FragmentMismatch,
    #[error("the row with the key {0:02x?} is damaged, or was written by a newer version")]
    UnreadableRow(Vec<u8>),
    #[error("the row with the key {0:02x?} contradicts other rows of the backup")]
    ConflictingRow(Vec<u8>),
    #[error("the rows of the backup do not form a consistent virtual host")]
    Inconsistent,
}
