//! The implementations of [`quorate_bench::Target`] for AMQP and for the brokers that Quorate is compared with.

mod amqp;
mod floor;
mod jetstream;

pub(crate) use amqp::{Amqp, CHANNEL, Connection, QueueType};
pub(crate) use floor::{FLOOR_FILE_BYTES, Floor, FloorConfig, serve_floor};
pub(crate) use jetstream::JetStream;

/// Returns the topic of a subscription. [`quorate_bench::Layout`] names subscriptions `TOPIC.NUMBER`.
fn topic_of(subscription: &str) -> &str {
    subscription.rsplit_once('.').map_or(subscription, |(topic, _)| topic)
}
