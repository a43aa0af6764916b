//! A connection that consumes over AMQP 1.0. It settles at the same times as the consumer for 0-9-1 acks, and renews its credit in the
//! same write. So it never holds more messages than its credit.

use super::Connection;
use crate::targets::amqp::consumer::ACK_BATCH_MAX;
use anyhow::Result;
use futures::FutureExt;
use quorate_amqp10::client::{Event, LinkHandle};
use quorate_amqp10::codec::Outcome;
use quorate_bench::{Consumer, DeliveredMessage};
use std::ops::RangeInclusive;

/// A connection with one consumer.
pub(crate) struct Amqp10Consumer {
    connection: Connection,
    link: LinkHandle,
    credit: u32,
    /// The IDs of the unsettled deliveries.
    unsettled: Option<RangeInclusive<u32>>,
}

impl Amqp10Consumer {
    pub(super) async fn new(mut connection: Connection, queue: &str, credit: u32) -> Result<Self> {
        let link = connection.attach_receiver(&format!("/queues/{queue}"), false).await?;
        connection.flow(link, credit);
        connection.flush().await?;

        Ok(Self { connection, link, credit, unsettled: None })
    }

    fn settle(&mut self) {
        if let Some(ids) = self.unsettled.take() {
            self.connection.settle(ids, Outcome::Accepted);
            self.connection.flow(self.link, self.credit);
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        if let Some(event) = self.connection.next_event().now_or_never() {
            return Ok(event?);
        }

        self.settle();
        Ok(self.connection.next_event().await?)
    }
}

impl Consumer for Amqp10Consumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        // The only other event of this connection is the end of its link.
        let Event::Delivery(delivery) = self.next_event().await? else { return Ok(None) };

        let first = self.unsettled.as_ref().map_or(delivery.id, |ids| *ids.start());
        self.unsettled = Some(first..=delivery.id);
        if u64::from(delivery.id.wrapping_sub(first)) + 1 >= ACK_BATCH_MAX {
            self.settle();
        }

        let message = delivery.message()?;
        let payload = delivery.encoded.slice_ref(message.data());
        Ok(Some(DeliveredMessage { payload, redelivered: !message.header.first_acquirer }))
    }

    async fn close(mut self) {
        self.settle();

        // The connection may be closed already.
        let _ = self.connection.close().await;
    }
}
