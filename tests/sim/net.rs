//! Implements the `Listen` and `Connect` traits on turmoil's simulated network.

use crate::plan::PEER_PORT;
use crate::trace;
use futures::StreamExt;
use futures::future::BoxFuture;
use quorate_wire::{
    AddressError, ChannelOptions, Connect, Connection, KnownAddresses, Listen, Listener, channel,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::Channel;
use turmoil::net::{TcpListener, TcpStream};

/// The network access of one simulated process. Every byte written is added to the trace hash.
#[derive(Clone, Debug, Default)]
pub(crate) struct SimNet(KnownAddresses);

impl Connect for SimNet {
    fn channel(&self, address: &str, options: &ChannelOptions) -> Result<Channel, AddressError> {
        let known = self.0.clone();
        channel(address, options, move |uri| dial(known.clone(), uri))
    }

    fn open(&self, address: &str) -> BoxFuture<'static, io::Result<quorate_wire::Socket>> {
        quorate_wire::open(address, |uri| dial(self.0.clone(), uri))
    }

    fn resolve(&self, address: String) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        Box::pin(resolve(address))
    }

    fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let host = host_behind(host)?;
            if EXITED_HOSTS.with_borrow(|exited| exited.contains(&host)) {
                tokio::time::sleep(REFUSED_AFTER).await;
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            connect(&self.0, address).await.map(drop)
        })
    }
}

thread_local! {
    /// Hosts whose process has exited while the machine is still up. A real machine refuses connections in this state,
    /// but turmoil leaves them unanswered.
    static EXITED_HOSTS: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

thread_local! {
    static NAMES_RESOLVE: Cell<bool> = const { Cell::new(true) };
}

/// Turns name resolution on or off for all processes.
pub(crate) fn set_names_resolve(resolve: bool) {
    NAMES_RESOLVE.set(resolve);
}

thread_local! {
    /// The host behind each name that has a dot. Any other name is that of a host.
    static ALIASES: RefCell<BTreeMap<String, String>> = const { RefCell::new(BTreeMap::new()) };
}

/// Lets a name with a dot lead to a host, or deletes it.
pub(crate) fn set_alias(name: &str, host: Option<&str>) {
    ALIASES.with_borrow_mut(|aliases| match host {
        Some(host) => aliases.insert(name.to_owned(), host.to_owned()),
        None => aliases.remove(name),
    });
}

fn host_behind(name: &str) -> io::Result<String> {
    let is_alias = name.contains('.') && name.parse::<IpAddr>().is_err();
    let host = if is_alias {
        ALIASES.with_borrow(|aliases| aliases.get(name).cloned())
    } else {
        Some(name.to_owned())
    };

    host.ok_or_else(|| io::Error::other(format!("{name} does not exist")))
}

thread_local! {
    static STALE_HOST: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Makes new connections to a host fail, as if its name resolved to a former address. Its own connections still work.
pub(crate) fn set_stale_host(host: Option<String>) {
    STALE_HOST.set(host);
}

/// The traffic between one node and the others that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerLoss {
    /// Connections to its peer port pass no data.
    Inbound,
    /// Its own connections pass no data.
    Outbound,
    /// A connection stops at its first large frame, as with a wrong MTU.
    LargeFrames,
    /// It can send everything except frames of the size of a log entry, so only a leader's lack of progress shows the fault.
    SentEntries,
}

const FRAME_BYTES_MAX: usize = 1_400;
const ENTRY_BYTES_MAX: usize = 12_000;

thread_local! {
    static PEER_LOSS: Cell<Option<(IpAddr, PeerLoss)>> = const { Cell::new(None) };
}

/// Starts a loss that lasts for the rest of the run.
pub(crate) fn lose_peer_traffic(node: IpAddr, loss: PeerLoss) {
    PEER_LOSS.set(Some((node, loss)));
}

/// The link that all connections to the peer port of one node share.
#[derive(Clone, Copy)]
struct NarrowLink {
    node: IpAddr,
    bytes_per_second: u64,
    busy_until: Duration,
    sent_bytes: u64,
}

/// The connections of a narrow link take turns after this many bytes.
const TURN_BYTES: usize = 4_000;

thread_local! {
    static NARROW_LINK: Cell<Option<NarrowLink>> = const { Cell::new(None) };
}

/// Limits the bytes per second that reach the peer port of one node, and ends an earlier limit.
pub(crate) fn narrow_link(limit: Option<(IpAddr, u64)>) {
    NARROW_LINK.set(limit.map(|(node, bytes_per_second)| NarrowLink {
        node,
        bytes_per_second,
        busy_until: Duration::ZERO,
        sent_bytes: 0,
    }));
}

pub(crate) fn bytes_on_narrow_link() -> u64 {
    NARROW_LINK.get().map_or(0, |link| link.sent_bytes)
}

/// A resolver whose servers do not answer gives up after this time, as glibc's does by default.
const UNRESOLVED_AFTER: Duration = Duration::from_secs(10);

async fn resolve(address: String) -> io::Result<Vec<SocketAddr>> {
    if !NAMES_RESOLVE.get() {
        tokio::time::sleep(UNRESOLVED_AFTER).await;
        return Err(io::Error::other(format!("{address} does not resolve")));
    }
    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("{address} is not a valid address"));
    let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
    Ok(vec![SocketAddr::new(turmoil::lookup(host_behind(host)?), port.parse().map_err(|_| invalid())?)])
}

