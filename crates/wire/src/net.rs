//! The traits through which nodes and clients open and accept connections, and their HTTP/2 settings.
//!
//! Production uses TCP, plain ([`crate::TcpNet`]) or with TLS ([`crate::TlsNet`]); the simulator supplies its own
//! network. Nodes and the client library open sockets in no other way.

use crate::limits::{CONNECTION_WINDOW_BYTES, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT, STREAM_WINDOW_BYTES};
use crate::tls::CertifiedNames;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::Uri;
use hyper_util::rt::TokioIo;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tonic::transport::server::{Connected, Server};
use tonic::transport::{Channel, Endpoint};

/// Opens outgoing connections.
pub trait Connect: Send + Sync + 'static {
    /// Creates a channel to `host:port`. The channel connects on first use and reconnects after a failure. Calls fail
    /// immediately while it cannot connect. Channels are cheap to clone: create one per peer and keep it.
    ///
    /// # Errors
    /// [`AddressError`] if the address is not `host:port`.
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError>;

    /// Opens one connection to `host:port`, for a protocol other than HTTP/2. It has no time limit.
    ///
    /// # Errors
    /// The address is invalid, or the connection or its TLS handshake has failed.
    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>>;

    /// Checks whether a process listens on `host:port`, by connecting and disconnecting.
    ///
    /// # Errors
    /// The connection error. [`io::ErrorKind::ConnectionRefused`] means that the host is up but the port is closed.
    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>>;

    /// Looks up the addresses of `host:port`, for a caller that must check them before it connects.
    ///
    /// # Errors
    /// The name does not resolve.
    fn resolve(&self, address: String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { Ok(tokio::net::lookup_host(address).await?.collect()) })
    }
}

/// Accepts incoming connections.
pub trait Listen: Send + Sync + 'static {
    /// Binds `host:port`. Port 0 selects a free port.
    ///
    /// # Errors
    /// The returned future fails if the port is in use or the host is not local.
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Listener>>;
}

/// A bound address and its incoming connections.
pub struct Listener {
    /// The local address, with the port that was actually bound.
    pub address: SocketAddr,
    /// Accepted connections. The stream never ends. Dropping it closes the port.
    pub incoming: BoxStream<'static, io::Result<Connection>>,
}

/// A string is not a valid `host:port` address.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{address:?} is not an address: use host:port, for example 10.0.0.1:7411 or node-1.example:7411")]
pub struct AddressError {
    /// The invalid string.
    pub address: String,
}

/// Timeouts and flow control settings of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChannelOptions {
    /// How long connecting to an address may take. [`crate::Dial`] has limits of its own.
    pub connect_timeout: Duration,
    /// A ping is sent after this long without any incoming data.
    pub keep_alive_interval: Duration,
    /// The connection is closed if a ping is not answered within this time. Otherwise a channel would keep using a dead
    /// connection until the kernel times it out, many minutes later.
    pub keep_alive_timeout: Duration,
    /// Whether to send pings while no call is in progress. If not, a dead connection may be detected only when it is
    /// next used, after a timeout.
    pub keep_alive_while_idle: bool,
    /// HTTP/2 flow control window of one stream: the number of bytes that may be sent but not yet read.
    pub stream_window_bytes: u32,
    /// HTTP/2 flow control window of the connection.
    pub connection_window_bytes: u32,
    /// The channel carries client calls that this node proxies to another node. See [`PeerUse`].
    pub is_proxy: bool,
}

impl ChannelOptions {
    /// Settings for clients. The timeouts are long enough for intercontinental links.
    pub const fn client() -> Self {
        Self {
            connect_timeout: Duration::from_secs(3),
            keep_alive_interval: KEEP_ALIVE_INTERVAL,
            keep_alive_timeout: KEEP_ALIVE_TIMEOUT,
            keep_alive_while_idle: true,
            is_proxy: false,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            connection_window_bytes: CONNECTION_WINDOW_BYTES,
        }
    }

