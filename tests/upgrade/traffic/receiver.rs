//! Receives and acks the numbers of a flow in each protocol.

use crate::flows::{Endpoint, Protocol, parse_number};
use crate::harness::{amqp, amqp10, mqtt};
use anyhow::{Result, bail};
use quorate_amqp10::client::{Event, LinkHandle};
use quorate_amqp10::codec::Outcome;

/// Enough to catch up quickly after a restart of the consumer's node.
const CREDIT: u32 = 100;

pub(super) struct Received {
    pub(super) number: u64,
    /// Whether the node has said that the message may have been delivered before.
    pub(super) is_redelivery: bool,
}

/// One connection of a consumer.
pub(super) enum Receiver {
    Amqp(amqp::Connection),
    Amqp10(amqp10::Connection, LinkHandle),
    Mqtt(mqtt::Connection),
}

impl Receiver {
    /// `name` is a queue, or the ID of an MQTT client.
    pub(super) async fn connect(endpoint: &Endpoint, name: &str) -> Result<Self> {
        match endpoint.protocol {
            Protocol::Amqp => {
                let mut connection = endpoint.connect_amqp().await?;
                connection.consume(amqp::CHANNEL, name).await?;
                Ok(Self::Amqp(connection))
            }
            Protocol::Amqp10 => {
                let mut connection = endpoint.connect_amqp10().await?;
                let link = connection.attach_receiver(&format!("/queues/{name}"), false).await?;
                Ok(Self::Amqp10(connection, link))
            }
            Protocol::Mqtt => Ok(Self::Mqtt(endpoint.open_mqtt_session(name).await?)),
        }
    }

    /// Waits for a message. The next call sends its ack.
    pub(super) async fn next(&mut self) -> Result<Received> {
        match self {
            Self::Amqp(connection) => {
                let delivery = amqp::next_delivery(connection).await?;
                connection.ack(&delivery);
                Ok(Received {
                    number: parse_number(&delivery.message.body)?,
                    is_redelivery: delivery.redelivered,
                })
            }
            Self::Amqp10(connection, link) => {
                connection.flow(*link, CREDIT);
                let Event::Delivery(delivery) = amqp10::next_event(connection).await? else {
                    bail!("the link was detached")
                };
                connection.settle(delivery.id..=delivery.id, Outcome::Accepted);

                let message = delivery.message()?;
                Ok(Received {
                    number: parse_number(message.data())?,
                    is_redelivery: !message.header.first_acquirer,
                })
            }
            Self::Mqtt(connection) => {
                let message = mqtt::next_message(connection).await?;
                Ok(Received { number: parse_number(&message.payload)?, is_redelivery: message.dup })
            }
        }
    }
}