async fn connect(known: &KnownAddresses, address: &str) -> io::Result<TcpStream> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if STALE_HOST.with_borrow(|stale| stale.as_deref() == Some(host)) {
        tokio::time::sleep(REFUSED_AFTER).await;
        return Err(io::ErrorKind::HostUnreachable.into());
    }

    known.connect(address, resolve(address.to_owned()), TcpStream::connect::<SocketAddr>).await
}

const REFUSED_AFTER: Duration = Duration::from_millis(2);

/// Records whether a host's process has exited while its machine is still up.
pub(crate) fn set_exited(host: &str, exited: bool) {
    EXITED_HOSTS
        .with_borrow_mut(|hosts| if exited { hosts.insert(host.to_owned()) } else { hosts.remove(host) });
}

async fn dial(known: KnownAddresses, uri: http::Uri) -> io::Result<TracedStream> {
    let no_address = || io::Error::new(io::ErrorKind::InvalidInput, format!("{uri} has no host and port"));
    let authority = uri.authority().ok_or_else(no_address)?;
    Ok(TracedStream::new(connect(&known, authority.as_str()).await?))
}

/// Opens a plain TCP connection to a simulated host.
pub(crate) async fn open(host: &str, port: u16) -> io::Result<TracedStream> {
    Ok(TracedStream::new(TcpStream::connect((turmoil::lookup(host), port)).await?))
}

impl Listen for SimNet {
    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Listener>> {
        Box::pin(async move {
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            let incoming = futures::stream::unfold(listener, |listener| async move {
                let accepted = listener.accept().await;
                Some((
                    accepted.map(|(stream, remote)| Connection::new(TracedStream::new(stream), remote)),
                    listener,
                ))
            });
            Ok(Listener { address, incoming: incoming.boxed() })
        })
    }
}

/// A socket that adds everything written to it to the trace hash.
pub(crate) struct TracedStream {
    socket: TcpStream,
    /// A write was lost. TCP would repeat it forever, so no later byte arrives either.
    is_blocked: bool,
    /// Ends when the last write has passed a narrow link.
    sending: Option<Pin<Box<tokio::time::Sleep>>>,
}

impl TracedStream {
    fn new(socket: TcpStream) -> Self {
        Self { socket, is_blocked: false, sending: None }
    }

    fn loses(&self, bytes: usize) -> io::Result<bool> {
        let Some((sick, loss)) = PEER_LOSS.get() else { return Ok(false) };
        let mut ends = [self.socket.local_addr()?, self.socket.peer_addr()?];
        ends.sort_by_key(|end| end.port() == PEER_PORT);
        let [caller, callee] = ends;

        Ok(callee.port() == PEER_PORT
            && match loss {
                PeerLoss::Inbound => callee.ip() == sick,
                PeerLoss::Outbound => caller.ip() == sick,
                PeerLoss::LargeFrames => {
                    bytes > FRAME_BYTES_MAX && (caller.ip() == sick || callee.ip() == sick)
                }
                PeerLoss::SentEntries => {
                    self.socket.local_addr()?.ip() == sick
                        && (FRAME_BYTES_MAX..ENTRY_BYTES_MAX).contains(&bytes)
                }
            })
    }
}

impl AsyncRead for TracedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for TracedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_blocked |= self.loses(bytes.len())?;
        if self.is_blocked {
            return Poll::Ready(Ok(bytes.len()));
        }

        if let Some(sending) = &mut self.sending {
            ready!(sending.as_mut().poll(cx));
        }

        let peer = self.socket.peer_addr()?;
        let narrow = NARROW_LINK.get().filter(|link| peer == SocketAddr::new(link.node, PEER_PORT));
        let bytes = if narrow.is_some() { &bytes[..bytes.len().min(TURN_BYTES)] } else { bytes };
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, bytes))?;

        self.sending = narrow.map(|mut link| {
            let now = crate::determinism::elapsed();
            link.sent_bytes += written as u64;
            link.busy_until = link.busy_until.max(now)
                + Duration::from_micros(written as u64 * 1_000_000 / link.bytes_per_second);
            NARROW_LINK.set(Some(link));
            Box::pin(tokio::time::sleep(link.busy_until - now))
        });
        trace::bytes(bytes.get(..written).unwrap_or_default());
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
