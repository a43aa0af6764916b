//! A network in memory, so that tests can run on simulated time. A proxy in it simulates a slow link, a node at its connection
//! limit, or a stopped process.

use crate::fake::FakeNode;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::BoxFuture;
use quorate_client::{Client, ClientOptions};
use quorate_types::Entropy;
use quorate_wire::{AddressError, ChannelOptions, Connect, Connection, Socket, channel};
use std::future::ready;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::transport::Channel;

/// The buffer of a connection in each direction, about that of a socket.
const BUFFER_BYTES: usize = 64 << 10;

/// One address of a fake node. It passes everything on until a test disturbs it.
#[derive(Clone)]
pub(crate) struct Proxy {
    node: UnboundedSender<Connection>,
    paused: Arc<watch::Sender<bool>>,
    is_full: Arc<AtomicBool>,
    /// Delay for each 4 KiB that is sent to the node.
    uplink: Duration,
}

impl Proxy {
    /// Starts to serve `fake`.
    pub(crate) fn of(fake: &FakeNode) -> Self {
        let (node, connections) = unbounded();
        fake.serve_connections(connections.map(Ok).boxed());

        Self { node, paused: Arc::default(), is_full: Arc::default(), uplink: Duration::ZERO }
    }

    /// Delays each 4 KiB to the node by `uplink`.
    pub(crate) fn with_delay(self, uplink: Duration) -> Self {
        Self { uplink, ..self }
    }

    /// Closes all further connections immediately, like a node at its connection limit.
    pub(crate) fn refuse_connections(&self) {
        self.is_full.store(true, Ordering::Relaxed);
    }

    /// Stops forwarding data but keeps accepting connections, like a stopped process.
    pub(crate) fn pause(&self) {
        self.paused.send_replace(true);
    }

    fn connect(&self) -> DuplexStream {
        let (near, client) = duplex(BUFFER_BYTES);
        if self.is_full.load(Ordering::Relaxed) {
            return near;
        }

        let (server, far) = duplex(BUFFER_BYTES);
        self.node.unbounded_send(Connection::new(far, (Ipv4Addr::LOCALHOST, 1).into())).unwrap();

        let (from_client, to_client) = split(client);
        let (from_server, to_server) = split(server);
        tokio::spawn(forward(from_client, to_server, self.paused.subscribe(), self.uplink));
        tokio::spawn(forward(from_server, to_client, self.paused.subscribe(), Duration::ZERO));
        near
    }
}

/// Creates a client that knows these addresses, and starts with the first.
pub(crate) fn client_through(proxies: &[Proxy], options: ClientOptions) -> Client {
    let addresses = Vec::from_iter((0..proxies.len()).map(address));
    let network = Network(proxies.to_vec());

    Client::new(
        &addresses,
        ClientOptions { connect: Arc::new(network), entropy: Arc::new(FirstNode), ..options },
    )
    .unwrap()
}

fn address(index: usize) -> String {
    format!("node-{index}:7411")
}

struct Network(Vec<Proxy>);

impl Network {
    fn proxy_at(&self, wanted: &str) -> Proxy {
        self.0[(0..self.0.len()).find(|index| address(*index) == wanted).unwrap()].clone()
    }
}

impl Connect for Network {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        let proxy = self.proxy_at(address);
        channel(address, options, move |_| ready(io::Result::Ok(proxy.connect())))
    }

    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>> {
        let stream = self.proxy_at(address).connect();
        quorate_wire::open(address, |_| ready(Ok(stream)))
    }

    fn probe<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(ready(Ok(())))
    }
}

/// Entropy that makes the client choose the first node of its list.
#[derive(Debug)]
struct FirstNode;

impl Entropy for FirstNode {
    fn next_u64(&self) -> u64 {
        0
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
            break;
        }
    }
    drop(to.shutdown().await);
}
