//! The configuration of a queue.

use super::{BacklogLimit, Backoff, Lifetime, QueueType, RetryType, Values, WhenFull};
use crate::{Declaration, Settings, table};
use quorate_types::{Millis, RoutingKey, TopicName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The behaviour of a queue, which follows from its [`Declaration`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// How long a consumer may leave a message unacked. After that, an AMQP channel is closed, and any other lease expires.
    /// With `None`, a lease lasts until it is settled or its consumer leaves.
    pub consumer_timeout: Option<Duration>,
    /// Number of failed attempts after which a message becomes a dead letter, at least 1. `None` means no limit.
    pub max_attempts: Option<u32>,
    /// The delay before a message is redelivered after an expired lease, or a nack without its own delay.
    pub backoff: Backoff,
    /// If set, the rules of RabbitMQ 4.3 decide which requeues count as attempts, and which wait for the backoff.
    pub retry_type: Option<RetryType>,
    /// The topic that receives every message that is rejected, uses up its attempts, expires or overflows the backlog.
    ///
    /// Dead letters keep their routing key, key and priority. The leader moves them to the topic, which is looked up by name,
    /// in a later log entry.
    pub dead_letter_topic: Option<TopicName>,
    /// Replaces the routing key of the messages that are moved to the dead-letter topic.
    pub dead_letter_routing_key: Option<RoutingKey>,
    /// The time to live of messages that are routed from now on, at least 1 ms. The shorter of this one and the
    /// message's own applies.
    pub ttl: Option<Duration>,
    /// How many dead letters stay in the queue, and for how long.
    pub dead_letters: DeadLetterLimits,
    /// The limit on waiting messages.
    pub backlog: BacklogLimit,
    /// The highest priority that the queue distinguishes. Messages with a higher priority are delivered first, and
    /// priorities above this one count as this one. 0 switches priorities off. It must be 0 in a key-ordered
    /// queue, which preserves the order of each key.
    pub priority_max: u8,
    /// How messages are distributed among the consumers.
    pub kind: QueueKind,
    /// When the queue is deleted automatically.
    pub lifetime: Lifetime,
    /// Whether a dead letter waits while its destination is full or missing. It does not expire, and counts towards a backlog
    /// limit. Has no effect without a dead-letter topic.
    pub dead_letter_at_least_once: bool,
    /// Whether a queue without a dead-letter topic keeps rejected messages as dead letters.
    pub keep_rejected: bool,
    /// The deduplication window, at least 1 ms. For this long after the queue has received a published message with an id,
    /// it skips other messages with that id. Dead letters, redrives and replays are never skipped.
    pub message_id_window: Option<Duration>,
    /// The most message ids to remember, at least 1. `None` means the virtual host's limit. The oldest is forgotten to make room.
    pub message_ids_max: Option<u32>,
    /// The type with which the queue was created. Cannot be changed.
    pub queue_type: QueueType,
}

/// How many dead letters stay in a queue, and for how long.
///
/// Beyond a size limit, the oldest are dropped. Dead letters that await their move to the dead-letter topic do not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterLimits {
    /// A dead letter is dropped after this time. At least 1 ms.
    pub age: Duration,
    /// Maximum number of dead letters. With 0, the queue keeps none.
    pub messages_max: u64,
    /// Maximum total size, at least 1. The message that reaches the limit is retained even if it exceeds the limit.
    pub bytes_max: u64,
}

/// How a queue distributes messages among its consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueKind {
    /// Each message goes to one consumer that has credit. Consumers with a higher priority are served first, and equal
    /// ones in round-robin order.
    #[default]
    Shared,
    /// Only the active consumer receives messages, and the others are on standby. The active consumer has the highest
    /// priority; among equals, it attached first.
    Failover,
    /// Like `Shared`, but each key sticks to one consumer: while a consumer holds a message of a key, no other consumer
    /// receives that key. A requeued message is redelivered before all later messages of its key.
    KeyOrdered,
}

