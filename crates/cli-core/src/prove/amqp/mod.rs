//! The clients of `quorate prove --protocol amqp`.
//!
//! They behave like an application that was written for RabbitMQ. After any error a client drops its connection and
//! connects to the next node. The topics and queues are created and read back over gRPC.

mod consumers;
mod publisher;

pub(super) use consumers::{consume, work};
pub(super) use publisher::publish;

use quorate_amqp::client::{ClientError, ConnectOptions};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

type Client = quorate_amqp::client::Client<TcpStream>;

/// The only channel of each connection.
const CHANNEL: u16 = 1;

/// Encoded properties of which none is set.
const NO_PROPERTIES: &[u8] = &[0, 0];

/// Time without an answer after which a client leaves its node. It is longer than an election.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before each new connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// A connection has failed or timed out. Faults make that normal, so the cause is not kept.
struct Interrupted;

impl From<ClientError> for Interrupted {
    fn from(_: ClientError) -> Self {
        Self
    }
}

/// Connects to the nodes in turn.
struct Connector<'a> {
    addresses: &'a [String],
    next: usize,
}

impl Connector<'_> {
    /// Connects to the next node and opens [`CHANNEL`].
    async fn connect(&mut self) -> Result<Client, Interrupted> {
        sleep(RECONNECT_DELAY).await;

        let address = self.addresses.iter().cycle().nth(self.next).ok_or(Interrupted)?;
        self.next = (self.next + 1) % self.addresses.len();

        let socket = TcpStream::connect(address).await.map_err(|_| Interrupted)?;
        socket.set_nodelay(true).map_err(|_| Interrupted)?;

        let mut client = in_time(Client::connect(socket, ConnectOptions::default())).await?;
        in_time(client.open_channel(CHANNEL)).await?;
        Ok(client)
    }
}

async fn in_time<T>(request: impl Future<Output = Result<T, ClientError>>) -> Result<T, Interrupted> {
    Ok(timeout(REPLY_TIMEOUT, request).await.map_err(|_| Interrupted)??)
}
