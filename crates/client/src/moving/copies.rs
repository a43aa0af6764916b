//! Gives the copy of a message the time to live that its original has, and prepares a moved message for its destination.

use crate::client::Client;
use crate::consumer::Delivery;
use crate::destination::Destination;
use crate::message::Message;
use quorate_types::Millis;
use std::collections::BTreeMap;
use std::time::Duration;

/// The headers that describe a dead letter start with this.
const DEAD_LETTER_PREFIX: &str = "quorate-dead-letter-";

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
            let ttl_ms = description.and_then(|description| description.topic?.config?.ttl_ms);
            self.known.insert(topic.to_owned(), ttl_ms.map(Duration::from_millis));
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

/// The message that replaces a delivery in `destination`. It expires together with the original.
pub(super) async fn moved_copy(
    delivery: &Delivery,
    destination: &Destination,
    ttls: &mut TopicTtls,
    now: Millis,
) -> Message {
    let message = leaving_dead_letters(delivery.message.clone().without_decoded_headers(), destination);
    let message = ttls.apply(&delivery.topic, message).await;

    destination.address(message.copy_of_stored(delivery.timestamp).without_ended_ttl(delivery.timestamp, now))
}

/// A dead letter has lost its own delay and time to live. It also loses its dead-letter headers if it returns to its original
/// topic or queue. Elsewhere it keeps these headers, which explain why it failed.
fn leaving_dead_letters(mut message: Message, destination: &Destination) -> Message {
    let origin_field = match destination {
        Destination::Topic(_) => "topic",
        Destination::Queue(_) => "queue",
    };
    let origin =
        message.headers.iter().rfind(|(name, _)| name.strip_prefix(DEAD_LETTER_PREFIX) == Some(origin_field));
    let Some((_, origin)) = origin else { return message };

    if origin == destination.name().as_bytes() {
        message.headers.retain(|(name, _)| !name.starts_with(DEAD_LETTER_PREFIX));
    }
    message.ttl(Duration::ZERO).delay(Duration::ZERO)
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

    #[test]
    fn dead_letter_never_expires_and_loses_its_headers_only_at_its_origin() {
        let message = Message::new("x")
            .ttl(Duration::from_secs(5))
            .header("own", "1")
            .header("quorate-dead-letter-topic", "orders")
            .header("quorate-dead-letter-queue", "packing");
        let topic = |name: &str| Destination::Topic(name.to_owned());
        let queue = |name: &str| Destination::Queue(name.to_owned());

        for (destination, headers) in [(topic("orders"), 1), (queue("packing"), 1), (topic("packing"), 3)] {
            let copy = leaving_dead_letters(message.clone(), &destination);
            assert_eq!((copy.headers.len(), copy.ttl), (headers, Duration::ZERO), "{destination:?}");
        }
    }
}
