//! Strategies for the settings and annotations of topics and queues.

use super::Names;
use crate::common::{self, topic};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_topology::{
    BacklogLimit, Backoff, DeadLetterLimits, Lifetime, ObjectType, QueueConfig, QueueKind, QueueType,
    RetryType, Routing, Settings, TopicConfig, WhenFull, table,
};
use quorate_types::RoutingKey;
use std::ops::Range;
use std::time::Duration;

const KINDS: &[QueueKind] = &[QueueKind::Shared, QueueKind::Failover, QueueKind::KeyOrdered];
const POLICIES: &[WhenFull] = &[WhenFull::RejectPublish, WhenFull::DropOldest];
const ANNOTATION_KEYS: &[&str] = &["team", "purpose"];
const ANNOTATION_VALUES: &[&str] = &["x", "y", "z"];

/// Short enough for leases to expire in a test case.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(5);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn duration(millis: Range<u64>) -> impl Strategy<Value = Duration> {
    millis.prop_map(ms)
}

prop_compose! {
    pub(super) fn topic_config(names: &'static Names)(
        retention_age in option::of(duration(1..20_000)),
        retention_bytes in option::of(1u64..400),
        alternate_topic in option::weighted(0.6, select(names.topics)),
        compacted in prop::bool::weighted(0.6),
        message_id_window in option::weighted(0.6, message_id_window()),
        routing in prop_oneof![10 => Just(Routing::Filters), 1 => Just(Routing::Name), 1 => Just(Routing::Hash)],
        delete_when_unused in prop::bool::weighted(0.17),
        has_delays in any::<bool>(),
    ) -> TopicConfig {
        TopicConfig {
            hash_input: Default::default(),
            retention_age,
            retention_bytes,
            alternate_topic: alternate_topic.map(topic),
            compacted,
            message_id_window,
            routing,
            delete_when_unused,
            has_delays: has_delays && !compacted && retention_age.is_none() && retention_bytes.is_none(),
            ..TopicConfig::default()
        }
    }
}

fn message_id_window() -> impl Strategy<Value = Duration> {
    prop_oneof![Just(ms(2_500)), Just(ms(40_000)), duration(1..9_000)]
}

/// Settings without limits, backoff or a dead-letter topic.
pub(crate) fn plain_queue_config() -> QueueConfig {
    QueueConfig { consumer_timeout: Some(CONSUMER_TIMEOUT), ..common::without_backoff() }
}

/// Generates settings of which about a fifth are invalid.
pub(crate) fn queue_config(names: &'static Names) -> impl Strategy<Value = QueueConfig> {
    prop_oneof![valid_queue_config(names), unchecked_queue_config(names)].boxed()
}

/// Boxed, because an unoptimised build would overflow its stack with copies of this strategy's large state.
pub(crate) fn valid_queue_config(names: &'static Names) -> impl Strategy<Value = QueueConfig> {
    unchecked_queue_config(names).prop_map(make_valid).boxed()
}

prop_compose! {
    /// Generates the settings of a queue that is likely to be deleted automatically. They have few different
    /// values, so that a queue is sometimes created again with the same settings.
    pub(super) fn short_lived_queue_config(names: &'static Names)(
        config in prop_oneof![Just(plain_queue_config()), queue_config(names)],
        delete_when_unused in any::<bool>(),
        expires_after in prop_oneof![8 => Just(None), 8 => Just(Some(ms(4_000))), 1 => Just(Some(Duration::ZERO))],
    ) -> QueueConfig {
        QueueConfig { lifetime: Lifetime { owner: None, delete_when_unused, expires_after }, ..config }
    }
}

/// Generates new values for about half of the settings and annotations.
pub(super) fn queue_changes(names: &'static Names) -> impl Strategy<Value = Settings> {
    (valid_queue_config(names), annotations(), vec(any::<bool>(), table::ALL.len())).prop_map(
        |(config, annotations, is_changed)| {
            let settings = common::replacing_all(&common::queue_settings(&config), ObjectType::Standard);
            let entries = settings.iter().chain(annotations.iter()).zip(is_changed);
            entries
                .filter(|(_, is_changed)| *is_changed)
                .map(|((key, value), _)| (key, value.clone()))
                .collect()
        },
    )
}

