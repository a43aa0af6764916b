//! The accept loop of a port. It enters each connection in the port's [`ConnectionTable`], reads the header of a
//! proxy, performs the TLS handshake, and passes the connection to the handler of the port's protocol.

use super::proxy_protocol::{self, HeaderError};
use super::{Admission, ConnectionTable, Origin};
use crate::config::address_range::AddressRange;
use crate::config::ports::Protocol;
use futures::StreamExt;
use futures::future::BoxFuture;
use quorate_wire::{Connection, Listener, ServerTls};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Time for the TLS handshake and the first request. Both together take three round trips.
pub(super) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time in which a protocol can send its last confirms and an operator's reason for closing the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The address that a node has bound for one of its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoundPort {
    /// The setting, such as `listen.client`.
    pub name: &'static str,
    /// The protocol that the port serves.
    pub protocol: Protocol,
    /// Whether the port uses TLS.
    pub is_tls: bool,
    /// The address, with the port number that the system has chosen if the setting has 0.
    pub address: SocketAddr,
}

/// Serves one connection. It is a trait object, so that the accept loop is compiled once.
type Handler = Arc<dyn Fn(Connection, Arc<Admission>) -> BoxFuture<'static, ()> + Send + Sync>;

/// A bound port.
pub struct Port {
    pub(crate) listener: Listener,
    pub(crate) protocol: Protocol,
    /// `None` for plain text.
    pub(crate) tls: Option<ServerTls>,
    /// Connections from these addresses, and no others, start with a header of the PROXY protocol.
    pub(crate) proxies: Vec<AddressRange>,
    pub(crate) connection_table: Arc<ConnectionTable>,
}

impl Port {
    /// A port without TLS, which counts its connections in `connection_table`.
    pub fn plain(listener: Listener, protocol: Protocol, connection_table: Arc<ConnectionTable>) -> Self {
        Self { listener, protocol, tls: None, proxies: Vec::new(), connection_table }
    }

    /// Runs `handler` in a task for each connection, after the TLS handshake. The task is cancelled if the connection
    /// is evicted (closed to make room for others) or closed by an operator, or if the handler does not call
    /// [`Admission::note_request`] within [`FIRST_REQUEST_TIMEOUT`]. [`Admission::establish`] and
    /// [`Admission::hand_over`] also count as a request.
    ///
    /// When `stop` is cancelled, this closes the port and waits for the tasks. Dropping the future cancels them.
    pub async fn serve<P, F>(self, stop: CancellationToken, handler: P)
    where
        P: FnOnce(Connection, Arc<Admission>) -> F + Clone + Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.accept(
            stop,
            Arc::new(move |connection, admission| Box::pin(handler.clone()(connection, admission))),
        )
        .await;
    }

    async fn accept(self, stop: CancellationToken, handler: Handler) {
        let Self { listener: Listener { mut incoming, .. }, protocol, tls, proxies, connection_table } = self;
        let mut tasks = JoinSet::new();
        loop {
            let socket = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(_) = tasks.join_next() => continue,
                accepted = incoming.next() => match accepted {
                    Some(Ok(socket)) => socket,
                    Some(Err(error)) => {
                        tracing::debug!(%error, "could not accept a connection");
                        continue;
                    }
                    None => break,
                },
            };
            let info = socket.info();
            // A proxied client connection has already passed the handshake of the peer port, so `tls` is `None` here.
            // `certified` is set if that handshake used mutual TLS.
            let origin =
                Origin { remote: info.remote, protocol, tls: tls.is_some() || info.certified.is_some() };
            stop.run_until_cancelled(connection_table.wait_for_logins()).await;
            let admission = connection_table.admit(info.source(), origin);

            if proxies.iter().any(|range| range.contains(origin.remote.ip())) {
                tasks.spawn(serve_behind_proxy(socket, admission, tls.clone(), handler.clone()));
            } else {
                tasks.spawn(serve_connection(socket, admission, tls.clone(), handler.clone()));
            }
        }
        drop(incoming);
        while tasks.join_next().await.is_some() {}
    }
}

/// The connection counts against the proxy's address until its header has arrived, and then against the client's.
async fn serve_behind_proxy(
    socket: Connection,
    admission: Arc<Admission>,
    tls: Option<ServerTls>,
    handler: Handler,
) {
    let table = Arc::clone(&admission.port);
    let origin = admission.details().origin;

    let accepted = tokio::select! {
        biased;
        () = admission.evicted() => return,
        accepted = proxy_protocol::accept(socket) => accepted,
    };
    drop(admission);

    match accepted {
        Ok(socket) => {
            let info = socket.info();
            let admission = table.readmit(info.source(), Origin { remote: info.remote, ..origin });
            serve_connection(socket, admission, tls, handler).await;
        }
        // A health check may connect and send nothing.
        Err(HeaderError::Closed(_)) => {}
        Err(error) => {
            if let Some(skipped) = table.error_log.allow_from(origin.remote.ip().to_string()) {
                tracing::warn!(remote = %origin.remote, %error, skipped, "closed a connection from an address in proxy_protocol_from");
            }
        }
    }
}

async fn serve_connection(
    socket: Connection,
    admission: Arc<Admission>,
    tls: Option<ServerTls>,
    handler: Handler,
) {
    let remote = socket.info().remote;
    let serve = async {
        let mut connection = socket.metered(admission.clone());
        // Wait for the client's first byte, so that a silent connection costs no buffers.
        connection.peek().await?;
        // Both futures are boxed, so that a silent connection does not pay for their state.
        if let Some(tls) = tls {
            connection = Box::pin(tls.accept(connection)).await?;
        }
        handler(connection, Arc::clone(&admission)).await;
        Ok::<(), io::Error>(())
    };
    let timed_out = async {
        sleep(FIRST_REQUEST_TIMEOUT).await;
        if admission.has_request() {
            std::future::pending::<()>().await;
        }
    };
    let close_timed_out = async {
        admission.details().close_requested().await;
        Box::pin(sleep(CLOSE_TIMEOUT)).await;
    };
    tokio::select! {
        biased;
        () = admission.evicted() => if admission.is_established() {
            admission.log_closed("the node closed the connection to make room for others, or for an operator");
        },
        served = serve => if let Err(error) = served {
            tracing::debug!(%remote, %error, "a connection failed before its first request");
        },
        () = close_timed_out => tracing::debug!(%remote, "a connection did not close when an operator asked for it"),
        () = timed_out => tracing::debug!(%remote, "closed a connection that sent no request"),
    }
}
