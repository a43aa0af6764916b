//! Derives the *effective* settings of a topic or queue from its *declared* settings and its policies.
//!
//! The leader matches the patterns of the policies, and stores the result as one of the declared settings. So no change of
//! another setting can lift a limit, and the declared values apply again when a policy is deleted.

use std::time::Duration;

use quorate_types::{RoutingKey, TopicName};
use serde::{Deserialize, Serialize};

use crate::{
    BacklogLimit, Backoff, DeadLetterLimits, QueueConfig, QueueType, RetryType, TopicConfig, WhenFull,
};

/// The first delivery, and RabbitMQ's default limit of 20 redeliveries.
const QUORUM_ATTEMPTS_DEFAULT: u32 = 21;

/// The settings that policies give to a queue. Of two limits, the lower one applies. Every other setting applies only if the
/// queue has none of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePolicy {
    /// A limit for [`QueueConfig::max_attempts`].
    pub max_attempts: Option<u32>,
    /// A limit for [`crate::Lifetime::expires_after`].
    pub expires_after: Option<Duration>,
    /// A limit for [`QueueConfig::ttl`].
    pub ttl: Option<Duration>,
    /// A limit for [`crate::BacklogLimit::messages_max`].
    pub messages_max: Option<u64>,
    /// A limit for [`crate::BacklogLimit::bytes_max`].
    pub bytes_max: Option<u64>,
    /// Replaces AMQP's default, which removes the oldest messages.
    pub when_full: Option<WhenFull>,
    /// See [`QueueConfig::dead_letter_topic`].
    pub dead_letter_topic: Option<TopicName>,
    /// See [`QueueConfig::dead_letter_routing_key`].
    pub dead_letter_routing_key: Option<RoutingKey>,
    /// See [`QueueConfig::dead_letter_at_least_once`].
    pub dead_letter_at_least_once: bool,
    /// See [`DeadLetterLimits::keeps_all`]. A queue without room for dead letters gets the default limits.
    pub keeps_dead_letters: bool,
    /// See [`QueueConfig::backoff`].
    pub backoff: Option<Backoff>,
    /// See [`QueueConfig::retry_type`].
    pub retry_type: Option<RetryType>,
    /// See [`QueueConfig::message_id_window`].
    pub message_id_window: Option<Duration>,
}

/// The settings that policies give to a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPolicy {
    /// Replaces [`TopicConfig::retention_age`]. As in RabbitMQ, a policy can raise the retention of a stream.
    pub retention_age: Option<Duration>,
    /// Replaces [`TopicConfig::retention_bytes`].
    pub retention_bytes: Option<u64>,
    /// Applies unless the topic has its own [`TopicConfig::alternate_topic`].
    pub alternate_topic: Option<TopicName>,
    /// Applies unless the topic has its own [`TopicConfig::message_id_window`].
    pub message_id_window: Option<Duration>,
}

impl TopicConfig {
    /// The settings that are in effect for a topic that has declared these.
    #[must_use]
    pub fn effective(&self) -> Self {
        let mut config = self.clone();

        if let Some(policy) = config.policy.take() {
            config.retention_age = policy.retention_age.or(config.retention_age);
            config.retention_bytes = policy.retention_bytes.or(config.retention_bytes);
            config.alternate_topic = config.alternate_topic.or(policy.alternate_topic);
            config.message_id_window = config.message_id_window.or(policy.message_id_window);
        }
        config
    }
}

impl QueueConfig {
    /// The value of [`Self::max_attempts`] that switches off the default of a quorum queue.
    pub const UNLIMITED_ATTEMPTS: u32 = u32::MAX;

    /// The settings that are in effect for a queue that has declared these.
    #[must_use]
    pub fn effective(&self) -> Self {
        let mut config = self.clone();

        if let Some(policy) = config.policy.take() {
            config.max_attempts = lower(config.max_attempts, policy.max_attempts);
            config.lifetime.expires_after = lower(config.lifetime.expires_after, policy.expires_after);
            config.ttl = lower(config.ttl, policy.ttl);
            config.retry_type = config.retry_type.or(policy.retry_type);
            config.message_id_window = config.message_id_window.or(policy.message_id_window);
            if [Backoff::None, Backoff::default()].contains(&config.backoff) {
                config.backoff = policy.backoff.unwrap_or(config.backoff);
            }

            config.apply_dead_letter_policy(&policy);
            config.apply_backlog_policy(&policy);
        }

        if config.queue_type == QueueType::Quorum && config.max_attempts.is_none() {
            config.limit_attempts_by_default();
        }
        // An AMQP queue keeps its overflow behaviour for a limit that is added later.
        if config.queue_type != QueueType::Native && !config.backlog.is_set() {
            config.backlog = BacklogLimit::default();
        }
        // An MQTT session must keep a message that it may have sent.
        let is_session = config.queue_type == QueueType::MqttSession;
        config.max_attempts.take_if(|max| *max == Self::UNLIMITED_ATTEMPTS || is_session);
        config
    }

    fn apply_dead_letter_policy(&mut self, policy: &QueuePolicy) {
        let adds_topic = self.dead_letter_topic.is_none() && policy.dead_letter_topic.is_some();
        if adds_topic {
            self.dead_letter_topic.clone_from(&policy.dead_letter_topic);
        }
        if self.dead_letter_topic.is_some() && self.dead_letter_routing_key.is_none() {
            self.dead_letter_routing_key.clone_from(&policy.dead_letter_routing_key);
        }
        self.dead_letter_at_least_once |= policy.dead_letter_at_least_once;

        self.dead_letters.keeps_all |= policy.keeps_dead_letters;

        let needs_room = policy.keeps_dead_letters || policy.dead_letter_at_least_once;
        if needs_room && self.dead_letters.messages_max == 0 {
            self.dead_letters.messages_max = DeadLetterLimits::default().messages_max;
        }
        self.dead_letter_expired |= adds_topic || policy.keeps_dead_letters;
    }

    fn apply_backlog_policy(&mut self, policy: &QueuePolicy) {
        let limit = &mut self.backlog;
        let had_limit = limit.is_set();
        limit.messages_max = lower(limit.messages_max, policy.messages_max);
        limit.bytes_max = lower(limit.bytes_max, policy.bytes_max);
        if !limit.is_set() {
            return;
        }

        if !had_limit {
            limit.when_full = WhenFull::DropOldest;
        }
        // A limit of 0 would otherwise take every message from its consumer.
        limit.excludes_leased |= !had_limit || limit.is_zero();

        if limit.evicts_oldest() && (!had_limit || self.queue_type != QueueType::Native) {
            limit.when_full = policy.when_full.unwrap_or(limit.when_full);
            if limit.when_full == WhenFull::DropOldest && self.dead_letter_expired {
                limit.when_full = WhenFull::DeadLetterOldest;
            }
        }
    }

    /// The user has not asked for this limit, so its messages are kept even where other failed messages are dropped.
    fn limit_attempts_by_default(&mut self) {
        self.max_attempts = Some(QUORUM_ATTEMPTS_DEFAULT);

        if !self.has_dead_letters() {
            self.dead_letters.messages_max = DeadLetterLimits::default().messages_max;
            self.drop_rejected = true;
        }
    }
}

fn lower<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
    one.into_iter().chain(other).min()
}