/// The configuration of a standard queue without settings.
impl Default for QueueConfig {
    fn default() -> Self {
        Declaration::NONE.queue_config()
    }
}

impl Default for DeadLetterLimits {
    fn default() -> Self {
        QueueConfig::default().dead_letters
    }
}

impl QueueConfig {
    /// Any combination of valid values has a configuration, so a policy can always be applied. A setting without an effect
    /// leaves the result unchanged, which is how users learn about it.
    pub(crate) fn derive(values: &Values) -> Self {
        let queue_type = QueueType::named(values.text(table::QUEUE_TYPE)).unwrap_or_default();

        // An MQTT session must keep a message that it may have sent, and must send it again before any other.
        let defaults = Values { object: values.object, given: Settings::new() };
        let retries = if queue_type == QueueType::MqttSession { &defaults } else { values };
        let retry_type = RetryType::named(retries.text(table::DELAYED_RETRY_TYPE));
        let max_attempts = retries.small_count(table::DELIVERY_LIMIT).and_then(|limit| limit.checked_add(1));
        let message_id_window = values.time(table::DEDUPLICATION_WINDOW);

        let dead_letter_topic = values.topic(table::DEAD_LETTER_EXCHANGE);
        let routing_key =
            values.given.text(table::DEAD_LETTER_ROUTING_KEY).filter(|_| dead_letter_topic.is_some());
        let is_at_least_once =
            values.text(table::DEAD_LETTER_STRATEGY) == "at-least-once" && values.allows_at_least_once();

        Self {
            queue_type,
            kind: derive_kind(values),
            priority_max: values.count(table::MAX_PRIORITY).and_then(|max| max.try_into().ok()).unwrap_or(0),
            lifetime: Lifetime {
                owner: None,
                delete_when_unused: values.flag(table::AUTO_DELETE),
                expires_after: values.time(table::EXPIRES),
            },
            consumer_timeout: values.time(table::CONSUMER_TIMEOUT).filter(|_| !queue_type.is_internal()),
            max_attempts,
            backoff: derive_backoff(retries, retry_type),
            retry_type,
            // With 1 ms instead of 0, a waiting consumer receives the message, as in RabbitMQ.
            ttl: values.time(table::MESSAGE_TTL).map(|ttl| ttl.max(Duration::from_millis(1))),
            backlog: derive_backlog(values),
            dead_letter_topic,
            dead_letter_routing_key: routing_key.and_then(|key| RoutingKey::parse(key).ok()),
            dead_letter_at_least_once: is_at_least_once,
            keep_rejected: values.flag(table::KEEP_REJECTED),
            dead_letters: DeadLetterLimits {
                age: values.time(table::DEAD_LETTER_AGE).unwrap_or(Duration::MAX),
                messages_max: values.count(table::DEAD_LETTER_MESSAGES_MAX).unwrap_or(u64::MAX),
                bytes_max: values.count(table::DEAD_LETTER_BYTES_MAX).unwrap_or(u64::MAX),
            },
            message_id_window,
            message_ids_max: message_id_window.and(values.small_count(table::CACHE_SIZE)),
        }
    }

    /// Resets the fields that no new message can reach, so that queues with equal behaviour compare as equal.
    pub(crate) fn without_unused(mut self) -> Self {
        self.dead_letter_at_least_once &= self.dead_letter_topic.is_some();
        self.keep_rejected &= self.dead_letter_topic.is_none() && self.keeps_dead_letters();
        if !self.keeps_dead_letters() {
            self.dead_letters.age = Duration::MAX;
            self.dead_letters.bytes_max = u64::MAX;
        }

        self
    }

    /// The topic that receives the waiting messages which a change from `old` to this configuration removes. `None` if the change
    /// can delete messages, as a shorter expiry of the queue or another limit on its dead letters does.
    pub fn topic_for_removed_after(&self, old: &Self) -> Option<&TopicName> {
        let expiry = |config: &Self| config.lifetime.expires_after.unwrap_or(Duration::MAX);
        let can_delete = self.dead_letters != old.dead_letters || expiry(self) < expiry(old);

        self.dead_letter_topic.as_ref().filter(|_| !can_delete)
    }

