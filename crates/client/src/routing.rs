//! [`Client`] methods for bindings that filter by headers, and for bindings between topics.

use crate::admin::binding;
use crate::client::Client;
use crate::error::CallError;
use crate::options::Start;
use bytes::Bytes;
use quorate_wire::v1;

/// Headers that a message must have, for [`Client::bind_headers`].
#[derive(Clone, Debug, PartialEq)]
pub struct Headers(v1::HeaderMatch);

impl Headers {
    /// Matches messages that have all of these 1 to 16 (name, value) pairs.
    #[must_use]
    pub fn all<N: Into<String>, V: Into<Bytes>>(pairs: impl IntoIterator<Item = (N, V)>) -> Self {
        Self::new(v1::MatchRule::All, pairs)
    }

    /// Matches messages that have at least one of these 1 to 16 (name, value) pairs.
    #[must_use]
    pub fn any<N: Into<String>, V: Into<Bytes>>(pairs: impl IntoIterator<Item = (N, V)>) -> Self {
        Self::new(v1::MatchRule::Any, pairs)
    }

    fn new<N: Into<String>, V: Into<Bytes>>(
        rule: v1::MatchRule,
        pairs: impl IntoIterator<Item = (N, V)>,
    ) -> Self {
        let header = |(name, value): (N, V)| v1::Header { name: name.into(), value: value.into() };
        Self(v1::HeaderMatch {
            rule: rule.into(),
            headers: pairs.into_iter().map(header).collect(),
            ..v1::HeaderMatch::default()
        })
    }
}

impl Client {
    /// Binds a queue to the messages from `start` on that match both the filter and the headers. Succeeds if the
    /// binding already exists.
    ///
    /// # Errors
    /// [`CallError`]: as [`Client::bind_from`].
    pub async fn bind_headers(
        &self,
        topic: &str,
        queue: &str,
        (filter, headers): (&str, &Headers),
        start: Start,
    ) -> Result<(), CallError> {
        let headers = Some(headers.0.clone());
        self.add_binding(v1::Binding { headers, ..binding(topic, queue, filter) }, start).await
    }

    /// Removes a binding that filters by headers. Messages that were already routed stay in the queue.
    ///
    /// # Errors
    /// [`CallError`]: as [`Client::unbind`].
    pub async fn unbind_headers(
        &self,
        topic: &str,
        queue: &str,
        (filter, headers): (&str, &Headers),
    ) -> Result<(), CallError> {
        let headers = Some(headers.0.clone());
        self.remove_binding(v1::Binding { headers, ..binding(topic, queue, filter) }).await
    }

    /// Forwards matching messages from one topic to another, from now on. Succeeds if the binding already exists.
    ///
    /// # Errors
    /// [`CallError`]: `TOPIC_NOT_FOUND`, `LIMIT_REACHED`, `INVALID_ARGUMENT`, or no answer.
    pub async fn bind_topic(&self, from: &str, to: &str, filter: &str) -> Result<(), CallError> {
        self.add_topic_binding(topic_binding(from, to, filter)).await
    }

    /// Like [`Client::bind_topic`], for a binding with any kind of filter.
    ///
    /// # Errors
    /// [`CallError`]: as `bind_topic`.
    pub async fn add_topic_binding(&self, binding: v1::TopicBinding) -> Result<(), CallError> {
        let binding = Some(binding);
        let request = v1::BindTopicRequest { vhost: self.vhost_name(), binding, request_id: None };
        self.change(request, async |node, r| node.admin().bind_topic(r).await).await.map(drop)
    }

    /// Removes a binding between topics. Messages that were already forwarded stay in the target topic.
    ///
    /// # Errors
    /// [`CallError`]: `BINDING_NOT_FOUND`, `TOPIC_NOT_FOUND`, or no answer.
    pub async fn unbind_topic(&self, from: &str, to: &str, filter: &str) -> Result<(), CallError> {
        self.remove_topic_binding(topic_binding(from, to, filter)).await
    }

    /// Like [`Client::unbind_topic`], for a binding with any kind of filter.
    ///
    /// # Errors
    /// [`CallError`]: as `unbind_topic`.
    pub async fn remove_topic_binding(&self, binding: v1::TopicBinding) -> Result<(), CallError> {
        let binding = Some(binding);
        let request = v1::UnbindTopicRequest { vhost: self.vhost_name(), binding, ..Default::default() };
        self.change(request, async |node, r| node.admin().unbind_topic(r).await).await.map(drop)
    }
}

fn topic_binding(from: &str, to: &str, filter: &str) -> v1::TopicBinding {
    v1::TopicBinding {
        from: from.to_owned(),
        to: to.to_owned(),
        filter: filter.to_owned(),
        ..Default::default()
    }
}
