//! Finds out whether the messages that new settings remove from a queue are moved or lost.

use crate::view::shorten;
use crate::visit::{Failure, Visit};
use quorate_client::{CallError, Reason, v1};
use quorate_types::DEFAULT_EXCHANGE;

/// Where the dead letters of a queue end up.
#[derive(Debug)]
pub(super) enum Fate {
    /// They have no destination.
    Deleted,
    /// Their destination does not exist. It is named as in "the dead-letter exchange failed".
    Missing(String),
    /// Their exchange has no binding, and retains nothing.
    Unbound(String),
    /// The default exchange gets them with their own routing key, which usually names the queue that they have left.
    Circling,
    /// Their destination exists, or the viewer may not see it.
    Moved(String),
}

impl Fate {
    pub(super) async fn of_removal(visit: &Visit, removal: &v1::QueueRemoval) -> Result<Self, Failure> {
        Self::of(visit, removal.dead_letter_exchange.as_deref(), removal.dead_letter_routing_key.as_deref())
            .await
    }

    pub(super) async fn of(
        visit: &Visit,
        exchange: Option<&str>,
        routing_key: Option<&str>,
    ) -> Result<Self, Failure> {
        match (exchange, routing_key) {
            (None, _) => Ok(Self::Deleted),
            (Some("" | DEFAULT_EXCHANGE), Some(queue)) => Self::in_queue(visit, queue).await,
            (Some("" | DEFAULT_EXCHANGE), None) => Ok(Self::Circling),
            (Some(exchange), _) => Self::in_exchange(visit, exchange).await,
        }
    }

    pub(super) fn is_loss(&self) -> bool {
        !matches!(self, Self::Moved(_))
    }

    /// The rest of a sentence about the messages, after "they are".
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Deleted => "lost".to_owned(),
            Self::Missing(place) => format!("lost, because {place} does not exist"),
            Self::Unbound(place) => format!("lost, because no queue is bound to {place}"),
            Self::Circling => "lost, unless their routing key names another queue".to_owned(),
            Self::Moved(place) => format!("moved to {place}. One that no queue takes there is lost"),
        }
    }

    /// The question and the consequence for settings whose destination does not exist.
    pub(super) fn warning(&self) -> Option<(String, String)> {
        let Self::Missing(place) = self else { return None };

        Some((
            format!("Continue, although {place} does not exist?"),
            format!(
                "Until you create {place}, dead letters are lost. Only with at-least-once do they wait in their queue."
            ),
        ))
    }

    async fn in_queue(visit: &Visit, name: &str) -> Result<Self, Failure> {
        let place = format!("the dead-letter queue {}", shorten(name));

        match visit.client.describe_queue(name).await {
            Err(error) if error.refusal().reason == Reason::QueueNotFound => {
                let is_stream = visit.client.find_stream(name).await.is_some();
                Ok(if is_stream { Self::Moved(place) } else { Self::Missing(place) })
            }
            result => unless_hidden(result).map(|_| Self::Moved(place)),
        }
    }

    async fn in_exchange(visit: &Visit, name: &str) -> Result<Self, Failure> {
        let place = format!("the dead-letter exchange {}", shorten(name));

        Ok(match unless_hidden(visit.client.find_topic(name).await)? {
            Some(None) => Self::Missing(place),
            Some(Some(topic)) if discards_all(&topic) => Self::Unbound(place),
            _ => Self::Moved(place),
        })
    }
}

fn discards_all(topic: &v1::Topic) -> bool {
    let config = topic.config();
    let retains = config.retention_age.is_some() || config.retention_bytes.is_some() || config.compacted;

    topic.bound_queues == 0 && topic.bound_topics == 0 && config.alternate_topic.is_none() && !retains
}

/// `None` if the viewer may not see the object.
pub(super) fn unless_hidden<T>(result: Result<T, CallError>) -> Result<Option<T>, Failure> {
    match result {
        Err(error) if error.refusal().reason == Reason::PermissionDenied => Ok(None),
        result => Ok(Some(result?)),
    }
}
