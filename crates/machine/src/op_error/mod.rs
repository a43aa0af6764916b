//! The conditions under which the state machine refuses an operation, and their messages.
//!
//! Replies are replicated state: they are stored in the reply cache and covered by the hash chain. An error therefore
//! holds only its condition and arguments, and a message can be reworded without a new version of the state machine.
//! Variants are encoded by their position, so add new ones at the end.

#![allow(missing_docs, reason = "the message of each variant documents the variant and its fields")]

mod invalid;
mod limit;
mod version;

pub use invalid::{Invalid, InvalidMessage, RestoreError};
pub use limit::Limit;
pub use version::UnsupportedVersion;

use crate::LinkKey;
use quorate_topology::{Family, SettingError};
use quorate_types::mqtt::{ClientId, TopicFilter};
use quorate_types::{
    BootId, ConsumerId, GroupId, NodeId, ProducerName, QueueId, QueueName, Reason, Refusal, RoleName,
    Selector, SessionId, TopicId, TopicName, UserName, VhostName,
};
use serde::{Deserialize, Serialize};
use std::fmt;
use thiserror::Error;

/// Returns `error` from the enclosing function if `condition` is true. Like `?`, it converts the error with `From`.
macro_rules! refuse_if {
    ($condition:expr, $error:expr) => {
        if $condition {
            return Err($error.into());
        }
    };
}
pub(crate) use refuse_if;

