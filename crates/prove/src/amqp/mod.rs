//! The clients of `quorate prove --protocol amqp`.
//!
//! They behave like an application that was written for RabbitMQ. The topics and queues are created and read back over gRPC.

mod consumers;
mod publisher;

pub(crate) use consumers::{consume, work};
pub(crate) use publisher::publish;

use crate::connector::{Connector, Interrupted, REPLY_TIMEOUT, in_time};
use quorate_amqp::client::ConnectOptions;
use tokio::net::TcpStream;

type Client = quorate_amqp::client::Client<TcpStream>;

/// The only channel of each connection.
const CHANNEL: u16 = 1;

/// Encoded properties of which none is set.
const NO_PROPERTIES: &[u8] = &[0, 0];

/// Connects to the next node and opens [`CHANNEL`].
async fn connect(connector: &mut Connector<'_>) -> Result<Client, Interrupted> {
    let mut client =
        in_time(Client::connect(connector.next_socket().await?, ConnectOptions::default())).await?;

    in_time(client.open_channel(CHANNEL)).await?;
    Ok(client)
}
