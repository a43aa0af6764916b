//! The implementations of [`quorate_bench::Target`] for AMQP, for MQTT and for the brokers that Quorate is compared with.

mod amqp;
mod floor;
mod jetstream;
mod mqtt;

pub(crate) use amqp::{Amqp, Amqp10, CHANNEL, Connection, QueueType};
pub(crate) use floor::{FLOOR_FILE_BYTES, Floor, FloorConfig, serve_floor};
pub(crate) use jetstream::JetStream;
pub(crate) use mqtt::Mqtt;

/// Returns the topic of a queue. [`quorate_bench::Layout`] names queues `TOPIC.NUMBER`.
fn topic_of(queue: &str) -> &str {
    queue.rsplit_once('.').map_or(queue, |(topic, _)| topic)
}
