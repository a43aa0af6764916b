//! A connection that publishes over AMQP 0-9-1.

use super::producer::{OutcomeSender, Publish, Publisher};
use super::{CHANNEL, Connection};
use anyhow::{Result, anyhow};
use bytes::BytesMut;
use quorate_amqp::client::{Event, Unconfirmed};
use quorate_amqp::codec::Properties;
use quorate_amqp::codec::method::BasicPublish;

pub(super) struct AmqpPublisher {
    connection: Connection,
    /// The encoded properties of every message.
    properties: BytesMut,
    unconfirmed: Unconfirmed<OutcomeSender>,
}

impl AmqpPublisher {
    /// Takes a connection whose channel is in confirm mode.
    pub(super) fn new(connection: Connection) -> Self {
        let mut properties = BytesMut::new();
        Properties { delivery_mode: Some(Properties::PERSISTENT), ..Default::default() }
            .encode(&mut properties);

        Self { connection, properties, unconfirmed: Unconfirmed::default() }
    }
}

impl Publisher for AmqpPublisher {
    async fn publish(&mut self, publish: Publish) -> Result<()> {
        let method = BasicPublish {
            exchange: publish.destination.exchange.as_bytes(),
            routing_key: publish.destination.routing_key.as_bytes(),
            ..Default::default()
        };

        self.connection.publish(CHANNEL, method, &self.properties, &publish.body);
        self.unconfirmed.push(publish.outcome);
        Ok(())
    }

    async fn report_outcomes(&mut self) -> Result<usize> {
        let Event::Confirm(confirm) = self.connection.next_event().await? else { return Ok(0) };
        let outcomes = self.unconfirmed.resolve(confirm);
        let count = outcomes.len();

        for outcome in outcomes {
            let result = if confirm.is_ack { Ok(()) } else { Err(anyhow!("the broker refused a message")) };
            let _ = outcome.send(result);
        }
        Ok(count)
    }

    fn has_unconfirmed(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    fn into_unconfirmed(self) -> impl Iterator<Item = OutcomeSender> {
        self.unconfirmed.into_values()
    }

    async fn close(self) -> Result<()> {
        Ok(self.connection.close().await?)
    }
}
