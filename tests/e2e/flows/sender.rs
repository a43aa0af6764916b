//! Publishes the numbers of a flow in each protocol.

use super::{Endpoint, Protocol};
use crate::harness::{amqp, amqp10, mqtt};
use anyhow::{Result, ensure};
use quorate_amqp10::client::LinkHandle;
use quorate_mqtt::codec::{Publish, Qos};

/// One connection of a flow.
pub enum Sender {
    Amqp { publisher: amqp::Publisher, exchange: String },
    Amqp10 { connection: amqp10::Connection, link: LinkHandle },
    Mqtt { connection: mqtt::Connection, topic: String },
}

impl Sender {
    pub async fn connect(endpoint: &Endpoint) -> Result<Self> {
        let name = endpoint.name();

        match endpoint.protocol {
            Protocol::Amqp => {
                let publisher = amqp::Publisher::new(endpoint.connect_amqp().await?).await?;
                Ok(Self::Amqp { publisher, exchange: name })
            }
            Protocol::Amqp10 => {
                let mut connection = endpoint.connect_amqp10().await?;
                let link = connection.attach_sender(Some(&format!("/exchanges/{name}"))).await?;
                Ok(Self::Amqp10 { connection, link })
            }
            Protocol::Mqtt => {
                Ok(Self::Mqtt { connection: endpoint.connect_mqtt(Default::default()).await?, topic: name })
            }
        }
    }

    /// Publishes a number, and waits for its confirm. After an error, the message may or may not be stored.
    pub async fn publish(&mut self, number: u64) -> Result<()> {
        match self {
            Self::Amqp { publisher, exchange } => {
                publisher.send(exchange, number..number + 1).await?;
                publisher.wait_for_confirms().await
            }
            Self::Amqp10 { connection, link } => {
                amqp10::send_numbers(connection, *link, number..number + 1);
                amqp10::expect_accepted(connection, 1).await
            }
            Self::Mqtt { connection, topic } => {
                let message = Publish::new(topic.clone(), number.to_string(), Qos::AtLeastOnce);
                let code = mqtt::publish(connection, message).await?;

                ensure!(!code.is_error(), "{code}");
                Ok(())
            }
        }
    }
}
