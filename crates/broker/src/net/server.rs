//! The interface that a protocol implements.

use super::{Admission, Client};
use crate::config::ports::Protocol;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_wire::{Connection, ServerTls};
use std::sync::Arc;

/// Serves the connections of one protocol. The broker binds the ports, performs TLS handshakes and limits connections.
pub trait Server: Send + Sync {
    /// The server receives the connections of all ports with this protocol.
    fn protocol(&self) -> Protocol;

    /// Adapts the node's TLS settings, for example to negotiate another application protocol.
    fn tls(&self, settings: &ServerTls) -> ServerTls {
        settings.clone()
    }

    /// Serves one connection. Call [`Admission::note_request`] within 10 s, and [`Admission::establish`] after the login. The
    /// future is dropped if the node closes the connection.
    fn serve(self: Arc<Self>, connection: Connection, admission: Arc<Admission>) -> BoxFuture<'static, ()>;

    /// Continues a connection that another node relays, with the `state` that this protocol has passed to
    /// [`crate::Broker::open`] there. The default closes the connection.
    fn take_over(
        self: Arc<Self>,
        _connection: Connection,
        _client: Client,
        _state: Bytes,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}
