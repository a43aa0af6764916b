//! The production network: plain TCP.

use crate::known_addresses::KnownAddresses;
use crate::net::{
    AddressError, ChannelOptions, Connect, Connection, Listen, Listener, Socket, channel, open,
};
use futures::StreamExt;
use futures::future::BoxFuture;
use http::Uri;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tonic::transport::Channel;

/// TCP with `TCP_NODELAY`, so that small writes are sent immediately.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpNet;

/// Pause after an accept error that is not specific to one connection, such as running out of file descriptors.
/// Retrying immediately would spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// All clients of a failed node connect at once. The system lowers this to its own limit, `net.core.somaxconn` on Linux.
const ACCEPT_QUEUE_MAX: i32 = 65_535;

/// TCP keepalive settings: after five idle seconds, the kernel sends up to three probes, one per second.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(5))
    .with_interval(Duration::from_secs(1))
    .with_retries(3);

impl Connect for TcpNet {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        channel(address, options, |uri| async move { dial(&uri).await })
    }

    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<Socket>> {
        open(address, |uri| async move { dial(&uri).await })
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move { connect_by_name(address).await.map(drop) })
    }
}

/// The address at which this process last reached each host. The cache is global because all connections of the process
/// use the same resolver.
static KNOWN_ADDRESSES: LazyLock<KnownAddresses> = LazyLock::new(KnownAddresses::default);

/// Connects to `host:port`. Works while DNS is down if the host was reached before.
async fn connect_by_name(address: &str) -> io::Result<TcpStream> {
    if let Ok(socket_addr) = address.parse::<SocketAddr>() {
        return TcpStream::connect(socket_addr).await;
    }
    let name = address.to_owned();
    let resolve = async move { lookup_host(name).await.map(Iterator::collect) };
    KNOWN_ADDRESSES.connect(address, resolve, TcpStream::connect::<SocketAddr>).await
}

/// Connects to the host and port of `uri` with TCP keepalive enabled, so that an idle connection to a dead host fails
/// after eight seconds.
pub(crate) async fn dial(uri: &Uri) -> io::Result<TcpStream> {
    let no_address = || io::Error::new(io::ErrorKind::InvalidInput, format!("{uri} has no host and port"));
    let authority = uri.authority().ok_or_else(no_address)?;
    let stream = connect_by_name(authority.as_str()).await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    Ok(stream)
}

impl Listen for TcpNet {
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Listener>> {
        Box::pin(async move {
            let listener = match address.parse() {
                Ok(SocketAddr::V6(any)) if any.ip().is_unspecified() => {
                    listen_everywhere(TcpSocket::new_v6(), any.port()).await?
                }
                _ => TcpListener::bind(address).await?,
            };
            SockRef::from(&listener).listen(ACCEPT_QUEUE_MAX)?;
            let address = listener.local_addr()?;
            let incoming = futures::stream::unfold(listener, |listener| async move {
                let connection = accept(&listener).await;
                Some((Ok(connection), listener))
            });
            Ok(Listener { address, incoming: incoming.boxed() })
        })
    }
}

/// Listens on all addresses of IPv6 and IPv4, whatever the system's default for `[::]` is. On a host without IPv6, `ipv6` is an
/// error or cannot be bound, and this listens on `0.0.0.0`.
async fn listen_everywhere(ipv6: io::Result<TcpSocket>, port: u16) -> io::Result<TcpListener> {
    if let Ok(socket) = ipv6 {
        SockRef::from(&socket).set_only_v6(false)?;
        socket.set_reuseaddr(true)?;

        match socket.bind((Ipv6Addr::UNSPECIFIED, port).into()) {
            Ok(()) => return socket.listen(ACCEPT_QUEUE_MAX.unsigned_abs()),
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {}
            Err(error) => return Err(error),
        }
    }
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
}

/// Accepts the next connection and ignores errors, because one failed connection must not close the port.
async fn accept(listener: &TcpListener) -> Connection {
    loop {
        match listener.accept().await {
            Ok((stream, remote)) if stream.set_nodelay(true).is_ok() => {
                limit_unsent_bytes(&stream);
                return Connection::new(stream, remote);
            }
            // Setting the option fails only if the socket is already closed.
            Ok(_) => {}
            Err(error) if is_connection_error(&error) => {}
            Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
        }
    }
}

/// Linux otherwise accepts megabytes for a client that reads nothing, and reports progress only when a third of them is sent. A
/// slow client would then look stuck.
#[cfg(target_os = "linux")]
fn limit_unsent_bytes(stream: &TcpStream) {
    const UNSENT_BYTES_MAX: u32 = 256 << 10;

    // The connection also works without the option.
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX).ok();
}

#[cfg(not(target_os = "linux"))]
fn limit_unsent_bytes(_: &TcpStream) {}

fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | ConnectionRefused | Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn port_on_all_addresses_reports_an_ipv4_client_as_ipv4() {
        let mut bound = TcpNet.bind("[::]:0").await.unwrap();
        let client = TcpStream::connect((Ipv4Addr::LOCALHOST, bound.address.port())).await.unwrap();

        let accepted = bound.incoming.next().await.unwrap().unwrap();
        assert_eq!(accepted.info().remote, client.local_addr().unwrap());
    }

    #[tokio::test]
    async fn host_without_ipv6_listens_on_ipv4() {
        let listener = listen_everywhere(Err(io::ErrorKind::Unsupported.into()), 0).await.unwrap();

        assert_eq!(listener.local_addr().unwrap().ip(), Ipv4Addr::UNSPECIFIED);
    }

    #[tokio::test]
    async fn outgoing_connection_has_tcp_keepalive() {
        let bound = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let uri = Uri::try_from(format!("http://{}", bound.address)).unwrap();
        let stream = dial(&uri).await.unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(5));
    }
}
