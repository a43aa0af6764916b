//! Settings of topics and queues.

pub(crate) mod annotations;
pub(crate) mod backlog;
pub(crate) mod backoff;
mod hash_input;
pub(crate) mod lifetime;
pub(crate) mod link;
pub(crate) mod policy;
pub(crate) mod queue_type;
pub(crate) mod settings;
pub(crate) mod vhost;

use crate::op_error::{InvalidSetting, refuse_if};
use crate::{QueuePolicy, QueueType, TopicPolicy, Verdict};
use backlog::BacklogLimit;
use backoff::{Backoff, RetryType};
pub use hash_input::{HashInput, InvalidHashInput};
use lifetime::Lifetime;
use quorate_types::{Millis, RoutingKey, TopicName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The settings of a topic.
///
/// A settled message is retained until it exceeds either retention limit. If neither limit is set, it is removed once
/// all queues have settled it. Retention never removes a message that is unsettled, that a backfill still has to
/// route, or that is the newest of its key in a compacted topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    /// Maximum age of retained messages.
    pub retention_age: Option<Duration>,
    /// Maximum size of the retained messages, counted from the newest.
    pub retention_bytes: Option<u64>,
    /// The time to live of messages, at least 1 ms. A message can set a shorter one. `None` means no limit.
    pub ttl: Option<Duration>,
    /// The topic that receives the messages that match no binding to a queue or a topic. The alternate topic is looked up by name for each
    /// publish. While it does not exist, those messages are unrouted.
    pub alternate_topic: Option<TopicName>,
    /// Whether the newest message of each key is retained regardless of its age, for readers and later queues.
    ///
    /// Older messages of a key are removed once they are settled and outside the retention. Messages without a key are
    /// subject to retention only. An empty message with a key (a tombstone) deletes the key, and is itself retained at
    /// least for the retention age, or for a day if none is set.
    pub compacted: bool,
    /// The deduplication window, at least 1 ms. For this long after a message with an id is stored, another message
    /// with the same id is not stored, and its publish receives the original result. With `None` the topic ignores
    /// message ids.
    pub message_id_window: Option<Duration>,
    /// Whether the messages are distributed over all shards of the virtual host by their keys. Otherwise the entire topic
    /// is on one shard, which its name determines. Cannot be changed after creation.
    pub spread_by_key: bool,
    /// How the topic selects the queues for a message. Cannot be changed after creation.
    pub routing: Routing,
    /// The part of a message that [`Routing::Hash`] uses. It cannot be changed later.
    pub hash_input: HashInput,
    /// Whether the topic is deleted when its last binding to a queue or a topic is removed. A binding is also
    /// removed when its destination is deleted. A topic that never had a binding stays.
    pub delete_when_unused: bool,
    /// The most message ids to remember, at least 1. The oldest is forgotten to make room. With `None`, the topic refuses
    /// publishes at the shard's limit.
    pub message_ids_max: Option<u32>,
    /// Whether the topic refuses publishes. It still receives forwarded messages and dead letters. Cannot be changed.
    pub is_internal: bool,
    /// Whether the topic holds a message with the header `x-delay` for that many milliseconds, and routes it only then. The
    /// messages wait in [a queue](crate::delay_queue). Excludes retention and compaction, and cannot be changed.
    pub has_delays: bool,
    /// The settings from policies. `None` in [effective](Self::effective) settings.
    pub policy: Option<Box<TopicPolicy>>,
}

/// How a topic selects the queues for a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Routing {
    /// A message goes to each queue that has a matching binding.
    #[default]
    Filters,
    /// A message goes to the queue or stream whose name equals its routing key, as in AMQP's default exchange.
    ///
    /// Queues cannot be bound to the topic, because a backfill would miss or repeat the messages that are routed
    /// by name. The topic still forwards messages to other topics.
    Name,
    /// A hash of the [`HashInput`] selects one of the bindings, so equal inputs reach the same destination. A binding whose
    /// exact filter is a number has that weight, and any other binding has the weight 1.
    ///
    /// A new binding takes its share of the routing keys from the others, and no further routing keys move. The choice depends on the
    /// bindings at the time of the publish, so the topic cannot be replayed, and its bindings cannot compare headers.
    Hash,
}

impl TopicConfig {
    /// Whether a retention age or size is set.
    pub(crate) fn has_retention(&self) -> bool {
        self.retention_age.is_some() || self.retention_bytes.is_some()
    }
}

