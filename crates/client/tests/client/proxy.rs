//! A TCP proxy that simulates a slow link, a node at its connection limit, or a stopped process.

use quorate_types::Entropy;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;

/// Entropy that makes the client choose the first node of its list.
#[derive(Debug)]
pub(crate) struct FirstNode;

impl Entropy for FirstNode {
    fn next_u64(&self) -> u64 {
        0
    }
}

#[derive(Default)]
pub(crate) struct Proxy {
    paused: watch::Sender<bool>,
    full: Arc<AtomicBool>,
    /// Delay for each 4 KiB that is sent to the node.
    uplink: Duration,
}

impl Proxy {
    /// Creates a proxy that delays each 4 KiB to the node by `uplink`.
    pub(crate) fn slow(uplink: Duration) -> Self {
        Self { uplink, ..Self::default() }
    }

    /// Starts forwarding to `node`, and returns the proxy's address.
    pub(crate) async fn serve(&self, node: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (paused, uplink) = (self.paused.subscribe(), self.uplink);
        let full = Arc::clone(&self.full);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                if full.load(Ordering::Relaxed) {
                    continue;
                }
                let server = TcpStream::connect(&node).await.unwrap();
                let (from_client, to_client) = client.into_split();
                let (from_server, to_server) = server.into_split();
                tokio::spawn(forward(from_client, to_server, paused.clone(), uplink));
                tokio::spawn(forward(from_server, to_client, paused.clone(), Duration::ZERO));
            }
        });
        address
    }

    /// Closes all further connections immediately, like a node at its connection limit.
    pub(crate) fn refuse_connections(&self) {
        self.full.store(true, Ordering::Relaxed);
    }

    /// Stops forwarding data but keeps accepting connections, like a stopped process.
    pub(crate) fn pause(&self) {
        self.paused.send_replace(true);
    }
}

async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut paused: watch::Receiver<bool>,
    delay: Duration,
) {
    let mut buffer = [0; 4096];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        if !delay.is_zero() {
            sleep(delay).await;
        }
        if paused.wait_for(|paused| !paused).await.is_err() || to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}
