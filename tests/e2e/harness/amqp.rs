//! AMQP clients of a cluster.

use super::{Cluster, WAIT_TIMEOUT};
use anyhow::{Result, bail};
use bytes::Bytes;
use quorate_amqp::client::{Client, ConnectOptions, Delivery, Event, Unconfirmed};
use quorate_amqp::codec::method::{BasicPublish, ConfirmSelect, ExchangeDeclare, QueueDeclare};
use std::ops::Range;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub const CHANNEL: u16 = 1;

/// A content type, two headers and a delivery mode. The headers are not sorted, and one is an integer of one byte. A
/// server that decoded and encoded them again would change these bytes.
pub const PROPERTIES: &[u8] =
    b"\xB0\x00\x0Atext/plain\x00\x00\x00\x12\x01zb\x07\x06regionS\x00\x00\x00\x02eu\x02";

pub type Connection = Client<TcpStream>;

/// A connection that publishes numbers with confirms.
pub struct Publisher {
    pub connection: Connection,
    unconfirmed: Unconfirmed<()>,
}

impl Publisher {
    pub async fn new(mut connection: Connection) -> Result<Self> {
        connection.call(CHANNEL, ConfirmSelect::default()).await?;
        Ok(Self { connection, unconfirmed: Unconfirmed::default() })
    }

    pub async fn send(&mut self, exchange: &str, numbers: Range<u64>) -> Result<()> {
        self.send_bodies(exchange, numbers.map(|number| number.to_string().into())).await
    }

    pub async fn send_bodies(&mut self, exchange: &str, bodies: impl Iterator<Item = Bytes>) -> Result<()> {
        let method =
            BasicPublish { exchange: exchange.as_bytes(), routing_key: b"order.new", ..Default::default() };
        for body in bodies {
            self.connection.publish(CHANNEL, method, PROPERTIES, &body);
            self.unconfirmed.push(());
        }

        Ok(self.connection.flush().await?)
    }

    pub async fn wait_for_confirms(&mut self) -> Result<()> {
        while !self.unconfirmed.is_empty() {
            match timeout(WAIT_TIMEOUT, self.connection.next_event()).await?? {
                Event::Confirm(confirm) if confirm.is_ack => drop(self.unconfirmed.resolve(confirm)),
                other => bail!("expected an ack, got {other:?}"),
            }
        }
        Ok(())
    }
}

/// Connects to the node with this index, and opens [`CHANNEL`].
pub async fn connect(cluster: &Cluster, node: usize, options: ConnectOptions<'_>) -> Result<Connection> {
    let socket = TcpStream::connect(cluster.nodes[node].amqp_address()).await?;

    let mut connection = Client::connect(socket, options).await?;
    connection.open_channel(CHANNEL).await?;
    Ok(connection)
}

pub async fn next_delivery(consumer: &mut Connection) -> Result<Delivery> {
    match timeout(WAIT_TIMEOUT, consumer.next_event()).await?? {
        Event::Delivery(delivery) => Ok(delivery),
        other => bail!("expected a delivery, got {other:?}"),
    }
}

/// Checks that the next deliveries are these numbers, each for the first time and exactly as it was published.
pub async fn expect_orders(consumer: &mut Connection, numbers: Range<u64>) -> Result<()> {
    for number in numbers {
        let delivery = next_delivery(consumer).await?;

        assert!(!delivery.redelivered, "{delivery:?}");
        assert_eq!(delivery.message.body, number.to_string());
        assert_eq!(delivery.message.exchange, "shop");
        assert_eq!(delivery.message.routing_key, "order.new");
        assert_eq!(delivery.message.properties, PROPERTIES);
    }
    Ok(())
}

pub fn exchange(name: &str) -> ExchangeDeclare<'_> {
    ExchangeDeclare { exchange: name.as_bytes(), kind: b"topic", durable: true, ..Default::default() }
}

pub fn queue(name: &str) -> QueueDeclare<'_> {
    QueueDeclare { queue: name.as_bytes(), durable: true, ..Default::default() }
}