/// Why the state machine refused an operation. It is the same on every replica.
///
/// A node converts it into a [`Refusal`], which has the reason code and the message that a client sees.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
pub enum OpError {
    #[error(transparent)]
    Invalid(#[from] Invalid),
    #[error(transparent)]
    Limit(#[from] Limit),
    #[error("the virtual host cannot be restored: {0}; delete the virtual host before you try again")]
    Restore(#[from] RestoreError),

    // Sessions and producers.
    #[error("session {0} has expired or was never opened: open a new session")]
    SessionNotFound(SessionId),
    #[error(
        "operation {sequence} of session {session} arrived before operation {next}: send operation {next} first"
    )]
    SequenceGap { session: SessionId, sequence: u64, next: u64 },
    #[error(
        "operation {sequence} was already applied, but its result is no longer cached: a session keeps at most its last {window} results"
    )]
    ReplyEvicted { sequence: u64, window: u32 },
    #[error(
        "the operation was not applied, because earlier operations used up the work limit of the log entry: send it again"
    )]
    EntryBudgetExhausted,
    #[error("boot {boot} of node {node} is not newer than its current boot {current}: use a higher boot id")]
    StaleBoot { node: NodeId, boot: BootId, current: BootId },
    #[error("producer {0} does not exist: it was never opened, has expired or was deleted")]
    ProducerNotFound(ProducerName),
    #[error(
        "another instance has since opened producer {producer} with epoch {epoch}: only the newest instance may publish"
    )]
    ProducerInstanceFenced { producer: ProducerName, epoch: u64 },
    #[error(
        "the producer of session {session} was opened again as session {newest}: only the newest session may publish"
    )]
    ProducerReopened { session: SessionId, newest: SessionId },
    #[error("the producer of session {0} was opened again: only the newest session may publish")]
    ProducerFenced(SessionId),
    #[error(
        "the producer of session {0} has expired or was deleted, and its sequence numbers are forgotten: open it again to start from the beginning"
    )]
    ProducerExpired(SessionId),

    // Virtual hosts.
    #[error("virtual host {0} does not exist")]
    VhostNotFound(VhostName),
    #[error("virtual host {0} was deleted while this request was in progress")]
    VhostDeleted(VhostName),
    #[error(
        "{0} cannot be created, because its virtual host is being deleted: create the virtual host again first"
    )]
    VhostClosed(Entity),
    #[error("the virtual host is not empty (topics: {topics}, queues: {queues}): delete them first")]
    VhostNotEmpty { topics: usize, queues: usize },
    #[error("the default virtual host cannot be deleted")]
    DefaultVhost,
    #[error("deleted topics or queues of the virtual host are still being removed: try again in a moment")]
    VhostCleanupPending,
    #[error(
        "the virtual host was created again (revision {created}) after its deletion began (revision {deleted}): repeat the deletion if you still want it"
    )]
    CreatedDuringDeletion { created: u64, deleted: u64 },
    #[error(
        "the deletion of the virtual host began (revision {deleted}) after its creation (revision {created}): create it again"
    )]
    DeletedDuringCreation { created: u64, deleted: u64 },
    #[error(
        "the virtual host is being restored from a backup: try again when the restore is complete. If it was interrupted, repeat it"
    )]
    VhostRestoring,
    #[error(
        "the backup cannot be restored, because virtual host {0} already exists or was just created again: choose another name"
    )]
    RestoreTargetExists(VhostName),
    #[error("the virtual host was deleted before its restore was complete: restore it again")]
    RestoreTargetDeleted,
    #[error(
        "the restore cannot be aborted, because it is already complete: delete the virtual host again if you do not want it"
    )]
    RestoreComplete,

    // Topics, queues and bindings.
    #[error("topic {0} does not exist")]
    TopicNotFound(String),
    #[error("{object} already exists with another value of {setting}: configure it, or choose another name")]
    Differs { object: Entity, setting: String },
    #[error("topic {topic} is the dead-letter topic of queue {queue}: reconfigure or delete the queue first")]
    UsedAsDeadLetterTopic { topic: TopicName, queue: QueueName },
    #[error("topic {topic} is the alternate topic of topic {of}: reconfigure or delete topic {of} first")]
    UsedAsAlternateTopic { topic: TopicName, of: TopicName },
    #[error("topic {0} was not deleted, because it has bindings: remove them first")]
    TopicHasBindings(TopicName),
    #[error("queue {0} does not exist")]
    QueueNotFound(QueueName),
    #[error("queue {0} was deleted")]
    QueueDeleted(QueueName),
    #[error(
        "the new settings of {of} would delete {messages} messages ({bytes} bytes): allow the deletion, or choose higher limits"
    )]
    WouldDeleteMessages { of: Entity, messages: u64, bytes: u64 },
    #[error("queue {queue} is not bound to topic {topic} with the filter \"{selector}\"")]
    BindingNotFound { queue: QueueName, topic: TopicName, selector: Box<Selector> },
    #[error("topic {to} is not bound to topic {from} with the filter \"{selector}\"")]
    TopicBindingNotFound { from: TopicName, to: TopicName, selector: Box<Selector> },
    #[error(
        "queue {queue} is already bound to topic {topic}, and only the first binding may start in the past: bind without a start, or create another queue"
    )]
    AlreadyBound { queue: QueueName, topic: TopicName },

    #[error("offset {offset} is beyond the end of topic {topic}: the offset of its next message is {next}")]
    OffsetBeyondEnd { topic: TopicName, offset: u64, next: u64 },
    #[error("queue {queue} is not backfilling topic {topic}")]
    NoBackfill { queue: QueueId, topic: TopicId },
    #[error(
        "the scan is out of date, because the backfill of queue {queue} from topic {topic} is at offset {offset} with version {version} of its bindings: scan again"
    )]
    StaleBackfill { queue: QueueId, topic: TopicId, offset: u64, version: u64 },

    // Publishing.
    #[error(
        "a message to topic {topic} has {bytes} bytes, and the limit is {max}: split it, or store the payload elsewhere"
    )]
    MessageTooLarge { topic: String, bytes: u32, max: u32 },
    #[error(
        "nothing was stored, because message {index} of the mandatory publish to topic {topic} (routing key {routing_key:?}) matches no queue: bind a queue, or do not publish as mandatory"
    )]
    Unroutable { topic: String, index: u64, routing_key: String },
    #[error(
        "topic {topic} would discard message {index} (routing key {routing_key:?}), because no binding matches it and the topic has no retention: bind a queue, or set a retention"
    )]
    WouldDiscard { topic: String, index: u64, routing_key: String },
    #[error(
        "nothing was stored, because the backlog of queue {queue} would go from {before} to {after} messages, and its limit is {max}: {}",
        backlog_advice(after.saturating_sub(*before), *max)
    )]
    BacklogMessagesFull { queue: QueueName, before: u64, after: u64, max: u64 },
    #[error(
        "nothing was stored, because the backlog of queue {queue} would go from {before} to {after} bytes, and its limit is {max}: {}",
        backlog_advice(after.saturating_sub(*before), *max)
    )]
    BacklogBytesFull { queue: QueueName, before: u64, after: u64, max: u64 },
    #[error(
        "nothing was stored, because too many dead letters of queue {0} wait for a full or missing destination: repair the destination, or redrive or discard them"
    )]
    DeadLettersFull(QueueName),
    #[error(
        "the dead letters of queue {0} cannot be redriven, because its backlog is full: try again when consumers have taken some messages"
    )]
    RedriveBacklogFull(QueueName),
    #[error(
        "message {offset} of topic {topic} is not scheduled in any queue: it is already due or cancelled, or no queue has received it; if it was forwarded to another topic, cancel it there"
    )]
    NotScheduled { topic: TopicName, offset: u64 },
    #[error(
        "message {offset} of topic {topic} cannot be cancelled yet, because a queue's backfill has not reached it: try again in a moment"
    )]
    BackfillPending { topic: TopicName, offset: u64 },

    // Commits.
    #[error(
        "the commit was not applied, because topic {0} already has a message with this id: use another message id, or none"
    )]
    AlreadyPublished(String),
    #[error(
        "the commit was not applied, because the consumer is no longer attached to queue {0}: its messages are delivered again"
    )]
    CommitConsumerDetached(QueueName),
    #[error(
        "the commit was not applied, because the consumer has attached to queue {0} again since it received the messages"
    )]
    CommitConsumerReattached(QueueName),
    #[error(
        "the commit was not applied, because position {position} of queue {queue} is not leased to the consumer in attempt {attempt}, or is listed twice"
    )]
    StaleLease { queue: QueueName, position: u64, attempt: u32 },
    #[error(
        "the commit was not applied, because it completes position {position} of queue {queue} but returns an earlier message with the same key: return both messages"
    )]
    CommitOutOfKeyOrder { queue: QueueName, position: u64 },

    // Consumers.
    #[error(
        "consumer {0} is not attached, because it was detached or its node's session expired: attach again"
    )]
    ConsumerNotFound(ConsumerId),
    #[error("consumer {0} belongs to another session, or its session has ended: attach again")]
    ConsumerOfOtherSession(ConsumerId),
    #[error("the consumer was replaced by consumer {0}, which attached with the same identity")]
    ConsumerReplaced(ConsumerId),
    #[error("the session of node {0} expired, because the leader could not reach the node: attach again")]
    NodeExpired(NodeId),
    #[error("node {0} restarted: attach again")]
    NodeRestarted(NodeId),

    // Nodes.
    #[error("node {0} is not a member of the cluster: `quorate cluster status` lists the nodes")]
    NodeNotFound(NodeId),
    #[error(
        "node {0} was removed from the cluster: to add it again, start it with an empty data directory and --join"
    )]
    NodeRemoved(NodeId),
    #[error(
        "node {node} cannot be removed, because only {remaining} nodes would remain for {replicas} replicas: add a node first (`quorate serve --join`){}",
        if *.replicas > 3 { ", or run `quorate cluster replicas 3`" } else { "" }
    )]
    TooFewNodes { node: NodeId, remaining: usize, replicas: usize },
    #[error("node {node} still has a replica of group {group}: wait until the replica has moved")]
    NodeHasReplica { node: NodeId, group: GroupId },
    #[error(
        "node {node} is being drained, and only one node can be drained at a time: wait until it serves again or its drain expires in {expires_in_s} s, or run `quorate cluster undrain {node}`"
    )]
    DrainBusy { node: NodeId, expires_in_s: u64 },

    // Users and roles.
    #[error("user {0} does not exist")]
    UserNotFound(UserName),
    #[error("user {0} already exists: change that user instead")]
    UserExists(UserName),
    #[error("role {0} does not exist")]
    RoleNotFound(RoleName),
    #[error("role {role} is assigned to user {user}: remove it from the user first")]
    RoleInUse { role: RoleName, user: UserName },
    #[error("role admin is built in and cannot be deleted")]
    AdminRoleDeleted,

    // Lifetimes and consumer modes.
    #[error(
        "queue {queue} cannot be created, because session {session} of its owner is not an open node session: connect again"
    )]
    OwnerNotFound { queue: QueueName, session: SessionId },
    #[error("queue {0} does not belong to this connection")]
    WrongOwner(QueueName),
    #[error("topic {0} is internal: publish to a topic that forwards to it")]
    InternalTopic(TopicName),
    #[error(
        "the virtual host is protected from deletion: remove the protection through the management API first"
    )]
    VhostProtected,
    #[error(
        "queue {queue} was not deleted, because it is not empty (messages: {messages}): consume or purge the messages first"
    )]
    QueueNotEmpty { queue: QueueName, messages: u64 },
    #[error(
        "queue {queue} was not deleted, because it is in use (consumers: {consumers}): stop the consumers first"
    )]
    QueueInUse { queue: QueueName, consumers: usize },
    #[error(
        "an exclusive consumer cannot share queue {queue}, and consumer {consumer} is already attached: wait until it detaches"
    )]
    ConsumerExclusive { queue: QueueName, consumer: ConsumerId },
    #[error("producer {0} belongs to another user: choose another name")]
    ProducerOfAnotherUser(ProducerName),
    #[error(
        "it holds messages, or its consumers have processed some. Find them with `quorate queue list`, and delete those queues and their topics. Or restore under another name"
    )]
    RestoreTargetInUse,
    #[error("{0} does not exist")]
    LinkNotFound(LinkKey),

    // MQTT.
    #[error("the session of MQTT client {0} belongs to another user: choose another client ID")]
    SessionOfAnotherUser(ClientId),
    #[error("the MQTT session has no subscription {0}")]
    MqttFilterNotFound(TopicFilter),
}

