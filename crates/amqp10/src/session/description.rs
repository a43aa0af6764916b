//! Describes a session as a channel, for the list of connections.

use super::link::Link;
use super::{Phase, Session};
use quorate_wire::{ChannelUse, v1};

impl Session {
    /// Returns `None` unless the session is open.
    pub(crate) fn usage(&self) -> Option<ChannelUse> {
        let is_publisher = |link: &Link| matches!(link, Link::Receiver(_)) && !link.receives_requests();

        matches!(self.phase, Phase::Open).then(|| ChannelUse {
            consumers: self.handles.len() as u64,
            is_publisher: self.links.values().any(is_publisher),
        })
    }

    /// Returns `None` unless the session is open. The tag of a consumer is the handle of its link, as in RabbitMQ.
    pub(crate) fn describe(&self) -> Option<v1::AmqpChannel> {
        let consumers = self.links.iter().filter_map(|(handle, link)| {
            let (_, consumer) = link.as_consumer()?;
            let timeout = consumer.attached.ack_timeout.unwrap_or_default();

            Some(v1::AmqpConsumer {
                consumer: consumer.attached.id.to_string(),
                tag: handle.to_string(),
                queue: consumer.attached.stream_reader.as_ref().unwrap_or(&consumer.queue).to_string(),
                no_ack: consumer.is_presettled,
                prefetch: 0,
                ack_timeout_ms: timeout.as_millis().try_into().unwrap_or(u64::MAX),
            })
        });

        self.usage().map(|usage| v1::AmqpChannel {
            number: self.channel.into(),
            has_confirms: usage.is_publisher,
            consumers: consumers.collect(),
            ..v1::AmqpChannel::default()
        })
    }
}
