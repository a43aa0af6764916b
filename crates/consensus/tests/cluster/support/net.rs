//! An in-memory network for the test cluster.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use quorate_wire::{AddressError, ChannelOptions, Connect, Connection, channel};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::transport::Channel;

/// Buffer size of a connection in each direction.
const BUFFER_BYTES: usize = 256 << 10;

/// Connects clients to listeners by address.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    listeners: Arc<Mutex<BTreeMap<String, UnboundedSender<io::Result<Connection>>>>>,
    is_slow: bool,
    /// Connections to this address are slow, even in a fast network.
    slow_address: Option<String>,
    swallows_appends: bool,
}

impl MemoryNetwork {
    /// A network in which each connection carries 1 MB/s to its listener.
    pub fn slow() -> Self {
        Self { is_slow: true, ..Self::default() }
    }

    /// A network in which only the connections to `address` are slow.
    pub fn slow_towards(address: String) -> Self {
        Self { slow_address: Some(address), ..Self::default() }
    }

    /// A network in which an append connection completes its handshake, and then never answers.
    pub fn swallowing_appends() -> Self {
        Self { swallows_appends: true, ..Self::default() }
    }

    /// Listens on an address, replacing any previous listener.
    pub fn listen(&self, address: &str) -> BoxStream<'static, io::Result<Connection>> {
        let (listener, connections) = unbounded_channel();
        self.listeners.lock().insert(address.to_owned(), listener);
        futures::stream::unfold(connections, |mut connections| async move {
            connections.recv().await.map(|connection| (connection, connections))
        })
        .boxed()
    }

    pub fn close(&self, address: &str) {
        self.listeners.lock().remove(address);
    }

    fn dial(&self, address: &str) -> io::Result<DuplexStream> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let listeners = self.listeners.lock();
        let listener = listeners.get(address).ok_or_else(refused)?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        listener.send(Ok(Connection::new(far, from))).map_err(|_| refused())?;
        let is_slow = self.is_slow || self.slow_address.as_deref() == Some(address);
        Ok(if is_slow { throttle(near) } else { near })
    }
}

/// Returns a stream that receives one empty frame and nothing else.
fn accept_and_ignore() -> DuplexStream {
    let (near, mut far) = tokio::io::duplex(BUFFER_BYTES);

    tokio::spawn(async move {
        far.write_u32(0).await?;
        tokio::io::copy(&mut far, &mut tokio::io::sink()).await
    });
    near
}

/// Returns a stream whose writes reach `stream` at one byte per microsecond.
fn throttle(stream: DuplexStream) -> DuplexStream {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let (mut requests, mut to_client) = tokio::io::split(far);
    let (mut responses, mut to_listener) = tokio::io::split(stream);

    tokio::spawn(async move { tokio::io::copy(&mut responses, &mut to_client).await });
    tokio::spawn(async move {
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = requests.read(&mut buffer).await? {
            tokio::time::sleep(Duration::from_micros(count as u64)).await;
            to_listener.write_all(&buffer[..count]).await?;
        }
        to_listener.shutdown().await
    });

    near
}

impl Connect for MemoryNetwork {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        let (hub, to) = (self.clone(), address.to_owned());
        channel(address, options, move |_| std::future::ready(hub.dial(&to)))
    }

    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<quorate_wire::Socket>> {
        let stream = if self.swallows_appends { Ok(accept_and_ignore()) } else { self.dial(address) };
        quorate_wire::open(address, |_| std::future::ready(stream))
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { self.dial(address).map(drop) })
    }
}
