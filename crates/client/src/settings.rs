//! Changes the settings of topics and queues that are in use.

use crate::client::Client;
use crate::error::CallError;
use crate::syntax::format_rounded_size;
use quorate_topology::Settings;
use quorate_types::{Reason, Refusal};
use quorate_wire::v1;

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
        settings: &Settings,
        mode: ConfigureMode,
    ) -> Result<v1::Deletion, CallError> {
        let change = |dry_run| async move {
            let request = v1::ConfigureTopicRequest {
                vhost: self.vhost_name(),
                topic: topic.to_owned(),
                settings: settings.to_texts(),
                reset: settings.reset_keys(),
                allow_deletion: mode == ConfigureMode::AllowDeletion,
                dry_run,
                ..Default::default()
            };
            let changed = self.change(request, async |node, r| node.admin().configure_topic(r).await);
            Ok(changed.await?.deleted.unwrap_or_default())
        };
        check_then_change(&format!("topic {topic}"), mode, change).await
    }

    /// Changes the given settings of a queue and keeps all others. Returns how many messages the change deletes.
    ///
    /// Consumers stay attached. Leases and delays that have begun keep their deadlines.
    ///
    /// # Errors
    /// [`CallError`]: `WOULD_DELETE_MESSAGES`, `QUEUE_NOT_FOUND`, `INVALID_ARGUMENT`, or no answer.
    pub async fn configure_queue(
        &self,
        queue: &str,
        settings: &Settings,
        mode: ConfigureMode,
    ) -> Result<v1::Deletion, CallError> {
        let change = |dry_run| async move {
            let request = v1::ConfigureQueueRequest {
                vhost: self.vhost_name(),
                queue: queue.to_owned(),
                settings: settings.to_texts(),
                reset: settings.reset_keys(),
                allow_deletion: mode == ConfigureMode::AllowDeletion,
                dry_run,
                ..Default::default()
            };
            let changed = self.change(request, async |node, r| node.admin().configure_queue(r).await);
            Ok(changed.await?.deleted.unwrap_or_default())
        };
        check_then_change(&format!("queue {queue}"), mode, change).await
    }
}

/// Calls `change` as `mode` requires; `change(true)` is a dry run. To keep messages, the dry run comes first, so that the
/// refusal can state the loss in readable units. The node checks the real change again.
async fn check_then_change<F>(
    object: &str,
    mode: ConfigureMode,
    change: impl Fn(bool) -> F,
) -> Result<v1::Deletion, CallError>
where
    F: Future<Output = Result<v1::Deletion, CallError>>,
{
    match mode {
        ConfigureMode::DryRun => change(true).await,
        ConfigureMode::AllowDeletion => change(false).await,
        ConfigureMode::KeepMessages => {
            let v1::Deletion { messages, bytes } = change(true).await?;
            if messages == 0 {
                return change(false).await;
            }

            let text = format!(
                "{object} was not changed: the new settings would delete {messages} messages ({})",
                format_rounded_size(bytes)
            );
            Err(Refusal::new(Reason::WouldDeleteMessages, text).into())
        }
    }
}