/// The settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// A lease that is not settled within this time expires, and its messages are redelivered. With `None`, a
    /// lease lasts until it is settled or its consumer leaves.
    ///
    /// The default is 30 minutes, like RabbitMQ's delivery acknowledgement timeout. It can be this long because a
    /// consumer that crashes is detected through its connection.
    pub lease_timeout: Option<Duration>,
    /// Number of failed attempts after which a message becomes a dead letter, at least 1. `None` means no limit.
    pub max_attempts: Option<u32>,
    /// Whether a message gets one more attempt, alone, if its last attempt cannot be blamed on it. That happens when a
    /// consumer crashes or times out while it holds several messages. The default is `true`.
    ///
    /// The whole queue waits until a consumer holds nothing. Switch this off if consumers hold messages for long. A
    /// crash then counts against every message that the consumer held.
    pub isolate_last_attempt: bool,
    /// The delay before a message is redelivered after a lease timeout, or a nack without its own delay.
    pub backoff: Backoff,
    /// If set, the rules of RabbitMQ 4.3 decide which requeues count as attempts, and which wait for the backoff.
    pub retry_type: Option<RetryType>,
    /// The topic that receives dead letters: messages that were rejected or have used up their attempts, and if so
    /// configured, messages that expired or overflowed the backlog.
    ///
    /// Dead letters keep their routing key, key and priority. The leader moves them to the topic, which is looked up by name,
    /// in a later log entry. They stay in the queue if the topic is missing or is not certain to store them, unless
    /// the queue keeps no dead letters.
    pub dead_letter_topic: Option<TopicName>,
    /// Replaces the routing key of the messages that are moved to the dead-letter topic.
    pub dead_letter_routing_key: Option<RoutingKey>,
    /// The time to live of messages that are routed from now on, at least 1 ms. The shortest of this one, the topic's and the
    /// message's own applies.
    pub ttl: Option<Duration>,
    /// How many dead letters stay in the queue, and for how long.
    pub dead_letters: DeadLetterLimits,
    /// Whether a waiting message becomes a dead letter when its time to live ends. Otherwise it is dropped and counted
    /// as expired.
    pub dead_letter_expired: bool,
    /// The limit on unsettled messages.
    pub backlog: BacklogLimit,
    /// The highest priority that the queue distinguishes. Messages with a higher priority are delivered first, and
    /// priorities above this one count as this one. 0 switches priorities off. It must be 0 in a key-shared
    /// queue, which preserves the order of each key.
    pub priority_max: u8,
    /// How messages are distributed among the consumers.
    pub kind: QueueKind,
    /// When the queue is deleted automatically.
    pub lifetime: Lifetime,
    /// Whether a dead letter without a destination is tried again until it has one. It does not expire, and counts towards a
    /// backlog limit that refuses publishes. Has no effect without a dead-letter topic.
    pub dead_letter_at_least_once: bool,
    /// Whether a message that a consumer or the backlog limit rejects is dropped, instead of becoming a dead letter.
    pub drop_rejected: bool,
    /// The deduplication window, at least 1 ms. For this long after the queue has received a published message with an id,
    /// it skips other messages with that id. Dead letters, redrives and replays are never skipped.
    pub message_id_window: Option<Duration>,
    /// The most message ids to remember, at least 1. `None` means the shard's limit. The oldest is forgotten to make room.
    pub message_ids_max: Option<u32>,
    /// The type with which the queue was created. Cannot be changed.
    pub queue_type: QueueType,
    /// The settings from policies. `None` in [effective](Self::effective) settings.
    pub policy: Option<Box<QueuePolicy>>,
}

impl Default for QueueConfig {
    fn default() -> Self {
        Self {
            lease_timeout: Some(Duration::from_secs(30 * 60)),
            max_attempts: None,
            isolate_last_attempt: true,
            backoff: Backoff::default(),
            retry_type: None,
            dead_letter_topic: None,
            dead_letter_routing_key: None,
            ttl: None,
            dead_letters: DeadLetterLimits::default(),
            dead_letter_expired: false,
            backlog: BacklogLimit::default(),
            priority_max: 0,
            kind: QueueKind::default(),
            lifetime: Lifetime::default(),
            dead_letter_at_least_once: false,
            drop_rejected: false,
            message_id_window: None,
            message_ids_max: None,
            queue_type: QueueType::Native,
            policy: None,
        }
    }
}

/// How many dead letters stay in a queue, and for how long.
///
/// Beyond a size limit, the oldest are dropped. A dead letter that awaits its move to the dead-letter topic is never dropped:
/// if those alone reach a limit, the queue refuses publishes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterLimits {
    /// A dead letter is dropped after this time. At least 1 ms.
    pub age: Duration,
    /// Maximum number of dead letters. With 0, failed messages are dropped unless a dead-letter topic receives them.
    pub messages_max: u64,
    /// Maximum total size, at least 1. The message that reaches the limit is retained even if it exceeds the limit.
    pub bytes_max: u64,
    /// Whether the queue refuses publishes at a size limit, and drops no dead letter before its age.
    pub keeps_all: bool,
}

