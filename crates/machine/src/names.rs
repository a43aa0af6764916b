//! The names of the objects that the broker creates itself. They follow RabbitMQ, which reserves the prefix `amq.`.

pub use quorate_types::{DEFAULT_EXCHANGE, STREAM_PREFIX};
use quorate_types::{QueueName, TopicName};
use xxhash_rust::xxh3::xxh3_128;

/// The exchanges that every virtual host has (AMQP 0-9-1 §3.1.3). They are deleted only with it.
pub(crate) const STANDARD_EXCHANGES: [&str; 6] =
    [DEFAULT_EXCHANGE, "amq.direct", "amq.fanout", "amq.topic", "amq.headers", "amq.match"];

/// The topic that holds the retained messages of MQTT. No operation can name it.
pub(crate) const RETAINED_TOPIC: &str = "amq.mqtt.retained";

pub(crate) const DELAY_PREFIX: &str = "amq.delayed.";

/// The topic of the stream with this name. `None` if the name is too long for a stream.
pub fn stream_topic(name: &QueueName) -> Option<TopicName> {
    TopicName::parse(&format!("{STREAM_PREFIX}{name}")).ok()
}

/// The name of the stream with this topic. `None` for other topics.
pub fn stream_name(topic: &str) -> Option<&str> {
    topic.strip_prefix(STREAM_PREFIX)
}

/// The topic whose delayed messages are in this queue. `None` for other queues.
pub fn delayed_topic(queue: &str) -> Option<&str> {
    queue.strip_prefix(DELAY_PREFIX)
}

/// The queue in which a topic [holds its delayed messages](crate::TopicConfig::has_delays). A hash stands for a long name.
pub fn delay_queue(topic: &str) -> Option<QueueName> {
    QueueName::parse(&format!("{DELAY_PREFIX}{topic}"))
        .or_else(|_| QueueName::parse(&format!("{DELAY_PREFIX}{:x}", xxh3_128(topic.as_bytes()))))
        .ok()
}
