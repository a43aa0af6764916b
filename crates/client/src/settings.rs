//! Changes the settings of topics and subscriptions that are in use.

use crate::client::Client;
use crate::error::CallError;
use crate::options::millis;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;
use std::time::Duration;

/// How a change of settings treats messages that the new settings no longer retain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConfigureMode {
    /// Fail with `WOULD_DELETE_MESSAGES` if the change would delete messages.
    #[default]
    KeepMessages,
    /// Make the change, even if it deletes messages.
    AllowDeletion,
    /// Only count the messages that the change would delete.
    DryRun,
}

impl Client {
    /// Changes the given settings of a topic and keeps all others. Returns how many messages the change deletes.
    ///
    /// # Errors
    /// [`CallError`]: `WOULD_DELETE_MESSAGES`, `TOPIC_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn configure_topic(
        &self,
        topic: &str,
        settings: &TopicSettings,
        mode: ConfigureMode,
    ) -> Result<v1::Deletion, CallError> {
        let change = |dry_run| async move {
            let request = v1::ConfigureTopicRequest {
                namespace: self.namespace_name(),
                topic: topic.to_owned(),
                config: Some(settings.config.clone()),
                update_mask: Some(v1::FieldMask { paths: settings.paths.clone() }),
                allow_deletion: mode == ConfigureMode::AllowDeletion,
                dry_run,
                ..Default::default()
            };
            let changed = self.change(request, async |node, r| node.admin().configure_topic(r).await);
            Ok(changed.await?.deleted.unwrap_or_default())
        };
        check_then_change(&format!("topic {topic}"), mode, change).await
    }

    /// Changes the given settings of a subscription and keeps all others. Returns how many messages the change deletes.
    ///
    /// Consumers stay attached. Leases and delays that have begun keep their deadlines.
    ///
    /// # Errors
    /// [`CallError`]: `WOULD_DELETE_MESSAGES`, `SUBSCRIPTION_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn configure_subscription(
        &self,
        subscription: &str,
        settings: &SubscriptionSettings,
        mode: ConfigureMode,
    ) -> Result<v1::Deletion, CallError> {
        let change = |dry_run| async move {
            let request = v1::ConfigureSubscriptionRequest {
                namespace: self.namespace_name(),
                subscription: subscription.to_owned(),
                config: Some(settings.config.clone()),
                update_mask: Some(v1::FieldMask { paths: settings.paths.clone() }),
                allow_deletion: mode == ConfigureMode::AllowDeletion,
                dry_run,
                ..Default::default()
            };
            let changed = self.change(request, async |node, r| node.admin().configure_subscription(r).await);
            Ok(changed.await?.deleted.unwrap_or_default())
        };
        check_then_change(&format!("subscription {subscription}"), mode, change).await
    }
}

/// Makes a dry run on all shards first, so that no shard is changed if another would refuse. `change(true)` is the dry
/// run. The two steps are not atomic: a shard can still refuse the real change.
async fn check_then_change<F>(
    subject: &str,
    mode: ConfigureMode,
    change: impl Fn(bool) -> F,
) -> Result<v1::Deletion, CallError>
where
    F: Future<Output = Result<v1::Deletion, CallError>>,
{
    let deletion @ v1::Deletion { messages, bytes } = change(true).await?;
    match mode {
        ConfigureMode::DryRun => Ok(deletion),
        ConfigureMode::KeepMessages if messages > 0 => {
            let text = format!(
                "{subject} was not changed: the new settings would delete {messages} messages ({bytes} bytes)"
            );
            Err(Refusal::new(Reason::WouldDeleteMessages, text).into())
        }
        ConfigureMode::KeepMessages | ConfigureMode::AllowDeletion => change(false).await,
    }
}

/// New values for some settings of a topic. [`v1::TopicConfig`] describes each setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TopicSettings {
    config: v1::TopicConfig,
    /// Names of the fields of `config` that were set.
    paths: Vec<String>,
}

