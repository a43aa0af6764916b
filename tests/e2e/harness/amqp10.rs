//! AMQP 1.0 clients of a cluster.

use super::{Node, WAIT_TIMEOUT};
use anyhow::{Result, bail, ensure};
use quorate_amqp10::client::{Client, ConnectOptions, Delivery, Event, LinkHandle, Message, Verdict};
use std::ops::Range;
use tokio::net::TcpStream;
use tokio::time::timeout;

pub type Connection = Client<TcpStream>;

pub async fn connect(node: &Node, options: ConnectOptions<'_>) -> Result<Connection> {
    let socket = TcpStream::connect(node.amqp_address()).await?;
    socket.set_nodelay(true)?;

    Ok(Client::connect(socket, options).await?)
}

pub async fn next_event(connection: &mut Connection) -> Result<Event> {
    Ok(timeout(WAIT_TIMEOUT, connection.next_event()).await??)
}

/// Buffers one message for each number.
pub fn send_numbers(connection: &mut Connection, sender: LinkHandle, numbers: Range<u64>) {
    for number in numbers {
        connection.send(sender, Message::new(number.to_string().as_bytes()).encode());
    }
}

/// Checks that the next `count` events accept messages.
pub async fn expect_accepted(connection: &mut Connection, count: u64) -> Result<()> {
    for _ in 0..count {
        let event = next_event(connection).await?;
        ensure!(matches!(event, Event::Outcome { verdict: Verdict::Accepted, .. }), "{event:?}");
    }
    Ok(())
}

/// Returns the messages that one drain delivers, and leaves them unsettled.
pub async fn drain(connection: &mut Connection, receiver: LinkHandle, credit: u32) -> Result<Vec<Delivery>> {
    let mut deliveries = Vec::new();
    connection.drain(receiver, credit);

    loop {
        match next_event(connection).await? {
            Event::Delivery(delivery) => deliveries.push(delivery),
            Event::Drained(_) => return Ok(deliveries),
            other => bail!("expected a delivery, got {other:?}"),
        }
    }
}

/// Checks that the deliveries are exactly these numbers, each for the first time.
pub fn check_numbers(deliveries: &[Delivery], numbers: Range<u64>) -> Result<()> {
    ensure!(deliveries.len() == numbers.clone().count(), "{} deliveries for {numbers:?}", deliveries.len());

    for (delivery, number) in deliveries.iter().zip(numbers) {
        let message = delivery.message()?;
        ensure!(
            message.header.first_acquirer && message.data() == number.to_string().as_bytes(),
            "{delivery:?}"
        );
    }
    Ok(())
}
