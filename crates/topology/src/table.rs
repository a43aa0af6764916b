//! Every setting of a queue or a topic. Arguments, policy keys, flags, forms, gRPC and the reference all come from this table.
//!
//! CONTRIBUTING.md has the recipe for a new setting. Where RabbitMQ has the setting, it has RabbitMQ's name and meaning.

use crate::ObjectType::{self, Classic, Quorum, Standard, Stream, Topic};
use crate::ValueKind::{self, Age, Choice, Count, Flag, Name, RoutingKey, Size, Time};
use crate::{Backoff, Combine, Compare, Form, Reach, Setting, Settings};
use std::time::Duration;

/// The longest time in an argument that RabbitMQ accepts: ten years.
const TIME_MS_MAX: i64 = 315_360_000_000;
const RETRY_MS_MAX: i64 = Backoff::DELAY_MAX.as_secs().cast_signed() * 1_000;

const QUEUES: &[ObjectType] = &[Standard, Classic, Quorum];
const TOPIC_TYPES: &[&str] = &[
    "topic",
    "direct",
    "fanout",
    "headers",
    "x-consistent-hash",
    "x-modulus-hash",
    "x-delayed-message",
    "x-message-deduplication",
];
const ROUTING_TYPES: &[&str] = TOPIC_TYPES.split_at(TOPIC_TYPES.len() - 2).0;

/// The columns that a row omits.
const USUAL: Setting = Setting {
    key: "",
    summary: "",
    details: "",
    kind: Flag,
    none: None,
    types: QUEUES,
    default: "none",
    default_of: &[],
    form: Form::Argument,
    policy: None,
    policy_skips: &[],
    compare: Compare::IfGiven,
    is_fixed: false,
    reach: Reach::Object,
    since: Setting::SINCE_FIRST,
};

/// The keys with which a policy tunes how RabbitMQ stores and places a queue. They have no effect, except that the policy is
/// [skipped](Setting::policy_skips) for these types.
pub const IGNORED_POLICY_KEYS: &[(&str, &[ObjectType])] = &[
    ("consumer-disconnected-timeout", &[]),
    ("initial-cluster-size", QUEUES),
    ("max-in-memory-bytes", &[Classic, Stream]),
    ("max-in-memory-length", &[Classic, Stream]),
    ("queue-leader-locator", &[]),
    ("queue-master-locator", &[Quorum, Stream]),
    ("queue-mode", &[Quorum, Stream]),
    ("queue-version", &[]),
    ("stream-filter-size-bytes", &[]),
    ("stream-max-segment-size-bytes", QUEUES),
    ("target-group-size", &[Classic, Stream]),
];

