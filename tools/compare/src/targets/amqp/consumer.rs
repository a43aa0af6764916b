//! A connection that consumes over AMQP. It acks in batches: after [`ACK_BATCH_MAX`] deliveries, and whenever no further
//! delivery is waiting.

use super::{CHANNEL, Connection};
use anyhow::Result;
use futures::FutureExt;
use quorate_amqp::client::Event;
use quorate_amqp::codec::method::BasicAck;
use quorate_bench::{Consumer, DeliveredMessage};

/// The maximum number of deliveries per ack. Much smaller than a typical credit, so that batching does not stall a
/// consumer.
pub(super) const ACK_BATCH_MAX: u64 = 64;

/// A connection with one consumer.
pub(crate) struct AmqpConsumer {
    connection: Connection,
    /// The tag of the last delivery.
    delivered: u64,
    /// The tag of the last delivery that was acked.
    acked: u64,
}

impl AmqpConsumer {
    pub(super) fn new(connection: Connection) -> Self {
        Self { connection, delivered: 0, acked: 0 }
    }

    /// Acks all deliveries so far with one frame.
    fn ack(&mut self) {
        if self.acked < self.delivered {
            self.connection.send(CHANNEL, BasicAck { delivery_tag: self.delivered, multiple: true });
            self.acked = self.delivered;
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        if let Some(event) = self.connection.next_event().now_or_never() {
            return Ok(event?);
        }

        self.ack();
        Ok(self.connection.next_event().await?)
    }
}

impl Consumer for AmqpConsumer {
    type Error = anyhow::Error;

    async fn next(&mut self) -> Result<Option<DeliveredMessage>> {
        let delivery = loop {
            match self.next_event().await? {
                Event::Delivery(delivery) => break delivery,
                Event::Cancelled { .. } => return Ok(None),
                _ => {}
            }
        };

        self.delivered = delivery.tag;
        if self.delivered >= self.acked + ACK_BATCH_MAX {
            self.ack();
        }

        Ok(Some(DeliveredMessage { payload: delivery.message.body, redelivered: delivery.redelivered }))
    }

    async fn close(mut self) {
        self.ack();

        // The connection may be closed already.
        let _ = self.connection.close().await;
    }
}
