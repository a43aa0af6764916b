//! Gives the copy of a message the time to live that its original has.

use crate::client::Client;
use crate::message::Message;
use quorate_types::Millis;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time to live that each topic gives to its messages.
#[derive(Debug)]
pub struct TopicTtls {
    client: Client,
    known: BTreeMap<String, Option<Duration>>,
}

impl TopicTtls {
    /// Creates a cache that describes each topic once.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        Self { client: client.clone(), known: BTreeMap::new() }
    }

    /// Shortens the time to live of a message to that of its topic. A topic that cannot be described, for example
    /// because it was deleted, counts as having none.
    pub async fn apply(&mut self, topic: &str, message: Message) -> Message {
        if !self.known.contains_key(topic) {
            let description = self.client.describe_topic(topic).await.ok();
            let ttl = description.and_then(|description| description.topic?.config().ttl);
            self.known.insert(topic.to_owned(), ttl);
        }

        match self.known.get(topic).copied().flatten() {
            Some(ttl) if message.ttl.is_zero() || ttl < message.ttl => message.ttl(ttl),
            _ => message,
        }
    }
}

impl Message {
    /// Removes a time to live that has ended from a message that is still in a queue. Such a message is a dead letter
    /// or was redriven, so it no longer expires, and neither must its copy.
    #[must_use]
    pub fn without_ended_ttl(self, stored_at: Millis, now: Millis) -> Self {
        let due = self.clone().copy_of_stored(stored_at).deliver_at;
        if due.after(self.ttl) <= now { self.ttl(Duration::ZERO) } else { self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_keeps_the_times_of_its_original_and_never_expires_on_arrival() {
        let seconds = Duration::from_secs;
        let stored_at = Millis::new(1_000);
        let copy_at = |now| {
            let message = Message::new("x").delay(seconds(3)).ttl(seconds(5));
            let copy = message.copy_of_stored(stored_at).without_ended_ttl(stored_at, Millis::new(now));
            (copy.deliver_at.get(), copy.delay, copy.ttl)
        };

        assert_eq!(copy_at(8_999), (4_000, Duration::ZERO, seconds(5)));
        assert_eq!(copy_at(9_000), (4_000, Duration::ZERO, Duration::ZERO));
    }
}
