//! The names of the objects that the broker creates itself. They follow RabbitMQ, which reserves the prefix `amq.`.

use quorate_types::{SubscriptionName, TopicName};
use xxhash_rust::xxh3::xxh3_128;

/// The topic of AMQP's default exchange.
pub const DEFAULT_EXCHANGE: &str = "amq.default";

/// The exchanges that every virtual host has (AMQP 0-9-1 §3.1.3). They are deleted only with their namespace.
pub(crate) const STANDARD_EXCHANGES: [&str; 6] =
    [DEFAULT_EXCHANGE, "amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];

const STREAM_PREFIX: &str = "amq.stream.";
pub(crate) const DELAY_PREFIX: &str = "amq.delayed.";

/// The topic of the stream with this name. `None` if the name is too long for a stream.
pub fn stream_topic(name: &SubscriptionName) -> Option<TopicName> {
    TopicName::parse(&format!("{STREAM_PREFIX}{name}")).ok()
}

/// The name of the stream with this topic. `None` for other topics.
pub fn stream_name(topic: &str) -> Option<&str> {
    topic.strip_prefix(STREAM_PREFIX)
}

/// The topic whose delayed messages are in this subscription. `None` for other subscriptions.
pub fn delayed_topic(subscription: &str) -> Option<&str> {
    subscription.strip_prefix(DELAY_PREFIX)
}

/// The subscription in which a topic [holds its delayed messages](crate::TopicConfig::has_delays). A hash stands for a long name.
pub fn delay_subscription(topic: &str) -> Option<SubscriptionName> {
    SubscriptionName::parse(&format!("{DELAY_PREFIX}{topic}"))
        .or_else(|_| SubscriptionName::parse(&format!("{DELAY_PREFIX}{:x}", xxh3_128(topic.as_bytes()))))
        .ok()
}
