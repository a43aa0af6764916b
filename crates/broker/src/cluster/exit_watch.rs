//! Notices at once when the process of another node ends.
//!
//! A node keeps a connection to each other node, and sends only its ID on it. When the other process ends, its kernel closes the
//! connection in order, and then refuses new ones. A firewall can reset or refuse a connection, but it does not close one in order.

use super::health::{EXIT_GRACE, Health, PORT_CHECK_TIME_MAX};
use quorate_types::NodeId;
use quorate_wire::{Connection, Dial, EXIT_WATCH_MARKER, Socket, closes_its_port};
use std::io::{self, ErrorKind};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// The watched node writes one byte at this interval, so that both ends notice a connection that is only half open.
const PULSE_INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for the first bytes of a new connection.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Watches the successive processes of `peer` on behalf of the node `me`. Never returns.
pub(crate) async fn watch(dial: &dyn Dial, health: &Health, me: NodeId, peer: NodeId) {
    loop {
        if wait_for_close(dial, me, peer).await.is_ok()
            && timeout(PORT_CHECK_TIME_MAX, closes_its_port(dial, peer)).await == Ok(true)
        {
            tracing::info!(node = %peer, "the process of a node seems to have ended");
            health.record_exit(peer);

            // From then on, this node's report names the exit.
            sleep(EXIT_GRACE).await;
            health.announce();
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Serves the connection of a watching node. Returns that node when the connection has ended.
pub(crate) async fn serve(mut connection: Connection) -> io::Result<NodeId> {
    let watcher = timeout(GREETING_TIMEOUT, connection.read_u64()).await??;

    while connection.write_u8(EXIT_WATCH_MARKER).await.is_ok() && connection.flush().await.is_ok() {
        if timeout(PULSE_INTERVAL, connection.read_u8()).await.is_ok() {
            break;
        }
    }
    Ok(NodeId::new(watcher))
}

/// Succeeds if a node has accepted a connection, and has later closed it in order.
async fn wait_for_close(dial: &dyn Dial, me: NodeId, peer: NodeId) -> io::Result<()> {
    let mut socket = open(dial, me, peer).await?;

    loop {
        // A silent connection is kept until another works, because a frozen process may still be killed.
        let replacement = async {
            sleep(2 * PULSE_INTERVAL).await;
            open(dial, me, peer).await
        };

        tokio::select! {
            biased;
            read = socket.read_u8() => match read {
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
                Err(error) => return Err(error),
            },
            opened = replacement => socket = opened.unwrap_or(socket),
        }
    }
}

async fn open(dial: &dyn Dial, me: NodeId, peer: NodeId) -> io::Result<Socket> {
    let mut socket = dial.open(peer).await?;
    socket.write_all(&[&[EXIT_WATCH_MARKER][..], &me.get().to_be_bytes()].concat()).await?;
    socket.flush().await?;

    timeout(GREETING_TIMEOUT, socket.read_u8()).await??;
    Ok(socket)
}