/// Defines a constant and a method of [`Settings`] for each row, and the list of all rows.
macro_rules! settings {
    ($($(#[$condition:meta])? $name:ident, $method:ident($value:ty) {
        key: $key:literal,
        summary: $summary:literal, reach: $reach:ident,
        $($column:ident: $cell:expr,)*
    })*) => {
        $(
            #[doc = concat!($summary, ".")]
            $(#[$condition])?
            pub const $name: &Setting = &Setting { key: $key, summary: $summary, reach: Reach::$reach, $($column: $cell,)* ..USUAL };
        )*

        /// All rows, in the order in which they are shown.
        pub static ALL: &[&Setting] = &[$($(#[$condition])? $name),*];

        impl Settings {$(
            #[doc = concat!("`", $key, "`: ", $summary, ".")]
            #[must_use]
            $(#[$condition])?
            pub fn $method(self, value: $value) -> Self {
                self.with($key, value)
            }
        )*}
    };
}

settings! {
    QUEUE_TYPE, queue_type(&str) {
        key: "type",
        summary: "The type, which decides the defaults of the other settings",
        reach: Object,
        kind: Choice(&["standard", "classic", "quorum", "stream"]),
        details: "A standard queue delays retries, keeps rejected messages, and refuses publishes when it is full. \
            The other types behave as in RabbitMQ. Every type is replicated.",
        types: &[Standard, Classic, Quorum, Stream],
        default: "standard",
        form: Form::ArgumentNamed("x-queue-type"),
        is_fixed: true,
    }
    TOPIC_TYPE, topic_type(&str) {
        key: "type",
        summary: "How the bindings of the topic select messages",
        reach: Object,
        kind: Choice(TOPIC_TYPES),
        types: &[Topic],
        default: "topic",
        form: Form::Field("type"),
        is_fixed: true,
    }

    // Lifetime.
    DURABLE, durable(bool) {
        key: "durable",
        summary: "Set false to match applications that declare it as not durable",
        reach: Object,
        kind: Flag,
        details: "Everything is stored durably in any case.",
        types: &[Standard, Classic, Quorum, Topic],
        default: "true",
        form: Form::Field("durable"),
        compare: Compare::Always,
        is_fixed: true,
    }
    AUTO_DELETE, auto_delete(bool) {
        key: "auto-delete",
        summary: "Delete a queue without consumers, or a topic without bindings",
        reach: Object,
        kind: Flag,
        details: "It is deleted with its messages when it loses the last one.",
        types: &[Standard, Classic, Quorum, Topic],
        default: "false",
        form: Form::Field("auto_delete"),
        compare: Compare::Always,
    }
    EXPIRES, expires(Duration) {
        key: "expires",
        summary: "Delete the queue after this time without consumers",
        reach: Object,
        kind: Time(1, TIME_MS_MAX),
        policy: Some(Combine::Lower),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }

    // Limits.
    MESSAGE_TTL, message_ttl(Duration) {
        key: "message-ttl",
        summary: "Expire messages that wait longer",
        reach: Object,
        kind: Time(0, TIME_MS_MAX),
        details: "A change applies to the messages that arrive afterwards.",
        policy: Some(Combine::Lower),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }
    MAX_LENGTH, max_length(u64) {
        key: "max-length",
        summary: "Maximum number of messages",
        reach: Object,
        kind: Count(0, i64::MAX),
        details: "Unacked messages do not count.",
        policy: Some(Combine::Lower),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }
    MAX_LENGTH_BYTES, max_length_bytes(u64) {
        key: "max-length-bytes",
        summary: "Maximum size of all payloads",
        reach: Object,
        kind: Size(0),
        types: &[Standard, Classic, Quorum, Stream],
        policy: Some(Combine::Lower),
        compare: Compare::Always,
    }
    OVERFLOW, overflow(&str) {
        key: "overflow",
        summary: "Action when the queue is full",
        reach: Object,
        kind: Choice(&["reject-publish", "reject-publish-dlx", "drop-head"]),
        details: "Refuse a new message, also send it to the dead-letter exchange, or remove the oldest. Needs \
            max-length or max-length-bytes.",
        default: "drop-head",
        default_of: &[(Standard, "reject-publish")],
        policy: Some(Combine::Own),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }
    MAX_AGE, max_age(&str) {
        key: "max-age",
        summary: "Retain the messages of a stream up to this age",
        reach: Object,
        kind: Age,
        types: &[Stream],
        policy: Some(Combine::Policy),
        policy_skips: QUEUES,
        compare: Compare::Always,
    }

    // Delivery.
    MAX_PRIORITY, max_priority(u64) {
        key: "max-priority",
        summary: "Deliver higher priorities first, up to this one",
        reach: Object,
        kind: Count(0, 255),
        details: "Without it, a quorum queue has two priorities: 0 to 4, and 5 or more.",
        compare: Compare::Always,
        is_fixed: true,
    }
    SINGLE_ACTIVE_CONSUMER, single_active_consumer(bool) {
        key: "single-active-consumer",
        summary: "Deliver to one consumer at a time, while the others wait",
        reach: Object,
        kind: Flag,
        default: "false",
        compare: Compare::Always,
        is_fixed: true,
    }
    KEY_ORDERED, key_ordered(bool) {
        key: "key-ordered",
        summary: "Deliver messages with the same key to one consumer, in order",
        reach: Object,
        kind: Flag,
        details: "A policy sets this only for the queues that are created afterwards.",
        default: "false",
        policy: Some(Combine::Own),
        compare: Compare::Always,
        is_fixed: true,
    }
    CONSUMER_TIMEOUT, consumer_timeout(Duration) {
        key: "consumer-timeout",
        summary: "Redeliver a message that stays unacked for this long",
        reach: Object,
        kind: Time(0, TIME_MS_MAX),
        details: "It closes an AMQP channel, and ends a lease of gRPC, HTTP or a webhook. A change also \
            applies to the messages that consumers hold.",
        none: Some(0),
        default_of: &[(Standard, "30m"), (Quorum, "30m")],
        policy: Some(Combine::Own),
        compare: Compare::Never,
    }

    // Retries.
    DELIVERY_LIMIT, delivery_limit(i64) {
        key: "delivery-limit",
        summary: "Redeliveries after which a failing message becomes a dead letter",
        reach: Object,
        kind: Count(i64::MIN, i64::MAX),
        details: "Without a dead-letter exchange, the queue keeps the message.",
        none: Some(-1),
        default_of: &[(Quorum, "20")],
        policy: Some(Combine::Lower),
        policy_skips: &[Classic, Stream],
        compare: Compare::Always,
    }
    BACKOFF, backoff(Backoff) {
        key: "backoff",
        summary: "Delay after a nack or an expired lease",
        reach: Object,
        kind: ValueKind::Backoff,
        details: "One of none, fixed:DELAY, linear:STEP:MAX and exponential:FIRST:MAX. The delayed-retry \
            settings replace it.",
        default_of: &[(Standard, "exponential:100ms:1m")],
    }
    DELAYED_RETRY_TYPE, delayed_retry_type(&str) {
        key: "delayed-retry-type",
        summary: "Count and delay requeues as RabbitMQ 4.3 does",
        reach: Object,
        kind: Choice(&["disabled", "all", "failed", "returned"]),
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }
    DELAYED_RETRY_MIN, delayed_retry_min(Duration) {
        key: "delayed-retry-min",
        summary: "The delay that each attempt adds",
        reach: Object,
        kind: Time(1, RETRY_MS_MAX),
        details: "Needs a delayed-retry-type other than disabled.",
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }
    DELAYED_RETRY_MAX, delayed_retry_max(Duration) {
        key: "delayed-retry-max",
        summary: "The longest delay of a retry",
        reach: Object,
        kind: Time(1, RETRY_MS_MAX),
        details: "Needs delayed-retry-type and a lower delayed-retry-min.",
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }

    // Dead letters.
    DEAD_LETTER_EXCHANGE, dead_letter_exchange(&str) {
        key: "dead-letter-exchange",
        summary: "Topic that receives failed, expired and overflowing messages",
        reach: Destination,
        kind: ValueKind::Topic,
        policy: Some(Combine::Own),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }
    DEAD_LETTER_ROUTING_KEY, dead_letter_routing_key(&str) {
        key: "dead-letter-routing-key",
        summary: "New routing key of dead letters",
        reach: Destination,
        kind: RoutingKey,
        details: "Needs dead-letter-exchange.",
        policy: Some(Combine::Own),
        policy_skips: &[Stream],
        compare: Compare::Always,
    }
    DEAD_LETTER_STRATEGY, dead_letter_strategy(&str) {
        key: "dead-letter-strategy",
        summary: "Whether a dead letter waits for a full or missing destination",
        reach: Object,
        kind: Choice(&["at-most-once", "at-least-once"]),
        details: "at-least-once needs a dead-letter exchange and the overflow reject-publish.",
        default: "at-most-once",
        default_of: &[(Standard, "at-least-once")],
        policy: Some(Combine::Own),
        policy_skips: &[Classic, Stream],
        compare: Compare::Always,
    }
    KEEP_REJECTED, keep_rejected(bool) {
        key: "keep-rejected",
        summary: "Keep rejected messages as dead letters instead of dropping them",
        reach: Object,
        kind: Flag,
        details: "Needs a dead-letter-messages-max above 0. A dead-letter exchange receives them instead.",
        default: "false",
        default_of: &[(Standard, "true")],
        policy: Some(Combine::Own),
    }
    DEAD_LETTER_MESSAGES_MAX, dead_letter_messages_max(u64) {
        key: "dead-letter-messages-max",
        summary: "Maximum number of dead letters that the queue keeps",
        reach: Object,
        kind: Count(0, i64::MAX),
        details: "The oldest are dropped first, and 0 discards all.",
        default: "100000",
        policy: Some(Combine::Lower),
    }
    DEAD_LETTER_BYTES_MAX, dead_letter_bytes_max(u64) {
        key: "dead-letter-bytes-max",
        summary: "Maximum size of the dead letters that the queue keeps",
        reach: Object,
        kind: Size(1),
        details: "Needs a dead-letter-messages-max above 0.",
        default: "1GiB",
        policy: Some(Combine::Lower),
    }
    DEAD_LETTER_AGE, dead_letter_age(Duration) {
        key: "dead-letter-age",
        summary: "Delete a kept dead letter after this time",
        reach: Object,
        kind: Time(1, TIME_MS_MAX),
        details: "Needs a dead-letter-messages-max above 0.",
        default: "7d",
        policy: Some(Combine::Lower),
    }

    // Topics. Applications pass the arguments of queues to exchanges too, so these must have other names.
    RETENTION_AGE, retention_age(Duration) {
        key: "retention-age",
        summary: "Retain settled messages up to this age",
        reach: AllMessages,
        kind: Time(0, 10 * TIME_MS_MAX),
        types: &[Topic],
    }
    RETENTION_BYTES, retention_bytes(u64) {
        key: "retention-bytes",
        summary: "Retain settled messages up to this size",
        reach: AllMessages,
        kind: Size(1),
        details: "A settled message is deleted once the newer ones reach this size, or at retention-age. Without any \
            limit, it is not retained.",
        types: &[Topic],
    }
    COMPACT, compact(bool) {
        key: "compact",
        summary: "Retain the newest message of each key, however old",
        reach: AllMessages,
        kind: Flag,
        details: "An empty message deletes its key.",
        types: &[Topic],
        default: "false",
    }
    ALTERNATE_EXCHANGE, alternate_exchange(&str) {
        key: "alternate-exchange",
        summary: "Topic that receives the messages that match no binding",
        reach: Destination,
        kind: ValueKind::Topic,
        types: &[Topic],
        form: Form::ArgumentNamed("alternate-exchange"),
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }
    INTERNAL, internal(bool) {
        key: "internal",
        summary: "Accept messages only from other topics and as dead letters",
        reach: Object,
        kind: Flag,
        types: &[Topic],
        default: "false",
        form: Form::Field("internal"),
        compare: Compare::Always,
        is_fixed: true,
    }
    DELAYED_TYPE, delayed_type(&str) {
        key: "delayed-type",
        summary: "How the topic routes after the delay",
        reach: Object,
        kind: Choice(ROUTING_TYPES),
        details: "Needs the type x-delayed-message.",
        types: &[Topic],
        compare: Compare::Always,
        is_fixed: true,
    }
    HASH_HEADER, hash_header(&str) {
        key: "hash-header",
        summary: "Hash this header instead of the routing key",
        reach: Object,
        kind: Name,
        details: "Needs the type x-consistent-hash.",
        types: &[Topic],
        form: Form::ArgumentNamed("hash-header"),
        compare: Compare::Never,
        is_fixed: true,
    }
    HASH_PROPERTY, hash_property(&str) {
        key: "hash-property",
        summary: "Hash this property instead of the routing key",
        reach: Object,
        kind: Choice(&["message_id", "correlation_id", "timestamp"]),
        details: "Needs the type x-consistent-hash.",
        types: &[Topic],
        form: Form::ArgumentNamed("hash-property"),
        compare: Compare::Never,
        is_fixed: true,
    }
    KEY_FROM_ROUTING_KEY, key_from_routing_key(bool) {
        key: "key-from-routing-key",
        summary: "Order AMQP and HTTP messages without a key by routing key",
        reach: Object,
        kind: Flag,
        types: &[Topic],
        default: "false",
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }

    // Deduplication.
    DEDUPLICATION_WINDOW, deduplication_window(Duration) {
        key: "deduplication-window",
        summary: "Skip messages that repeat a message ID within this time",
        reach: AllMessages,
        kind: Time(1, TIME_MS_MAX),
        details: "The type x-message-deduplication uses cache-ttl instead. A queue compares the header \
            x-deduplication-header, and the ID of a gRPC or HTTP publish that names it.",
        types: &[Standard, Classic, Quorum, Topic],
        policy: Some(Combine::Own),
        compare: Compare::Always,
    }
    CACHE_TTL, cache_ttl(Duration) {
        key: "cache-ttl",
        summary: "The deduplication window of the type x-message-deduplication",
        reach: Object,
        kind: Time(1, TIME_MS_MAX),
        details: "Without it, that type remembers an ID for an hour, or until cache-size is reached if that is \
            set.",
        types: &[Topic],
        compare: Compare::Always,
    }
    CACHE_SIZE, cache_size(u64) {
        key: "cache-size",
        summary: "Forget the oldest message ID beyond this number",
        reach: Object,
        kind: Count(1, i64::MAX),
        details: "Needs a deduplication window.",
        types: &[Standard, Classic, Quorum, Topic],
        compare: Compare::Never,
    }

    // Federation.
    FEDERATION_UPSTREAM, federation_upstream(&str) {
        key: "federation-upstream",
        summary: "Receive messages from this upstream",
        reach: AllMessages,
        kind: Name,
        types: &[Standard, Classic, Quorum, Topic],
        form: Form::Policy,
        policy: Some(Combine::Own),
    }
    FEDERATION_UPSTREAM_SET, federation_upstream_set(&str) {
        key: "federation-upstream-set",
        summary: "Receive messages from this set of upstreams, or from all",
        reach: AllMessages,
        kind: Name,
        types: &[Standard, Classic, Quorum, Topic],
        form: Form::Policy,
        policy: Some(Combine::Own),
    }

    // The unit tests need a setting that is newer than every release.
    #[cfg(test)]
    LATER, later(bool) {
        key: "later",
        summary: "A setting of a later release",
        reach: Object,
        kind: Flag,
        default: "false",
        compare: Compare::Always,
        since: 1_000,
    }
}