    /// Settings for connections between nodes, which detect a dead peer within 3.5 s while a call is in progress.
    ///
    /// Any incoming data postpones the next ping, so a connection that carries a heartbeat every second sends no pings.
    /// A follower also keeps idle connections, in case it has to request votes. It sends no pings on them: the server's
    /// pings and the kernel's TCP keepalive detect a failure.
    pub const fn peer() -> Self {
        Self {
            keep_alive_interval: Duration::from_millis(1_500),
            keep_alive_timeout: Duration::from_secs(2),
            keep_alive_while_idle: false,
            ..Self::client()
        }
    }

    /// Adapts these settings to what the connection carries. A ping waits behind the bulk data that is already in the
    /// socket's buffer, so it gets more time.
    #[must_use]
    pub fn for_traffic(&self, traffic: Traffic) -> Self {
        match traffic {
            Traffic::Control => self.clone(),
            Traffic::Bulk => Self { keep_alive_timeout: 3 * self.keep_alive_timeout, ..self.clone() },
        }
    }

    /// Settings for client calls that a node proxies to another node.
    ///
    /// The connection's window is the largest that HTTP/2 allows, so that streams whose clients do not read cannot use
    /// it up and block the other streams. The stream window is small, because the node buffers that much for each such
    /// client.
    pub const fn proxy() -> Self {
        Self {
            stream_window_bytes: 256 << 10,
            connection_window_bytes: (1 << 31) - 1,
            is_proxy: true,
            ..Self::peer()
        }
    }
}

/// The kind of traffic between two nodes. Each kind has its own connections, so that a heartbeat never waits behind a
/// large message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Small calls, such as heartbeats and votes.
    Control,
    /// Payloads, log entries and snapshots.
    Bulk,
}

/// The first byte of a connection that carries proxied calls. HTTP/2 itself always starts with `P`.
const PROXY_MARKER: u8 = 1;

/// The first byte of a relayed AMQP or MQTT connection.
pub const RELAY_MARKER: u8 = 2;

/// The first byte of a connection that carries the log entries of one Raft group.
pub const APPEND_MARKER: u8 = 3;

/// The first byte of a connection whose end tells a node that another may have exited.
pub const EXIT_WATCH_MARKER: u8 = 4;

/// The first byte of a [`crate::peer::Hello`]. A node's connection begins with one, before any of the other markers.
pub const HELLO_MARKER: u8 = 5;

/// The purpose of a connection from another node to the peer port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerUse {
    /// The node's own calls, such as Raft requests.
    OwnCalls,
    /// The log entries of one Raft group, in [frames](crate::framed).
    Append,
    /// No content. The other node waits for the end of this process.
    ExitWatch,
    /// The gRPC calls of one user.
    Proxy,
    /// One AMQP or MQTT connection. It starts with a [`crate::peer::Handover`].
    Relay,
}

/// Maximum size of an incoming HTTP/2 frame. With the default of 16 KiB, a 4 MiB entry would cost 256 system calls and
/// as many task wake-ups on each side. With larger frames, one message would delay the others on its connection for too
/// long.
const FRAME_BYTES_MAX: u32 = 1 << 20;

/// Creates a gRPC server builder that allows `streams_max` concurrent streams on each connection. The message size
/// limit ([`crate::CLIENT_BYTES_MAX`], [`crate::PEER_BYTES_MAX`]) must be set on each service separately.
pub fn server(streams_max: u32) -> Server {
    Server::builder()
        .max_concurrent_streams(streams_max)
        // While a node is paused, the heartbeats of all its groups time out. By default, 20 of them close the connection.
        .http2_max_pending_accept_reset_streams(Some(streams_max as usize))
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
}

/// Opens a connection with `dial`. Every implementation of [`Connect`] uses this.
pub fn open<S, F>(address: &str, dial: impl FnOnce(Uri) -> F) -> BoxFuture<'static, io::Result<Socket>>
where
    S: Io + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    let dialing = format!("http://{address}").parse().map(dial).map_err(io::Error::other);

    Box::pin(async move { Ok(Box::pin(dialing?.await?) as Socket) })
}

