//! Changes to individual settings of topics and subscriptions.
//!
//! An operation names only the settings that change, so that concurrent changes of different settings do not undo each other.

use super::backlog::WhenFull;
use super::backoff::Backoff;
use crate::config::{SubscriptionConfig, TopicConfig};
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, OpError};
use quorate_types::TopicName;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A new value for one setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicSetting {
    /// Sets [`TopicConfig::retention_age`].
    RetentionAge(Option<Duration>),
    /// Sets [`TopicConfig::retention_bytes`].
    RetentionBytes(Option<u64>),
    /// Sets [`TopicConfig::ttl`].
    Ttl(Option<Duration>),
    /// Sets [`TopicConfig::alternate_topic`].
    AlternateTopic(Option<TopicName>),
    /// Sets [`TopicConfig::compacted`].
    Compacted(bool),
    /// Sets [`TopicConfig::message_id_window`].
    MessageIdWindow(Option<Duration>),
}

impl TopicConfig {
    /// Lists every changeable setting with its value in this configuration.
    #[must_use]
    pub fn into_settings(self) -> Vec<TopicSetting> {
        vec![
            TopicSetting::RetentionAge(self.retention_age),
            TopicSetting::RetentionBytes(self.retention_bytes),
            TopicSetting::Ttl(self.ttl),
            TopicSetting::AlternateTopic(self.alternate_topic),
            TopicSetting::Compacted(self.compacted),
            TopicSetting::MessageIdWindow(self.message_id_window),
        ]
    }

    /// A copy in which the given settings are replaced.
    #[must_use]
    pub fn with(&self, settings: &[TopicSetting]) -> Self {
        let mut config = self.clone();
        for setting in settings {
            match setting.clone() {
                TopicSetting::RetentionAge(value) => config.retention_age = value,
                TopicSetting::RetentionBytes(value) => config.retention_bytes = value,
                TopicSetting::Ttl(value) => config.ttl = value,
                TopicSetting::AlternateTopic(value) => config.alternate_topic = value,
                TopicSetting::Compacted(value) => config.compacted = value,
                TopicSetting::MessageIdWindow(value) => config.message_id_window = value,
            }
        }
        config
    }
}

/// A new value for one setting of a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubscriptionSetting {
    /// Sets [`SubscriptionConfig::lease_timeout`].
    LeaseTimeout(Duration),
    /// Sets [`SubscriptionConfig::max_attempts`].
    MaxAttempts(Option<u32>),
    /// Sets [`SubscriptionConfig::backoff`].
    Backoff(Backoff),
    /// Sets [`SubscriptionConfig::dead_letter_topic`].
    DeadLetterTopic(Option<TopicName>),
    /// Sets [`SubscriptionConfig::dead_letter_expired`].
    DeadLetterExpired(bool),
    /// Sets [`crate::DeadLetterLimits::age`].
    DeadLetterAge(Duration),
    /// Sets [`crate::DeadLetterLimits::messages_max`].
    DeadLetterMessagesMax(u64),
    /// Sets [`crate::DeadLetterLimits::bytes_max`].
    DeadLetterBytesMax(u64),
    /// Sets [`crate::BacklogLimit::messages_max`].
    BacklogMessagesMax(Option<u64>),
    /// Sets [`crate::BacklogLimit::bytes_max`].
    BacklogBytesMax(Option<u64>),
    /// Sets [`crate::BacklogLimit::when_full`].
    WhenFull(WhenFull),
}

impl SubscriptionConfig {
    /// Lists every changeable setting with its value in this configuration.
    #[must_use]
    pub fn into_settings(self) -> Vec<SubscriptionSetting> {
        vec![
            SubscriptionSetting::LeaseTimeout(self.lease_timeout),
            SubscriptionSetting::MaxAttempts(self.max_attempts),
            SubscriptionSetting::Backoff(self.backoff),
            SubscriptionSetting::DeadLetterTopic(self.dead_letter_topic),
            SubscriptionSetting::DeadLetterExpired(self.dead_letter_expired),
            SubscriptionSetting::DeadLetterAge(self.dead_letters.age),
            SubscriptionSetting::DeadLetterMessagesMax(self.dead_letters.messages_max),
            SubscriptionSetting::DeadLetterBytesMax(self.dead_letters.bytes_max),
            SubscriptionSetting::BacklogMessagesMax(self.backlog.messages_max),
            SubscriptionSetting::BacklogBytesMax(self.backlog.bytes_max),
            SubscriptionSetting::WhenFull(self.backlog.when_full),
        ]
    }

    /// A copy in which the given settings are replaced.
    #[must_use]
    pub fn with(&self, settings: &[SubscriptionSetting]) -> Self {
        let mut config = self.clone();
        for setting in settings {
            match setting.clone() {
                SubscriptionSetting::LeaseTimeout(value) => config.lease_timeout = value,
                SubscriptionSetting::MaxAttempts(value) => config.max_attempts = value,
                SubscriptionSetting::Backoff(value) => config.backoff = value,
                SubscriptionSetting::DeadLetterTopic(value) => config.dead_letter_topic = value,
                SubscriptionSetting::DeadLetterExpired(value) => config.dead_letter_expired = value,
                SubscriptionSetting::DeadLetterAge(value) => config.dead_letters.age = value,
                SubscriptionSetting::DeadLetterMessagesMax(value) => config.dead_letters.messages_max = value,
                SubscriptionSetting::DeadLetterBytesMax(value) => config.dead_letters.bytes_max = value,
                SubscriptionSetting::BacklogMessagesMax(value) => config.backlog.messages_max = value,
                SubscriptionSetting::BacklogBytesMax(value) => config.backlog.bytes_max = value,
                SubscriptionSetting::WhenFull(value) => config.backlog.when_full = value,
            }
        }
        config
    }
}

/// How a change of settings treats messages that the new settings no longer retain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfigureMode {
    /// Refuse the change with `WOULD_DELETE_MESSAGES` if there are such messages.
    KeepMessages,
    /// Delete the messages.
    AllowDeletion,
    /// Count the messages, and change nothing.
    DryRun,
}

/// The messages that a change of settings deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// Number of messages.
    pub messages: u64,
    /// Approximate size of the messages, in bytes.
    pub bytes: u64,
}

impl Deletion {
    pub(crate) fn add(&mut self, messages: u64, bytes: u64) {
        self.messages = self.messages.saturating_add(messages);
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// The reply to a change of settings that deletes these messages.
    pub(crate) fn reply(self, mode: ConfigureMode, of: Entity) -> Reply {
        let Self { messages, bytes } = self;
        if messages > 0 && mode == ConfigureMode::KeepMessages {
            return Err(OpError::WouldDeleteMessages { of, messages, bytes });
        }
        Ok(Answer::Configured(self))
    }
}