prop_compose! {
    /// Generates each setting independently, so the settings may contradict each other.
    fn unchecked_queue_config(names: &'static Names)(
        consumer_timeout in option::weighted(0.85, prop_oneof![Just(CONSUMER_TIMEOUT), duration(1_000..20_000)]),
        max_attempts in option::weighted(0.7, 1u32..4),
        (backoff, retry_type) in (backoff(), option::weighted(0.3, select(&RetryType::ALL))).boxed(),
        (dead_letter_topic, dead_letter_routing_key, ttl) in (
            option::weighted(0.55, select(names.topics)),
            option::weighted(0.3, select(names.routing_keys)),
            option::weighted(0.2, duration(1..20_000)),
        ),
        dead_letters in dead_letter_limits(),
        backlog in prop_oneof![2 => Just(BacklogLimit::default()), 3 => backlog_limit()],
        priority_max in prop_oneof![7 => Just(0), 1 => Just(4), 1 => Just(6), 1 => Just(u8::MAX)],
        kind in select(KINDS),
        lifetime in lifetime(),
        (dead_letter_at_least_once, keep_rejected, message_id_window, queue_type) in (
            prop::bool::weighted(0.7),
            prop::bool::weighted(0.85),
            option::weighted(0.2, duration(1..20_000)),
            select(&[QueueType::Standard, QueueType::Classic, QueueType::Quorum]),
        ),
    ) -> QueueConfig {
        QueueConfig {
            consumer_timeout,
            max_attempts,
            backoff,
            retry_type,
            dead_letter_topic: dead_letter_topic.map(topic),
            dead_letter_routing_key: dead_letter_routing_key.map(|routing_key| RoutingKey::parse(routing_key).unwrap()),
            ttl,
            dead_letters,
            backlog,
            priority_max,
            kind,
            lifetime,
            dead_letter_at_least_once,
            keep_rejected,
            message_id_window,
            message_ids_max: Some(2),
            queue_type,
        }
    }
}

/// Changes the settings for which the state machine would refuse a queue.
fn make_valid(mut config: QueueConfig) -> QueueConfig {
    if config.dead_letter_topic.is_none() {
        config.dead_letter_routing_key = None;
    }
    if config.backoff == Backoff::None {
        config.retry_type = config.retry_type.and(Some(RetryType::Disabled));
    }
    if config.kind == QueueKind::KeyOrdered {
        config.priority_max = 0;
    }

    config
}

fn backoff() -> impl Strategy<Value = Backoff> {
    prop_oneof![
        5 => Just(Backoff::None),
        2 => select(vec![ms(1_000), ms(3_000)]).prop_map(|delay| Backoff::Fixed { delay }),
        2 => select(vec![ms(1_500), ms(5_000)]).prop_map(|max| Backoff::Linear { step: ms(800), max }),
        2 => select(vec![ms(3_000), ms(60_000)]).prop_map(|max| Backoff::Exponential { first: ms(500), max }),
    ]
}

fn dead_letter_limits() -> impl Strategy<Value = DeadLetterLimits> {
    let default = DeadLetterLimits::default();
    let age = prop_oneof![Just(default.age), Just(ms(7_000)), duration(3_000..60_000)];
    let messages_max = prop_oneof![5 => Just(default.messages_max), 2 => 2u64..4, 1 => Just(1), 2 => Just(0)];
    let bytes_max = prop_oneof![2 => Just(default.bytes_max), 2 => Just(1_000), 1 => 45u64..90];

    (age, messages_max, bytes_max).prop_map(|(age, messages_max, bytes_max)| DeadLetterLimits {
        age,
        messages_max,
        bytes_max,
    })
}

prop_compose! {
    /// Generates limits that a few messages reach.
    fn backlog_limit()(
        messages_max in option::weighted(0.7, 1u64..10),
        bytes_max in option::weighted(0.55, 9u64..70),
        when_full in select(POLICIES),
    ) -> BacklogLimit {
        BacklogLimit { messages_max, bytes_max, when_full }
    }
}

prop_compose! {
    fn lifetime()(
        delete_when_unused in prop::bool::weighted(0.04),
        expires_after in option::weighted(0.05, duration(1_000..20_000)),
    ) -> Lifetime {
        Lifetime { owner: None, delete_when_unused, expires_after }
    }
}

/// Generates changes that set or remove annotations.
pub(super) fn annotations() -> impl Strategy<Value = Settings> {
    vec((select(ANNOTATION_KEYS), option::weighted(0.7, select(ANNOTATION_VALUES))), 0..3).prop_map(|pairs| {
        pairs.into_iter().fold(Settings::new(), |all, (key, value)| all.annotation(key, value))
    })
}
