//! Describes a channel for the list of connections.

use super::consumers::{Consumer, Role};
use super::prefetch::Prefetch;
use super::{Channel, Phase};
use quorate_types::ConsumerId;
use quorate_wire::{ChannelUse, v1};

/// A channel is described again after each new consumer, so the work must not grow with their number.
const CONSUMERS_MAX: usize = 100;

impl Channel {
    /// Returns `None` unless the channel is open.
    pub(in crate::connection) fn usage(&self) -> Option<ChannelUse> {
        matches!(self.phase, Phase::Open).then(|| ChannelUse {
            consumers: self.open.consumers.active_count() as u64,
            is_publisher: self.open.has_published,
        })
    }

    /// Returns `None` unless the channel is open.
    pub(in crate::connection) fn describe(&self) -> Option<v1::AmqpChannel> {
        let consumers =
            self.open.consumers.iter().filter_map(|(id, consumer)| describe_consumer(id, consumer));

        matches!(self.phase, Phase::Open).then(|| v1::AmqpChannel {
            number: self.number.into(),
            has_confirms: self.open.confirms.is_some(),
            is_transactional: self.open.transaction.is_some(),
            prefetch: count_of(self.open.consumer_prefetch),
            channel_prefetch: count_of(self.open.channel_prefetch),
            consumers: consumers.take(CONSUMERS_MAX).collect(),
            ..v1::AmqpChannel::default()
        })
    }
}

fn describe_consumer(id: ConsumerId, consumer: &Consumer) -> Option<v1::AmqpConsumer> {
    let Role::Active { tag, no_ack, prefetch } = &consumer.role else { return None };

    Some(v1::AmqpConsumer {
        consumer: id.to_string(),
        tag: String::from_utf8_lossy(tag).into_owned(),
        queue: consumer.queue.to_string(),
        no_ack: *no_ack,
        prefetch: count_of(*prefetch),
        ack_timeout_ms: consumer.ack_timeout.unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX),
    })
}

fn count_of(prefetch: Prefetch) -> u32 {
    prefetch.map_or(0, |count| count.get().into())
}