/// Creates a channel that opens its connections with `dial`. Every implementation of [`Connect`] uses this.
///
/// # Errors
/// [`AddressError`] when the address is not `host:port`.
pub fn channel<S, F>(
    address: &str,
    options: &ChannelOptions,
    dial: impl Fn(Uri) -> F + Send + 'static,
) -> Result<Channel, AddressError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    Ok(lazy_channel(&endpoint(address, options)?, options, dial))
}

pub(crate) fn lazy_channel<S, F>(
    endpoint: &Endpoint,
    options: &ChannelOptions,
    dial: impl Fn(Uri) -> F + Send + 'static,
) -> Channel
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    let is_proxy = options.is_proxy;
    let connect = move |uri| {
        let dialing = dial(uri);
        async move {
            let mut socket = dialing.await?;
            if is_proxy {
                socket.write_u8(PROXY_MARKER).await?;
            }
            io::Result::Ok(TokioIo::new(socket))
        }
    };
    endpoint.connect_with_connector_lazy(tower::service_fn(connect))
}

/// Checks the address and applies the options.
fn endpoint(address: &str, options: &ChannelOptions) -> Result<Endpoint, AddressError> {
    let invalid = || AddressError { address: address.to_owned() };
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    if host.is_empty() || host.contains('/') || port.parse::<u16>().is_err() {
        return Err(invalid());
    }
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| invalid())?;
    Ok(configure(endpoint, options).connect_timeout(options.connect_timeout))
}

/// Applies the options of HTTP/2.
pub(crate) fn configure(endpoint: Endpoint, options: &ChannelOptions) -> Endpoint {
    endpoint
        .http2_keep_alive_interval(options.keep_alive_interval)
        .keep_alive_timeout(options.keep_alive_timeout)
        .keep_alive_while_idle(options.keep_alive_while_idle)
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(options.stream_window_bytes)
        .initial_connection_window_size(options.connection_window_bytes)
}

/// A stream of bytes in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Io for T {}

/// A connection on a real or simulated network.
pub type Socket = Pin<Box<dyn Io>>;

/// An accepted connection, on a real or simulated network.
pub struct Connection {
    /// Buffers one byte for [`Self::peek`]. All other reads bypass the buffer.
    io: BufReader<Socket>,
    info: ConnectionInfo,
    meter: Option<Arc<dyn ReadMeter>>,
}

/// Counts and limits the bytes that are read from a [`Connection`].
pub trait ReadMeter: Send + Sync {
    /// Called before each read.
    ///
    /// # Errors
    /// The error with which the read must fail.
    fn allow_read(&self) -> io::Result<()>;

    /// Called after each successful read.
    fn record_read(&self, bytes: usize);
}

/// Describes the client of a connection. Every request has this in its extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// The client's address.
    pub remote: SocketAddr,
    /// The names in the client's certificate, if it presented a valid one.
    pub certified: Option<Arc<CertifiedNames>>,
}

impl ConnectionInfo {
    /// The address that identifies the client for per-address limits. For IPv6 it is the /64 prefix, because
    /// one host can use every address in that prefix.
    pub fn source(&self) -> IpAddr {
        match self.remote.ip().to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address @ IpAddr::V4(_) => address,
        }
    }
}

impl Connection {
    /// Wraps a connection from `remote`. A port on `[::]` or a proxy can report an IPv4 client as `::ffff:a.b.c.d`. Its address is
    /// converted here, so that every limit, list and log sees IPv4.
    pub fn new(io: impl AsyncRead + AsyncWrite + Send + 'static, mut remote: SocketAddr) -> Self {
        remote.set_ip(remote.ip().to_canonical());
        let info = ConnectionInfo { remote, certified: None };
        Self { io: BufReader::with_capacity(1, Box::pin(io)), info, meter: None }
    }

