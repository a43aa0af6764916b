//! The handle through which a request handler logs a user in and calls the node's services.

use super::server::WebServer;
use crate::net::{Admission, Charge, Client};
use axum::http::{Extensions, HeaderMap};
use parking_lot::Mutex;
use quorate_auth::{Caller, Login, LoginCredentials};
use quorate_types::Refusal;
use quorate_wire::{ConnectionInfo, InProcess};
use std::sync::Arc;

/// Roughly the memory of a busy connection apart from its response: the buffers of TLS and HTTP, and the state of a handler.
const CONNECTION_BYTES: usize = 128 << 10;

/// An anonymous client that has sent this much is asked to reconnect. That leaves 28 KiB of its allowance for the next
/// request, which is enough for a sign-in form with the largest token.
pub(super) const ANONYMOUS_KEEP_ALIVE_BYTES_MAX: usize = 8 << 10;

/// The connection on which a request to the dashboard port arrived. Every request has one in its extensions. Cheap to clone.
///
/// A connection is anonymous until [`WebConnection::services`] first succeeds. An anonymous connection may send only 32
/// KiB and is closed within a minute, so call that method before reading a large body or starting an event stream.
#[derive(Clone)]
pub struct WebConnection(Arc<Inner>);

struct Inner {
    server: Arc<WebServer>,
    info: ConnectionInfo,
    admission: Arc<Admission>,
    /// The sender of all requests, if another node has logged it in and relays them.
    relayed: Option<Client>,
    /// `None` while the connection is anonymous.
    established: Mutex<Option<Established>>,
}

struct Established {
    /// The user whose limits apply to the connection. `None` if authentication is off.
    user: Option<String>,
    /// Another user has sent a request, for example after signing in from the same browser.
    has_other_user: bool,
    _memory: Charge,
}

impl WebConnection {
    pub(super) fn new(
        server: Arc<WebServer>,
        info: ConnectionInfo,
        admission: Arc<Admission>,
        relayed: Option<Client>,
    ) -> Self {
        Self(Arc::new(Inner { server, info, admission, relayed, established: Mutex::new(None) }))
    }

    /// Whether another node passes its client's requests on through this connection.
    pub fn is_relayed(&self) -> bool {
        self.0.relayed.is_some()
    }

    /// Whether the connection is encrypted.
    pub fn is_tls(&self) -> bool {
        self.0.admission.details().origin.tls
    }

    /// The browser's address.
    pub fn remote(&self) -> std::net::SocketAddr {
        self.0.info.remote
    }

    /// Authenticates a user, with the same limits and audit log as on the client port.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`; `NOT_READY` until this node has loaded the users; `OVERLOADED` if the password check waited too long.
    pub async fn log_in(&self, credentials: LoginCredentials<'_>) -> Result<Login, Refusal> {
        Login::new(self.0.server.access.as_ref(), credentials, &self.0.info).await
    }

    /// Returns the services of the client port, called as the user of `login` from this connection's address.
    ///
    /// The connection counts against the node's limits while the result exists, so do not keep it beyond the response.
    ///
    /// # Errors
    /// `UNAUTHENTICATED` if the login is no longer valid; `UNAVAILABLE` at the node's connection limit.
    pub fn services(&self, login: &Login) -> Result<InProcess, Refusal> {
        let Inner { server, info, admission, .. } = &*self.0;
        let caller = login.caller_at(info.remote)?;
        self.establish(login.user())?;
        Ok((server.services)(Client::new(caller, Arc::clone(admission))))
    }

    /// Identifies the sender of a request by its header `Authorization` or by its certificate, as the client port does.
    ///
    /// # Errors
    /// As [`Self::log_in`] and [`Self::services`].
    pub async fn authenticate(&self, headers: &HeaderMap) -> Result<Client, Refusal> {
        if let Some(client) = &self.0.relayed {
            self.establish(client.caller.user())?;
            return Ok(client.clone());
        }

        let mut extensions = Extensions::new();
        extensions.insert(self.0.info.clone());

        let caller = match &self.0.server.access {
            Some(access) => access.authenticate(headers, &extensions).await?,
            None => Caller::Unrestricted,
        };
        self.establish(caller.user())?;

        Ok(Client::new(caller, Arc::clone(&self.0.admission)))
    }

    fn establish(&self, user: Option<&str>) -> Result<(), Refusal> {
        let mut established = self.0.established.lock();
        if let Some(established) = &mut *established {
            established.has_other_user |= established.user.as_deref() != user;
            return Ok(());
        }
        self.0.admission.establish(user)?;
        let memory = self.0.admission.charge(CONNECTION_BYTES);
        *established =
            Some(Established { user: user.map(str::to_owned), has_other_user: false, _memory: memory });
        Ok(())
    }

    /// Whether the client must use a new connection for its next request.
    pub(super) fn must_reconnect(&self) -> bool {
        match &*self.0.established.lock() {
            // The owner of a connection never changes, so the other user needs a new one.
            Some(established) => established.has_other_user,
            None => self.0.admission.anonymous_bytes() >= ANONYMOUS_KEEP_ALIVE_BYTES_MAX,
        }
    }
}