/// A topic or a queue, by its name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Entity {
    Topic(TopicName),
    Queue(QueueName),
}

impl Entity {
    /// The name.
    pub fn name(&self) -> &str {
        match self {
            Self::Topic(name) => name.as_str(),
            Self::Queue(name) => name.as_str(),
        }
    }

    /// The part of the table that has its settings.
    pub fn family(&self) -> Family {
        match self {
            Self::Topic(_) => Family::Topic,
            Self::Queue(_) => Family::Queue,
        }
    }

    /// The error for one of its settings.
    pub fn invalid(&self, problem: SettingError) -> OpError {
        Invalid::Setting { object: self.clone(), problem: Box::new(problem) }.into()
    }
}

impl OpError {
    /// Returns the stable reason code that clients see.
    #[expect(clippy::too_many_lines, reason = "a table with one arm for each reason")]
    pub fn reason(&self) -> Reason {
        match self {
            Self::Invalid(_) | Self::Restore(_) => Reason::InvalidArgument,
            Self::Limit(_) => Reason::LimitReached,
            Self::SessionNotFound(_) => Reason::SessionNotFound,
            Self::SequenceGap { .. } => Reason::SequenceGap,
            Self::ReplyEvicted { .. } => Reason::Duplicate,
            Self::EntryBudgetExhausted => Reason::Overloaded,
            Self::StaleBoot { .. } => Reason::StaleBoot,
            Self::ProducerNotFound(_) => Reason::ProducerNotFound,
            Self::ProducerInstanceFenced { .. } | Self::ProducerReopened { .. } | Self::ProducerFenced(_) => {
                Reason::ProducerFenced
            }
            Self::ProducerExpired(_) => Reason::ProducerExpired,
            Self::ProducerOfAnotherUser(_) | Self::SessionOfAnotherUser(_) => Reason::PermissionDenied,
            Self::VhostNotFound(_)
            | Self::VhostDeleted(_)
            | Self::VhostClosed(_)
            | Self::RestoreTargetDeleted => Reason::VhostNotFound,
            Self::RestoreTargetExists(_) => Reason::VhostExists,
            Self::VhostNotEmpty { .. } | Self::RestoreTargetInUse | Self::DefaultVhost => {
                Reason::VhostNotEmpty
            }
            Self::VhostCleanupPending | Self::BackfillPending { .. } => Reason::NotReady,
            Self::CreatedDuringDeletion { .. }
            | Self::DeletedDuringCreation { .. }
            | Self::RestoreComplete => Reason::VhostChanged,
            Self::VhostRestoring => Reason::VhostRestoring,
            Self::TopicNotFound(_) => Reason::TopicNotFound,
            Self::Differs { object: Entity::Topic(_), .. } => Reason::TopicExists,
            Self::UsedAsDeadLetterTopic { .. } | Self::UsedAsAlternateTopic { .. } => Reason::TopicInUse,
            Self::TopicHasBindings(_) => Reason::TopicHasBindings,
            Self::QueueNotFound(_) | Self::QueueDeleted(_) => Reason::QueueNotFound,
            Self::Differs { object: Entity::Queue(_), .. } => Reason::QueueExists,
            Self::WouldDeleteMessages { .. } => Reason::WouldDeleteMessages,
            Self::LinkNotFound(_) => Reason::LinkNotFound,
            Self::BindingNotFound { .. }
            | Self::MqttFilterNotFound(_)
            | Self::TopicBindingNotFound { .. }
            | Self::NoBackfill { .. } => Reason::BindingNotFound,
            Self::AlreadyBound { .. } => Reason::BindingExists,
            Self::OffsetBeyondEnd { .. } | Self::StaleBackfill { .. } => Reason::OffsetOutOfRange,
            Self::MessageTooLarge { .. } => Reason::MessageTooLarge,
            Self::Unroutable { .. } | Self::WouldDiscard { .. } => Reason::Unroutable,
            Self::BacklogMessagesFull { .. }
            | Self::BacklogBytesFull { .. }
            | Self::DeadLettersFull(_)
            | Self::RedriveBacklogFull(_) => Reason::BacklogFull,
            Self::NotScheduled { .. } => Reason::NotScheduled,
            Self::AlreadyPublished(_) => Reason::AlreadyPublished,
            Self::CommitConsumerDetached(_)
            | Self::CommitConsumerReattached(_)
            | Self::StaleLease { .. }
            | Self::CommitOutOfKeyOrder { .. } => Reason::StaleLease,
            Self::ConsumerNotFound(_) | Self::ConsumerOfOtherSession(_) | Self::ConsumerReplaced(_) => {
                Reason::ConsumerNotFound
            }
            Self::ConsumerExclusive { .. } => Reason::QueueExclusive,
            Self::OwnerNotFound { .. } => Reason::OwnerNotFound,
            Self::WrongOwner(_) => Reason::WrongOwner,
            Self::InternalTopic(_) => Reason::PermissionDenied,
            Self::VhostProtected => Reason::VhostProtected,
            Self::QueueNotEmpty { .. } => Reason::QueueNotEmpty,
            Self::QueueInUse { .. } => Reason::QueueInUse,
            Self::NodeExpired(_) | Self::NodeRestarted(_) => Reason::Unavailable,
            Self::NodeNotFound(_) => Reason::NodeNotFound,
            Self::NodeRemoved(_) => Reason::NodeRemoved,
            Self::TooFewNodes { .. } | Self::NodeHasReplica { .. } => Reason::QuorumAtRisk,
            Self::DrainBusy { .. } => Reason::DrainBusy,
            Self::UserNotFound(_) => Reason::UserNotFound,
            Self::UserExists(_) => Reason::UserExists,
            Self::RoleNotFound(_) => Reason::RoleNotFound,
            Self::RoleInUse { .. } | Self::AdminRoleDeleted => Reason::RoleInUse,
        }
    }
}

/// The advice for a publisher if a backlog with the limit `max` has no room for `added` more messages or bytes.
fn backlog_advice(added: u64, max: u64) -> &'static str {
    if added > max {
        "even an empty backlog is too small, so publish less at a time, or raise the limit"
    } else {
        "publish again when consumers have taken some messages"
    }
}

impl From<OpError> for Refusal {
    fn from(error: OpError) -> Self {
        Self::new(error.reason(), error.to_string())
    }
}

impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(name) => write!(f, "topic {name}"),
            Self::Queue(name) => write!(f, "queue {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every reply, and the result for every topic of a publish, reserves room for the largest error.
    #[test]
    fn error_fits_in_64_bytes() {
        assert!(size_of::<OpError>() <= 64, "box the arguments of the largest variant");
    }

    #[test]
    fn refusal_has_the_reason_and_the_message() {
        let refusal = Refusal::from(OpError::TopicNotFound("orders".to_owned()));
        assert_eq!(refusal.to_string(), "TOPIC_NOT_FOUND: topic orders does not exist");
    }
}
