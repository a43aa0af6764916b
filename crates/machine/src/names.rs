//! The names of the objects that the broker creates itself. They follow RabbitMQ, which reserves the prefix `amq.`.

pub(crate) use quorate_types::DELAY_PREFIX;
use quorate_types::QueueName;
pub use quorate_types::{DEFAULT_EXCHANGE, STREAM_PREFIX};
use xxhash_rust::xxh3::xxh3_128;

/// The topic that holds the retained messages of MQTT. No operation can name it.
pub const RETAINED_TOPIC: &str = "amq.mqtt.retained";

/// The topic whose delayed messages are in this queue. `None` for other queues.
pub fn delayed_topic(queue: &str) -> Option<&str> {
    queue.strip_prefix(DELAY_PREFIX)
}

/// The queue in which a topic [holds its delayed messages](quorate_topology::TopicConfig::has_delays). A hash stands for a long name.
pub fn delay_queue(topic: &str) -> Option<QueueName> {
    QueueName::parse(&format!("{DELAY_PREFIX}{topic}"))
        .or_else(|_| QueueName::parse(&format!("{DELAY_PREFIX}{:x}", xxh3_128(topic.as_bytes()))))
        .ok()
}