impl TopicSettings {
    /// Sets the maximum age of retained messages. `None` removes the limit. With neither an age nor a size limit,
    /// settled messages are retained only by compaction.
    pub fn retention_age(&mut self, age: Option<Duration>) -> &mut Self {
        self.config.retention_ms = age.map(millis);
        self.mark_changed("retention_ms")
    }

    /// Sets the maximum size of retained messages on each shard. `None` removes the limit: see [`Self::retention_age`].
    pub fn retention_bytes(&mut self, bytes: Option<u64>) -> &mut Self {
        self.config.retention_bytes = bytes;
        self.mark_changed("retention_bytes")
    }

    /// Sets the time to live of messages that are published from now on. `None`: only a message's own TTL applies.
    pub fn ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        self.config.ttl_ms = ttl.map(millis);
        self.mark_changed("ttl_ms")
    }

    /// Sets the topic that receives messages that match no binding.
    pub fn alternate_topic(&mut self, topic: Option<&str>) -> &mut Self {
        self.config.alternate_topic = topic.unwrap_or_default().to_owned();
        self.mark_changed("alternate_topic")
    }

    /// Sets whether the newest message of each key is kept.
    pub fn compacted(&mut self, compacted: bool) -> &mut Self {
        self.config.compacted = compacted;
        self.mark_changed("compacted")
    }

    /// Sets how long duplicates are detected by their message id. `None` switches the detection off.
    pub fn message_id_window(&mut self, window: Option<Duration>) -> &mut Self {
        self.config.message_id_window_ms = window.map(millis);
        self.mark_changed("message_id_window_ms")
    }

    /// Sets whether the topic is deleted when its last binding is removed.
    pub fn delete_when_unused(&mut self, delete: bool) -> &mut Self {
        self.config.delete_when_unused = delete;
        self.mark_changed("delete_when_unused")
    }

    /// Sets an annotation. `None` removes it.
    pub fn annotation(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        match value {
            Some(value) => self.config.annotations.insert(key.to_owned(), value.to_owned()),
            None => self.config.annotations.remove(key),
        };
        self.mark_changed(&format!("annotations.{key}"))
    }

    fn mark_changed(&mut self, path: &str) -> &mut Self {
        self.paths.push(path.to_owned());
        self
    }
}

/// The settings of a new topic. Unset options have their defaults.
impl From<TopicSettings> for v1::TopicConfig {
    fn from(settings: TopicSettings) -> Self {
        settings.config
    }
}

/// New values for some settings of a subscription. [`v1::SubscriptionConfig`] describes each setting.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SubscriptionSettings {
    config: v1::SubscriptionConfig,
    /// Names of the fields of `config` that were set.
    paths: Vec<String>,
}

impl SubscriptionSettings {
    /// Sets the time after which an unsettled message is delivered again. With `None` or less than 1 ms, a lease lasts
    /// until it is settled or its consumer leaves.
    pub fn lease_timeout(&mut self, timeout: Option<Duration>) -> &mut Self {
        self.config.lease_timeout_ms = Some(timeout.map_or(0, millis));
        self.mark_changed("lease_timeout_ms")
    }

    /// Sets the number of failed attempts after which a message becomes a dead letter. `None`: no limit.
    pub fn max_attempts(&mut self, attempts: Option<u32>) -> &mut Self {
        self.config.max_attempts = attempts;
        self.mark_changed("max_attempts")
    }

    /// Sets whether a message gets one more attempt, alone, if its consumer crashed while it held several messages.
    pub fn isolate_last_attempt(&mut self, enabled: bool) -> &mut Self {
        self.config.isolate_last_attempt = Some(enabled);
        self.mark_changed("isolate_last_attempt")
    }

    /// Sets the delay after a failed attempt. A fixed delay of 0 switches it off.
    pub fn backoff(&mut self, backoff: v1::Backoff) -> &mut Self {
        self.config.backoff = Some(backoff);
        self.mark_changed("backoff")
    }

    /// Sets the topic that receives dead letters. `None`: they stay in the subscription.
    pub fn dead_letter_topic(&mut self, topic: Option<&str>) -> &mut Self {
        self.config.dead_letter_topic = topic.unwrap_or_default().to_owned();
        self.mark_changed("dead_letter_topic")
    }

