//! An in-memory network for the test cluster.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use quorate_types::NodeId;
use quorate_wire::{APPEND_MARKER, ChannelOptions, Connection, Dial, Socket, node_channel};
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

/// Connects clients to listeners by node ID.
#[derive(Clone, Default)]
pub struct MemoryNetwork {
    listeners: Arc<Mutex<BTreeMap<NodeId, UnboundedSender<io::Result<Connection>>>>>,
    is_slow: bool,
    /// Connections to this node are slow, even in a fast network.
    slow_node: Option<NodeId>,
    swallows_appends: bool,
}

impl MemoryNetwork {
    /// A network in which each connection carries 1 MB/s to its listener.
    pub fn slow() -> Self {
        Self { is_slow: true, ..Self::default() }
    }

    /// A network in which only the connections to `node` are slow.
    pub fn slow_towards(node: u64) -> Self {
        Self { slow_node: Some(NodeId::new(node)), ..Self::default() }
    }

    /// A network in which an append connection completes its handshake, and then never answers.
    pub fn swallowing_appends() -> Self {
        Self { swallows_appends: true, ..Self::default() }
    }

    /// Listens as a node, replacing any previous listener.
    pub fn listen(&self, node: NodeId) -> BoxStream<'static, io::Result<Connection>> {
        let (listener, connections) = unbounded_channel();
        self.listeners.lock().insert(node, listener);
        futures::stream::unfold(connections, |mut connections| async move {
            connections.recv().await.map(|connection| (connection, connections))
        })
        .boxed()
    }

    pub fn close(&self, node: NodeId) {
        self.listeners.lock().remove(&node);
    }

    pub fn channel(&self, node: u64) -> Channel {
        node_channel(Arc::new(self.clone()), NodeId::new(node), &ChannelOptions::peer())
    }

    fn dial(&self, node: NodeId) -> io::Result<DuplexStream> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let listeners = self.listeners.lock();
        let listener = listeners.get(&node).ok_or_else(refused)?;
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        let from = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        listener.send(Ok(Connection::new(far, from))).map_err(|_| refused())?;
        let is_slow = self.is_slow || self.slow_node == Some(node);
        Ok(if is_slow { throttle(near) } else { near })
    }
}

/// Returns a stream that leads to `stream`, unless it turns out to be an append connection. It then receives one empty frame and
/// nothing else.
fn swallow_appends(mut stream: DuplexStream) -> DuplexStream {
    let (near, mut far) = tokio::io::duplex(BUFFER_BYTES);

    tokio::spawn(async move {
        let first_byte = far.read_u8().await?;
        if first_byte == APPEND_MARKER {
            far.write_u32(0).await?;
            return tokio::io::copy(&mut far, &mut tokio::io::sink()).await.map(drop);
        }

        stream.write_u8(first_byte).await?;
        tokio::io::copy_bidirectional(&mut far, &mut stream).await.map(drop)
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

impl Dial for MemoryNetwork {
    fn open(&self, node: NodeId) -> BoxFuture<'static, io::Result<Socket>> {
        let hub = self.clone();

        Box::pin(async move {
            let stream = hub.dial(node)?;
            Ok(Box::pin(if hub.swallows_appends { swallow_appends(stream) } else { stream }) as Socket)
        })
    }

    fn probe(&self, node: NodeId) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move { self.dial(node).map(drop) })
    }
}
