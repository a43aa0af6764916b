//! Connects the AMQP and MQTT clients of a trial. After any error, such a client drops its connection and uses the next node.

use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// Time without an answer after which a client leaves its node. It is longer than an election.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before each new connection.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// A connection has failed or timed out. Faults make that normal, so the cause is not kept.
pub(crate) struct Interrupted;

impl<E: std::error::Error> From<E> for Interrupted {
    fn from(_: E) -> Self {
        Self
    }
}

/// Connects to the nodes in turn.
pub(crate) struct Connector<'a> {
    pub(crate) addresses: &'a [String],
    pub(crate) next: usize,
}

impl Connector<'_> {
    pub(crate) async fn next_socket(&mut self) -> Result<TcpStream, Interrupted> {
        sleep(RECONNECT_DELAY).await;

        let address = self.addresses.iter().cycle().nth(self.next).ok_or(Interrupted)?;
        self.next = (self.next + 1) % self.addresses.len();

        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }
}

pub(crate) async fn in_time<T, E: std::error::Error>(
    request: impl Future<Output = Result<T, E>>,
) -> Result<T, Interrupted> {
    Ok(timeout(REPLY_TIMEOUT, request).await??)
}