    /// Sets the subject that dead letters get in the dead-letter topic. `None`: they keep their subject.
    pub fn dead_letter_subject(&mut self, subject: Option<&str>) -> &mut Self {
        self.config.dead_letter_subject = subject.map(str::to_owned);
        self.mark_changed("dead_letter_subject")
    }

    /// Sets the time to live of the messages that are routed from now on. `None`: no limit.
    pub fn ttl(&mut self, ttl: Option<Duration>) -> &mut Self {
        self.config.ttl_ms = ttl.map(millis);
        self.mark_changed("ttl_ms")
    }

    /// Sets whether expired messages become dead letters.
    pub fn dead_letter_expired(&mut self, enabled: bool) -> &mut Self {
        self.config.dead_letter_expired = enabled;
        self.mark_changed("dead_letter_expired")
    }

    /// Sets the time after which a dead letter is deleted.
    pub fn dead_letter_age(&mut self, age: Duration) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().age_ms = Some(millis(age));
        self.mark_changed("dead_letters.age_ms")
    }

    /// Sets the maximum number of dead letters. With 0, failed messages are dropped.
    pub fn dead_letter_messages_max(&mut self, messages: u64) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().messages_max = Some(messages);
        self.mark_changed("dead_letters.messages_max")
    }

    /// Sets the maximum size of all dead letters.
    pub fn dead_letter_bytes_max(&mut self, bytes: u64) -> &mut Self {
        self.config.dead_letters.get_or_insert_default().bytes_max = Some(bytes);
        self.mark_changed("dead_letters.bytes_max")
    }

    /// Sets the maximum number of unsettled messages. `None`: no limit.
    pub fn backlog_messages_max(&mut self, messages: Option<u64>) -> &mut Self {
        self.config.backlog.get_or_insert_default().messages_max = messages;
        self.mark_changed("backlog.messages_max")
    }

    /// Sets the maximum size of all unsettled messages. `None`: no limit.
    pub fn backlog_bytes_max(&mut self, bytes: Option<u64>) -> &mut Self {
        self.config.backlog.get_or_insert_default().bytes_max = bytes;
        self.mark_changed("backlog.bytes_max")
    }

    /// Sets whether only waiting messages count towards the limits of the backlog.
    pub fn backlog_excludes_leased(&mut self, enabled: bool) -> &mut Self {
        self.config.backlog.get_or_insert_default().excludes_leased = enabled;
        self.mark_changed("backlog.excludes_leased")
    }

    /// Sets what happens when the backlog reaches its limit.
    pub fn when_full(&mut self, when_full: v1::WhenFull) -> &mut Self {
        self.config.backlog.get_or_insert_default().when_full = when_full.into();
        self.mark_changed("backlog.when_full")
    }

    /// Sets whether the subscription is deleted when its last consumer leaves.
    pub fn delete_when_unused(&mut self, enabled: bool) -> &mut Self {
        self.config.delete_when_unused = enabled;
        self.mark_changed("delete_when_unused")
    }

    /// Sets the time without a consumer after which the subscription is deleted. `None`: it does not expire.
    pub fn expires_after(&mut self, time: Option<Duration>) -> &mut Self {
        self.config.expires_after_ms = time.map(millis);
        self.mark_changed("expires_after_ms")
    }

    /// Sets an annotation. `None` removes it.
    pub fn annotation(&mut self, key: &str, value: Option<&str>) -> &mut Self {
        match value {
            Some(value) => self.config.annotations.insert(key.to_owned(), value.to_owned()),
            None => self.config.annotations.remove(key),
        };
        self.mark_changed(&format!("annotations.{key}"))
    }

    fn mark_changed(&mut self, path: &str) -> &mut Self {
        self.paths.push(path.to_owned());
        self
    }
}

/// The settings of a new subscription. Unset options have their defaults.
impl From<SubscriptionSettings> for v1::SubscriptionConfig {
    fn from(settings: SubscriptionSettings) -> Self {
        settings.config
    }
}
