//! The names, messages and requests that an MQTT connection and the broker exchange.
//!
//! Section numbers refer to MQTT 5 (<https://docs.oasis-open.org/mqtt/mqtt/v5.0/os/mqtt-v5.0-os.html>).

mod client_id;
mod event;
mod message;
mod request;
mod topic_filter;
mod topic_path;

pub use client_id::ClientId;
pub use event::{AckReply, Delivery, Event};
pub use message::{Message, Properties, Qos, Will};
pub use request::{Ack, Connect, Disconnect, Publish, RetainHandling, Subscription, SubscriptionOptions};
pub use topic_filter::TopicFilter;
pub use topic_path::{MqttNameError, TopicPath, is_disallowed};

/// The topic through which MQTT clients exchange messages with each other and with other protocols.
pub const TOPIC: &str = "amq.topic";

/// The header with the response topic, as a routing key.
pub const RESPONSE_HEADER: &str = "x-reply-to-topic";

/// The start of the name of a session's queue. It is RabbitMQ's, so that imported permissions and policies apply.
pub const SESSION_PREFIX: &str = "mqtt-subscription-";

/// The start of the name of a shared subscription's queue.
pub const SHARE_PREFIX: &str = "mqtt-share-";

/// Whether a topic name or a filter is below `$SYS`, where only the node publishes.
pub fn is_system_topic(text: &str) -> bool {
    text.split('/').next() == Some("$SYS")
}

/// Whether only the broker may create a queue with this name.
pub fn is_reserved_queue(name: &str) -> bool {
    name.starts_with(SESSION_PREFIX) || name.starts_with(SHARE_PREFIX)
}
