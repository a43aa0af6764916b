//! Refusals: the errors that Quorate returns for an operation, and the table of all their reason codes.

use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::fmt;
use thiserror::Error;

/// The class of a refusal, which tells the caller whether to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The result is final. The same request is refused again until the state changes.
    Refused,
    /// The failure is temporary or the outcome unknown. Retry the operation with the same sequence number.
    Retryable,
    /// This node is out of service. Try another node.
    Fatal,
}

macro_rules! reasons {
    ($($(#[$meta:meta])* $name:ident = $code:literal, $kind:ident;)*) => {
        /// Machine-readable reason. The code is stable: scripts and clients may rely on it.
        ///
        /// A reason is stored and sent as its code and kind, not as its variant index. An unknown code from a newer
        /// version is read as a generic reason of the same kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "SerializedReason<'_>", into = "SerializedReason<'static>")]
        pub enum Reason {
            $($(#[$meta])* $name,)*
        }

        impl Reason {
            /// Every reason, in the order of their declaration.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the stable code that is sent over the wire.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$name => $code,)* }
            }

            /// Returns the class of the reason, which tells the caller whether to retry.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }

            /// Returns whether the session can no longer be used. The refused operation and all later ones are not
            /// applied and consume no sequence number. Earlier operations may have been applied.
            #[must_use]
            pub const fn ends_session(self) -> bool {
                matches!(self, Self::SessionNotFound | Self::ProducerFenced | Self::ProducerExpired)
            }

            /// Returns the reason with this code, or `None` if the code is unknown.
            pub fn from_code(code: &str) -> Option<Self> {
                match code { $($code => Some(Self::$name),)* _ => None }
            }
        }
    };
}

reasons! {
    /// A name, filter, option or field is invalid.
    InvalidArgument = "INVALID_ARGUMENT", Refused;
    /// No such virtual host, or it is being deleted.
    VhostNotFound = "VHOST_NOT_FOUND", Refused;
    /// No such topic in the virtual host.
    TopicNotFound = "TOPIC_NOT_FOUND", Refused;
    /// No such queue in the virtual host.
    QueueNotFound = "QUEUE_NOT_FOUND", Refused;
    /// No such binding.
    BindingNotFound = "BINDING_NOT_FOUND", Refused;
    /// No such link in the virtual host.
    LinkNotFound = "LINK_NOT_FOUND", Refused;
    /// No such consumer: never attached, detached, or its node expired.
    ConsumerNotFound = "CONSUMER_NOT_FOUND", Refused;
    /// No such user.
    UserNotFound = "USER_NOT_FOUND", Refused;
    /// No such role.
    RoleNotFound = "ROLE_NOT_FOUND", Refused;
    /// The user already exists, or a request to create the first user found existing users.
    UserExists = "USER_EXISTS", Refused;
    /// The role cannot be deleted: it is still assigned to a user, or is the built-in `admin` role.
    RoleInUse = "ROLE_IN_USE", Refused;
    /// The virtual host already exists with different settings.
    VhostExists = "VHOST_EXISTS", Refused;
    /// The topic already exists with different settings.
    TopicExists = "TOPIC_EXISTS", Refused;
    /// The queue already exists with different settings.
    QueueExists = "QUEUE_EXISTS", Refused;
    /// The virtual host still has topics or queues, or is `/`.
    VhostNotEmpty = "VHOST_NOT_EMPTY", Refused;
    /// The virtual host is protected from deletion.
    VhostProtected = "VHOST_PROTECTED", Refused;
    /// The topic is the dead-letter topic of a queue or the alternate topic of another topic.
    TopicInUse = "TOPIC_IN_USE", Refused;
    /// The topic still has bindings to queues or topics, and the request deletes only an unused topic.
    TopicHasBindings = "TOPIC_HAS_BINDINGS", Refused;
    /// The queue has a consumer, and the request deletes it only if it is unused.
    QueueInUse = "QUEUE_IN_USE", Refused;
    /// The queue has messages, and the request deletes it only if it is empty.
    QueueNotEmpty = "QUEUE_NOT_EMPTY", Refused;
    /// The queue does not have the owner that the request names.
    WrongOwner = "WRONG_OWNER", Refused;
    /// The node session that would own the new queue has ended.
    OwnerNotFound = "OWNER_NOT_FOUND", Refused;
    /// A mandatory publish contains a message that matches no queue, or a commit that must store its messages
    /// would discard one.
    Unroutable = "UNROUTABLE", Refused;
    /// The topic has already seen a message id, and the commit requires all of its messages to be new.
    AlreadyPublished = "ALREADY_PUBLISHED", Refused;
    /// New settings would delete messages, and the request does not allow that.
    WouldDeleteMessages = "WOULD_DELETE_MESSAGES", Refused;
    /// The queue is already bound to the topic. Only the first binding may start in the past.
    BindingExists = "BINDING_EXISTS", Refused;
    /// A message is larger than the limit.
    MessageTooLarge = "MESSAGE_TOO_LARGE", Refused;
    /// A count (topics, bindings, consumers, messages of a publish…) is at its limit.
    LimitReached = "LIMIT_REACHED", Refused;
    /// A matching queue has reached its backlog limit. No message of the publish was stored.
    BacklogFull = "BACKLOG_FULL", Refused;
    /// A consumer is already attached, and the queue or one of the two consumers is exclusive.
    QueueExclusive = "QUEUE_EXCLUSIVE", Refused;
    /// The lease is not held by this consumer in this attempt, or a commit would settle messages out of key order.
    StaleLease = "STALE_LEASE", Refused;
    /// The session is unknown or has expired; it is never recreated.
    SessionNotFound = "SESSION_NOT_FOUND", Refused;
    /// No such producer: never opened, expired or deleted.
    ProducerNotFound = "PRODUCER_NOT_FOUND", Refused;
    /// The producer was opened again. Only its newest session may publish.
    ProducerFenced = "PRODUCER_FENCED", Refused;
    /// The session's producer was deleted or was idle for longer than its timeout. Its sequence numbers are forgotten.
    ProducerExpired = "PRODUCER_EXPIRED", Refused;
    /// The operation was already applied, but its result is no longer in the reply cache. It is not applied again.
    Duplicate = "DUPLICATE", Refused;
    /// A node tried to open a session with an outdated [`crate::BootId`].
    StaleBoot = "STALE_BOOT", Refused;
    /// The offset is no longer retained, or does not exist yet.
    OffsetOutOfRange = "OFFSET_OUT_OF_RANGE", Refused;
    /// No scheduled message is pending at this offset.
    NotScheduled = "NOT_SCHEDULED", Refused;
    /// The node or data directory belongs to another cluster, or the node id is not the expected one.
    WrongCluster = "WRONG_CLUSTER", Refused;
    /// A request between nodes is addressed to, or sent by, another incarnation of the node.
    WrongIncarnation = "WRONG_INCARNATION", Refused;
    /// Credentials are missing, invalid or expired.
    Unauthenticated = "UNAUTHENTICATED", Refused;
    /// The caller is authenticated but lacks the permission.
    PermissionDenied = "PERMISSION_DENIED", Refused;
    /// No such node in the cluster.
    NodeNotFound = "NODE_NOT_FOUND", Refused;
    /// No open client connection has this ID.
    ConnectionNotFound = "CONNECTION_NOT_FOUND", Refused;
    /// The node was removed from the cluster. This incarnation cannot rejoin.
    NodeRemoved = "NODE_REMOVED", Refused;
    /// A Raft group would lose its majority, or could lose it with the next failure.
    QuorumAtRisk = "QUORUM_AT_RISK", Refused;
    /// Another node is being drained. Only one node can be drained at a time.
    DrainBusy = "DRAIN_BUSY", Retryable;
    /// An earlier operation of the session is missing: send it first.
    SequenceGap = "SEQUENCE_GAP", Retryable;
    /// A concurrent request changed the virtual host: it created the virtual host during a deletion, deleted it during a
    /// creation, or completed a restore before the restore could be aborted.
    VhostChanged = "VHOST_CHANGED", Retryable;
    /// The virtual host is being restored from a backup. It opens when the restore is complete.
    VhostRestoring = "VHOST_RESTORING", Retryable;
    /// This node is not the leader of the group.
    NotLeader = "NOT_LEADER", Retryable;
    /// No majority answered within the deadline. The outcome of the operation is unknown.
    NoQuorum = "NO_QUORUM", Retryable;
    /// A buffer of the node, or a quota of bytes in flight, is full.
    Overloaded = "OVERLOADED", Retryable;
    /// This node is low on disk space, or too few nodes have enough free space to form a majority.
    DiskLow = "DISK_LOW", Retryable;
    /// This node is low on memory, or too few nodes have enough memory to form a majority.
    MemoryHigh = "MEMORY_HIGH", Retryable;
    /// A virtual host or user exceeded its quota on this node.
    QuotaExceeded = "QUOTA_EXCEEDED", Retryable;
    /// The node runs an older version that does not support the call.
    Upgrading = "UPGRADING", Refused;
    /// The node is still starting, catching up or forming the cluster, or background work must finish first.
    NotReady = "NOT_READY", Retryable;
    /// The node is shutting down or cannot reach the leader. Retry, or use another node.
    Unavailable = "UNAVAILABLE", Retryable;
    /// The node's storage failed, and the node is stopping.
    StorageFailed = "STORAGE_FAILED", Fatal;
}

/// The serialized form of a [`Reason`]: its kind and code.
#[derive(Serialize, Deserialize)]
struct SerializedReason<'a>(Kind, Cow<'a, str>);

impl From<Reason> for SerializedReason<'static> {
    fn from(reason: Reason) -> Self {
        Self(reason.kind(), Cow::Borrowed(reason.code()))
    }
}

impl From<SerializedReason<'_>> for Reason {
    fn from(SerializedReason(kind, code): SerializedReason<'_>) -> Self {
        Self::from_code(&code).unwrap_or(match kind {
            Kind::Refused => Self::InvalidArgument,
            Kind::Retryable => Self::Unavailable,
            Kind::Fatal => Self::StorageFailed,
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.code())
    }
}

/// The error for an operation: a reason code and a message. The message may be reworded in any release, so it is
/// never part of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Error)]
#[error("{reason}: {message}")]
pub struct Refusal {
    /// The stable reason.
    pub reason: Reason,
    /// Explanation for people: what failed, why, and what to do about it.
    pub message: String,
}

impl Refusal {
    /// Creates a refusal.
    pub fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    /// Creates a refusal with the reason `INVALID_ARGUMENT`.
    pub fn invalid(message: impl fmt::Display) -> Self {
        Self::new(Reason::InvalidArgument, message.to_string())
    }

    /// Returns whether the caller should retry the operation with the same sequence number.
    pub fn is_retryable(&self) -> bool {
        self.reason.kind() == Kind::Retryable
    }

    /// Whether the request is certain to have had no effect, and repeating it will not help. After any other refusal, the request
    /// may have been applied.
    #[must_use]
    pub fn is_final(&self) -> bool {
        self.reason.kind() == Kind::Refused && self.reason != Reason::Duplicate && !self.reason.ends_session()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reason_round_trips_through_its_code() {
        for &reason in Reason::ALL {
            assert_eq!(Reason::from_code(reason.code()), Some(reason));
        }
        assert_eq!(Reason::from_code("NO_SUCH_CODE"), None);
    }

    #[test]
    fn unknown_code_is_read_as_a_reason_of_the_same_kind() {
        for &reason in Reason::ALL {
            assert_eq!(Reason::from(SerializedReason::from(reason)), reason);
        }
        let unknown = |kind| Reason::from(SerializedReason(kind, Cow::Borrowed("NO_SUCH_CODE"))).kind();
        for kind in [Kind::Refused, Kind::Retryable, Kind::Fatal] {
            assert_eq!(unknown(kind), kind);
        }
    }
}