    /// Whether `attempt` is the last delivery attempt that a message is allowed.
    #[inline]
    pub fn is_last_attempt(&self, attempt: u32) -> bool {
        self.max_attempts.is_some_and(|max| attempt >= max)
    }

    /// Whether a nacked message goes to the end, as in a quorum queue of RabbitMQ 4.2 that has no delivery limit. It could
    /// otherwise block the queue forever.
    #[inline]
    pub fn requeues_at_end(&self) -> bool {
        self.queue_type == QueueType::Quorum
            && self.max_attempts.is_none()
            && self.retry_type.is_none()
            && !self.kind.has_sticky_keys()
    }

    /// The deadline of a lease that was granted or last extended at `renewed_at`.
    #[inline]
    pub fn lease_deadline(&self, renewed_at: Millis) -> Option<Millis> {
        self.consumer_timeout.map(|timeout| renewed_at.after(timeout))
    }

    /// Whether messages with a higher priority are delivered first.
    #[inline]
    pub fn has_priorities(&self) -> bool {
        self.priority_max > 0 || self.has_quorum_priorities()
    }

    /// Whether the queue has the two priorities of a quorum queue.
    #[inline]
    pub fn has_quorum_priorities(&self) -> bool {
        self.queue_type == QueueType::Quorum && self.priority_max == 0 && !self.kind.has_sticky_keys()
    }

    /// Whether the limits leave room for any dead letter in the queue.
    #[inline]
    pub fn keeps_dead_letters(&self) -> bool {
        self.dead_letters.messages_max > 0
    }

    /// Whether routing needs the priority or the key of a message, and not only its routing key. Once a message is stored,
    /// these can only be read from its block.
    #[inline]
    pub fn routes_by_options(&self) -> bool {
        self.has_priorities() || self.kind.has_sticky_keys()
    }
}

impl QueueKind {
    /// Whether only one consumer at a time holds messages, so that they are processed in order. Another consumer is
    /// granted leases only after the previous one holds none.
    #[must_use]
    pub fn has_single_active_consumer(self) -> bool {
        self == Self::Failover
    }

    /// Whether the consumer that holds messages of a key also receives the key's next messages.
    #[must_use]
    #[inline]
    pub fn has_sticky_keys(self) -> bool {
        self == Self::KeyOrdered
    }
}

fn derive_kind(values: &Values) -> QueueKind {
    let kinds =
        [(table::KEY_ORDERED, QueueKind::KeyOrdered), (table::SINGLE_ACTIVE_CONSUMER, QueueKind::Failover)];
    kinds.into_iter().find(|(setting, _)| values.flag(setting)).map_or(QueueKind::Shared, |(_, kind)| kind)
}

fn derive_backoff(values: &Values, retry_type: Option<RetryType>) -> Backoff {
    match (retry_type, values.time(table::DELAYED_RETRY_MIN)) {
        (Some(RetryType::Disabled), _) => Backoff::None,
        (Some(_), Some(step)) => {
            Backoff::Linear { step, max: values.time(table::DELAYED_RETRY_MAX).unwrap_or(step).max(step) }
        }
        _ => Backoff::parse(values.text(table::BACKOFF)).unwrap_or(Backoff::None),
    }
}

fn derive_backlog(values: &Values) -> BacklogLimit {
    let mut limit = BacklogLimit {
        messages_max: values.count(table::MAX_LENGTH),
        bytes_max: values.count(table::MAX_LENGTH_BYTES),
        ..BacklogLimit::default()
    };
    if !limit.is_set() {
        return limit;
    }

    limit.when_full = match values.text(table::OVERFLOW) {
        "drop-head" => WhenFull::DropOldest,
        "reject-publish-dlx" => WhenFull::DeadLetterNewest,
        _ => WhenFull::RejectPublish,
    };
    limit
}
