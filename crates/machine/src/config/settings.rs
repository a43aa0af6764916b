//! Changes to individual settings of topics and queues.
//!
//! An operation names only the settings that change, so that concurrent changes of different settings do not undo each other.

use super::backlog::WhenFull;
use super::backoff::{Backoff, RetryType};
use crate::config::{QueueConfig, TopicConfig};
use crate::op::applied::{Answer, Reply};
use crate::op_error::{Entity, OpError};
use crate::{QueuePolicy, TopicPolicy};
use quorate_types::{RoutingKey, TopicName};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Defines an enum with one variant for each changeable field of a configuration.
macro_rules! settings {
    (
        $(#[$meta:meta])* $setting:ident for $config:ident:
        $($(#[$variant_meta:meta])* $variant:ident($value:ty) => $($field:ident).+,)*
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $setting {
            $($(#[$variant_meta])* $variant($value),)*
        }

        impl $config {
            /// Lists every changeable setting with its value in this configuration.
            #[must_use]
            pub fn into_settings(self) -> Vec<$setting> {
                vec![$($setting::$variant(self.$($field).+),)*]
            }

            /// The changeable settings in which `new` differs from this configuration.
            pub fn changes_to(&self, new: &Self) -> Vec<$setting> {
                let pairs = self.clone().into_settings().into_iter().zip(new.clone().into_settings());

                pairs.filter(|(old, new)| old != new).map(|(_, new)| new).collect()
            }

            /// A copy in which the given settings are replaced.
            pub fn with(&self, settings: &[$setting]) -> Self {
                let mut config = self.clone();
                for setting in settings {
                    match setting.clone() {
                        $($setting::$variant(value) => config.$($field).+ = value,)*
                    }
                }
                config
            }
        }
    };
}

settings! {
    /// A new value for one setting of a topic.
    TopicSetting for TopicConfig:

    /// Sets [`TopicConfig::retention_age`].
    RetentionAge(Option<Duration>) => retention_age,
    /// Sets [`TopicConfig::retention_bytes`].
    RetentionBytes(Option<u64>) => retention_bytes,
    /// Sets [`TopicConfig::ttl`].
    Ttl(Option<Duration>) => ttl,
    /// Sets [`TopicConfig::alternate_topic`].
    AlternateTopic(Option<TopicName>) => alternate_topic,
    /// Sets [`TopicConfig::compacted`].
    Compacted(bool) => compacted,
    /// Sets [`TopicConfig::message_id_window`].
    MessageIdWindow(Option<Duration>) => message_id_window,
    /// Sets [`TopicConfig::delete_when_unused`].
    DeleteWhenUnused(bool) => delete_when_unused,
    /// Sets [`TopicConfig::message_ids_max`].
    MessageIdsMax(Option<u32>) => message_ids_max,
    /// Sets [`TopicConfig::policy`].
    Policy(Option<Box<TopicPolicy>>) => policy,
}

settings! {
    /// A new value for one setting of a queue.
    QueueSetting for QueueConfig:

    /// Sets [`QueueConfig::lease_timeout`].
    LeaseTimeout(Option<Duration>) => lease_timeout,
    /// Sets [`QueueConfig::max_attempts`].
    MaxAttempts(Option<u32>) => max_attempts,
    /// Sets [`QueueConfig::isolate_last_attempt`].
    IsolateLastAttempt(bool) => isolate_last_attempt,
    /// Sets [`QueueConfig::backoff`].
    Backoff(Backoff) => backoff,
    /// Sets [`QueueConfig::dead_letter_topic`].
    DeadLetterTopic(Option<TopicName>) => dead_letter_topic,
    /// Sets [`QueueConfig::dead_letter_expired`].
    DeadLetterExpired(bool) => dead_letter_expired,
    /// Sets [`crate::DeadLetterLimits::age`].
    DeadLetterAge(Duration) => dead_letters.age,
    /// Sets [`crate::DeadLetterLimits::messages_max`].
    DeadLetterMessagesMax(u64) => dead_letters.messages_max,
    /// Sets [`crate::DeadLetterLimits::bytes_max`].
    DeadLetterBytesMax(u64) => dead_letters.bytes_max,
    /// Sets [`crate::BacklogLimit::messages_max`].
    BacklogMessagesMax(Option<u64>) => backlog.messages_max,
    /// Sets [`crate::BacklogLimit::bytes_max`].
    BacklogBytesMax(Option<u64>) => backlog.bytes_max,
    /// Sets [`crate::BacklogLimit::when_full`].
    WhenFull(WhenFull) => backlog.when_full,
    /// Sets [`crate::Lifetime::delete_when_unused`].
    DeleteWhenUnused(bool) => lifetime.delete_when_unused,
    /// Sets [`crate::Lifetime::expires_after`]. A new value restarts the time.
    ExpiresAfter(Option<Duration>) => lifetime.expires_after,
    /// Sets [`QueueConfig::dead_letter_routing_key`].
    DeadLetterRoutingKey(Option<RoutingKey>) => dead_letter_routing_key,
    /// Sets [`QueueConfig::ttl`].
    Ttl(Option<Duration>) => ttl,
    /// Sets [`crate::BacklogLimit::excludes_leased`].
    BacklogExcludesLeased(bool) => backlog.excludes_leased,
    /// Sets [`QueueConfig::dead_letter_at_least_once`].
    DeadLetterAtLeastOnce(bool) => dead_letter_at_least_once,
    /// Sets [`QueueConfig::drop_rejected`].
    DropRejected(bool) => drop_rejected,
    /// Sets [`QueueConfig::message_id_window`].
    MessageIdWindow(Option<Duration>) => message_id_window,
    /// Sets [`QueueConfig::message_ids_max`].
    MessageIdsMax(Option<u32>) => message_ids_max,
    /// Sets [`QueueConfig::policy`].
    Policy(Option<Box<QueuePolicy>>) => policy,
    /// Sets [`crate::DeadLetterLimits::keeps_all`].
    KeepDeadLetters(bool) => dead_letters.keeps_all,
    /// Sets [`QueueConfig::retry_type`].
    RetryType(Option<RetryType>) => retry_type,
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