    /// Wraps this connection in a new one that reports its reads to `meter`.
    ///
    /// Drops [`ConnectionInfo::certified`]. A TLS handshake on the new connection sets it again.
    #[must_use]
    pub fn metered(self, meter: Arc<dyn ReadMeter>) -> Self {
        let remote = self.info.remote;
        Self { meter: Some(meter), ..Self::new(self, remote) }
    }

    /// Passes all reads and writes through the socket that `layer` builds around this connection.
    #[must_use]
    pub fn wrap(self, layer: impl FnOnce(Socket) -> Socket) -> Self {
        let info = self.info.clone();
        Self { io: BufReader::with_capacity(1, layer(Box::pin(self))), info, meter: None }
    }

    /// Waits for the next byte and returns it without consuming it.
    ///
    /// # Errors
    /// The connection failed or was closed.
    pub async fn peek(&mut self) -> io::Result<u8> {
        self.io.fill_buf().await?.first().copied().ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Waits for the first byte after the hello of a connection to the peer port. Call it once.
    ///
    /// # Errors
    /// The connection failed or was closed before its first byte.
    pub async fn read_peer_use(&mut self) -> io::Result<PeerUse> {
        let peer_use = match self.peek().await? {
            PROXY_MARKER => PeerUse::Proxy,
            APPEND_MARKER => PeerUse::Append,
            RELAY_MARKER => PeerUse::Relay,
            EXIT_WATCH_MARKER => PeerUse::ExitWatch,
            _ => return Ok(PeerUse::OwnCalls),
        };

        self.read_u8().await?;
        Ok(peer_use)
    }

    /// Records the names from the client's verified certificate.
    #[must_use]
    pub(crate) fn with_certified_names(mut self, names: Option<CertifiedNames>) -> Self {
        self.info.certified = names.map(Arc::new);
        self
    }

    /// The client of this connection.
    pub fn info(&self) -> &ConnectionInfo {
        &self.info
    }
}

impl Connected for Connection {
    type ConnectInfo = ConnectionInfo;

    fn connect_info(&self) -> ConnectionInfo {
        self.info.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.meter.as_ref().map_or(Ok(()), |meter| meter.allow_read())?;
        let filled_bytes = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
        if let Some(meter) = &self.meter {
            meter.record_read(buf.filled().len() - filled_bytes);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{StreamExt, stream};
    use tokio::io::{AsyncReadExt, duplex};

    // Frame types and flags of HTTP/2 (RFC 9113, section 6).
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const END_HEADERS: u8 = 4;

    /// `POST`, `http` and `/` from the static table of HPACK.
    const REQUEST: &[u8] = &[0x83, 0x86, 0x84];
    const CANCEL: &[u8] = &[0, 0, 0, 8];

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags, 0, 0, 0, stream], payload].concat()
    }

    #[tokio::test]
    async fn connection_survives_many_calls_that_timed_out_during_a_pause() {
        let mut input = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        input.extend(frame(SETTINGS, 0, 0, &[]));
        for stream in (1..200).step_by(2) {
            input.extend(frame(HEADERS, END_HEADERS, stream, REQUEST));
            input.extend(frame(RST_STREAM, 0, stream, CANCEL));
        }
        input.extend(frame(HEADERS, END_HEADERS, 201, REQUEST));

        let (mut client, accepted) = duplex(1 << 16);
        client.write_all(&input).await.unwrap();
        let incoming = stream::iter([io::Result::Ok(accepted)]).chain(stream::pending());
        tokio::spawn(server(1_000).serve_with_incoming(tonic::service::Routes::default(), incoming));

        loop {
            let mut header = [0; 9];
            client.read_exact(&mut header).await.unwrap();
            let [_, _, length, kind, ..] = header;
            client.read_exact(&mut vec![0; length.into()]).await.unwrap();

            assert_ne!(kind, GOAWAY);
            if kind == HEADERS {
                break;
            }
        }
    }
}