impl Default for DeadLetterLimits {
    /// A week gives an operator time to investigate. 100,000 dead letters that all died at different times need about
    /// 20 MB of memory on each node, and up to 30 MB more for their failure texts.
    fn default() -> Self {
        Self {
            age: Duration::from_secs(7 * 24 * 60 * 60),
            messages_max: 100_000,
            bytes_max: 1 << 30,
            keeps_all: false,
        }
    }
}

impl DeadLetterLimits {
    /// Checks that the limits are valid.
    pub(crate) fn check(&self) -> Result<(), InvalidSetting> {
        refuse_if!(self.age < Duration::from_millis(1), InvalidSetting::ZeroDeadLetterAge);
        refuse_if!(self.bytes_max == 0, InvalidSetting::ZeroDeadLetterBytes);
        Ok(())
    }
}

/// How a queue distributes messages among its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueKind {
    /// Each message goes to one consumer that has credit. Consumers with a higher priority are served first, and equal
    /// ones in round-robin order.
    #[default]
    Shared,
    /// Only one consumer can be attached at a time. A second attach is refused unless it has the same identity.
    Exclusive,
    /// Only the active consumer receives messages, and the others are on standby. The active consumer has the highest
    /// priority; among equals, it attached first.
    Failover,
    /// Like `Shared`, but each key sticks to one consumer: while a consumer holds a message of a key, no other consumer
    /// receives that key. A requeued message is redelivered before all later messages of its key.
    KeyShared,
}

impl QueueConfig {
    /// Whether `attempt` is the last delivery attempt that a message is allowed.
    pub(crate) fn is_last_attempt(&self, attempt: u32) -> bool {
        self.max_attempts.is_some_and(|max| attempt >= max)
    }

    /// Whether a message stays in the queue after this verdict in this attempt.
    pub(crate) fn requeues(&self, verdict: Verdict, attempt: u32) -> bool {
        let is_free =
            verdict == Verdict::Release || (verdict == Verdict::Return && self.retry_type.is_some());

        is_free || (verdict.requeues_message() && !self.is_last_attempt(attempt))
    }

    /// Whether a nacked message goes to the end, as in a quorum queue of RabbitMQ 4.2 that has no delivery limit. It could
    /// otherwise block the queue forever.
    pub(crate) fn requeues_at_end(&self) -> bool {
        self.queue_type == QueueType::Quorum
            && self.max_attempts.is_none()
            && self.retry_type.is_none()
            && !self.kind.has_sticky_keys()
    }

    /// Whether a message that has had this many attempts must be delivered alone.
    pub(crate) fn isolates_after(&self, attempts: u32) -> bool {
        self.isolate_last_attempt && self.is_last_attempt(attempts)
    }

    /// The deadline of a lease that is granted or extended at `now`.
    pub(crate) fn lease_deadline(&self, now: Millis) -> Option<Millis> {
        self.lease_timeout.map(|timeout| now.after(timeout))
    }

    /// The time to live of messages from a topic with this time to live.
    pub(crate) fn ttl_with(&self, topic_ttl: Option<Duration>) -> Option<Duration> {
        self.ttl.into_iter().chain(topic_ttl).min()
    }

    /// Whether messages with a higher priority are delivered first.
    pub(crate) fn has_priorities(&self) -> bool {
        self.priority_max > 0 || self.has_quorum_priorities()
    }

    /// Whether the queue has the two priorities of a quorum queue.
    pub(crate) fn has_quorum_priorities(&self) -> bool {
        self.queue_type == QueueType::Quorum && self.priority_max == 0 && !self.kind.has_sticky_keys()
    }

    /// Whether a message can become a dead letter.
    pub(crate) fn has_dead_letters(&self) -> bool {
        self.dead_letters.messages_max > 0 || self.dead_letter_topic.is_some()
    }

    /// Whether routing needs the priority or the key of a message, and not only its routing key. Once a message is stored,
    /// these can only be read from its block.
    pub(crate) fn routes_by_options(&self) -> bool {
        self.has_priorities() || self.kind.has_sticky_keys()
    }
}

impl QueueKind {
    /// Whether only one consumer at a time holds messages, so that they are processed in order. Another consumer is
    /// granted leases only after the previous one holds none.
    #[must_use]
    pub fn has_single_active_consumer(self) -> bool {
        match self {
            Self::Shared | Self::KeyShared => false,
            Self::Exclusive | Self::Failover => true,
        }
    }

    /// Whether the consumer that holds messages of a key also receives the key's next messages.
    #[must_use]
    pub(crate) fn has_sticky_keys(self) -> bool {
        self == Self::KeyShared
    }
}
