//! Gives the copy of a message the time to live that its original has, for `quorate export` and `quorate move`.

use quorate_client::{Client, Message};
use quorate_types::Millis;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time to live that each topic gives to its messages.
pub(super) struct TopicTtls {
    client: Client,
    known: BTreeMap<String, Option<Duration>>,
}

impl TopicTtls {
    pub(super) fn new(client: &Client) -> Self {
        Self { client: client.clone(), known: BTreeMap::new() }
    }

    /// Shortens the time to live of a message to that of its topic. A topic that cannot be described, for example
    /// because it was deleted, counts as having none.
    pub(super) async fn apply(&mut self, topic: &str, message: Message) -> Message {
        if !self.known.contains_key(topic) {
            let description = self.client.describe_topic(topic).await.ok();
            let ttl_ms = description.and_then(|description| description.topic?.config?.ttl_ms);
            self.known.insert(topic.to_owned(), ttl_ms.map(Duration::from_millis));
        }

        match self.known.get(topic).copied().flatten() {
            Some(ttl) if message.ttl.is_zero() || ttl < message.ttl => message.ttl(ttl),
            _ => message,
        }
    }
}

/// Removes a time to live that has ended from a message that is still in a subscription. Such a message is a dead letter
/// or was redriven, so it no longer expires, and neither must its copy.
pub(super) fn without_ended_ttl(message: Message, stored_at: Millis, now: Millis) -> Message {
    let due = message.clone().copy_of_stored(stored_at).deliver_at;
    if due.after(message.ttl) <= now { message.ttl(Duration::ZERO) } else { message }
}
