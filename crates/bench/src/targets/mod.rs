//! Implementations of [`Target`](crate::Target). All except Quorate need the feature `compare`.

#[cfg(feature = "compare")]
mod floor;
#[cfg(feature = "compare")]
mod jetstream;
mod quorate;
#[cfg(feature = "compare")]
mod rabbitmq;

#[cfg(feature = "compare")]
pub use floor::{FLOOR_FILE_BYTES, Floor, FloorConfig, FloorError, serve};
#[cfg(feature = "compare")]
pub use jetstream::{JetStream, JetStreamError};
pub use quorate::{Quorate, QuorateError};
#[cfg(feature = "compare")]
pub use rabbitmq::{RabbitMq, RabbitMqError, RabbitMqKind};

/// Returns the item that `index` selects round-robin, or `None` if there are no items.
fn pick_round_robin<T>(items: &[T], index: u32) -> Option<&T> {
    items.get((index as usize).checked_rem(items.len())?)
}

/// Returns the topic of a subscription. [`Layout`](crate::Layout) names subscriptions `TOPIC.NUMBER`.
#[cfg(feature = "compare")]
fn topic_of(subscription: &str) -> &str {
    subscription.rsplit_once('.').map_or(subscription, |(topic, _)| topic)
}
