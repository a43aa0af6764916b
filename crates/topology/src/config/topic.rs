//! The configuration of a topic.

use super::{ExchangeKind, HashInput, Values};
use crate::{ObjectType, parse_age, table};
use quorate_types::TopicName;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The window of a deduplicating exchange without `cache-ttl` and `cache-size`. An hour covers the retries of a publisher.
const CACHE_TTL_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// The window with only `cache-size`. Ten years stand for no limit.
const CACHE_TTL_UNLIMITED: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);

/// The behaviour of a topic, which follows from its [`Declaration`](crate::Declaration).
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
    /// How the topic selects the queues for a message. Cannot be changed after creation.
    pub routing: Routing,
    /// The part of a message that [`Routing::Hash`] uses. It cannot be changed later.
    pub hash_input: HashInput,
    /// Whether the topic is deleted when its last binding to a queue or a topic is removed. A binding is also
    /// removed when its destination is deleted. A topic that never had a binding stays.
    pub delete_when_unused: bool,
    /// The most message ids to remember, at least 1. The oldest is forgotten to make room. With `None`, the topic refuses
    /// publishes at the virtual host's limit.
    pub message_ids_max: Option<u32>,
    /// Whether the topic refuses publishes. It still receives forwarded messages and dead letters. Cannot be changed.
    pub is_internal: bool,
    /// Whether the topic holds a message with the header `x-delay` for that many milliseconds, and routes it only then. The
    /// messages wait in a queue. Excludes retention and compaction, and cannot be changed.
    pub has_delays: bool,
    /// The meaning of the key and the arguments of a new binding.
    pub kind: ExchangeKind,
    /// See [`PublishRules::has_routing_key_as_key`].
    pub has_routing_key_as_key: bool,
    /// Whether only the header `x-deduplication-header` identifies an AMQP message.
    pub ignores_message_id_property: bool,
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

/// How the messages that clients publish to an exchange get their delay, key and ID. Messages from another exchange keep
/// the options that they have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PublishRules {
    /// Whether the header `x-delay` delays a message.
    pub has_delays: bool,
    /// Whether a message without the header `x-key` has its routing key as its key.
    pub has_routing_key_as_key: bool,
    /// Whether the property `message_id` is the ID of a message without `x-deduplication-header`. Frameworks reuse that property for
    /// their retries, so an exchange must ask for this.
    pub has_message_id_as_id: bool,
}

impl TopicConfig {
    /// The type of a topic with [`Routing::Name`]. Clients cannot choose it, because such a topic reaches every queue.
    pub const BY_NAME_TYPE: &str = "by-name";

    /// See [`QueueConfig::derive`](super::QueueConfig::derive).
    pub(crate) fn derive(values: &Values) -> Self {
        if values.object == ObjectType::Stream {
            return Self {
                retention_age: parse_age(values.text(table::MAX_AGE)),
                // Without limits, a stream keeps all messages.
                retention_bytes: values.count(table::MAX_LENGTH_BYTES).or(Some(u64::MAX)),
                ..Self::default()
            };
        }

        let type_name = values.text(table::TOPIC_TYPE);
        let has_delays = type_name == "x-delayed-message";
        let kind =
            ExchangeKind::of_type(if has_delays { values.text(table::DELAYED_TYPE) } else { type_name });

        let has_cache = type_name == "x-message-deduplication";
        let cache_size = values.small_count(table::CACHE_SIZE);
        let message_id_window = if has_cache {
            values
                .time(table::CACHE_TTL)
                .or(cache_size.and(Some(CACHE_TTL_UNLIMITED)))
                .or(Some(CACHE_TTL_DEFAULT))
        } else {
            values.time(table::DEDUPLICATION_WINDOW)
        };

        Self {
            kind,
            routing: match kind {
                _ if type_name == Self::BY_NAME_TYPE => Routing::Name,
                ExchangeKind::ConsistentHash | ExchangeKind::ModulusHash => Routing::Hash,
                _ => Routing::Filters,
            },
            hash_input: if kind == ExchangeKind::ConsistentHash {
                HashInput::derive(values)
            } else {
                HashInput::RoutingKey
            },
            retention_age: values.time(table::RETENTION_AGE),
            retention_bytes: values.count(table::RETENTION_BYTES),
            compacted: values.flag(table::COMPACT),
            alternate_topic: values.topic(table::ALTERNATE_EXCHANGE),
            delete_when_unused: values.flag(table::AUTO_DELETE),
            is_internal: values.flag(table::INTERNAL),
            has_delays,
            has_routing_key_as_key: values.flag(table::KEY_FROM_ROUTING_KEY),
            message_id_window,
            message_ids_max: message_id_window.and(cache_size),
            ignores_message_id_property: has_cache,
        }
    }

    /// The rules for the messages that clients publish with AMQP properties.
    pub fn publish_rules(&self) -> PublishRules {
        PublishRules {
            has_delays: self.has_delays,
            has_routing_key_as_key: self.has_routing_key_as_key,
            has_message_id_as_id: self.message_id_window.is_some() && !self.ignores_message_id_property,
        }
    }

    /// Whether a retention age or size is set.
    #[inline]
    pub fn has_retention(&self) -> bool {
        self.retention_age.is_some() || self.retention_bytes.is_some()
    }
}
