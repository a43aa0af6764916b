//! The AMQP port, and what its connections share.

use super::task::ConnectionTask;
use crate::auth::{AccessControl, Caller, Login, WebCredentials};
use crate::config::Config;
use crate::data::gateway::{Gateway, PUBLISH_BYTES_MAX};
use crate::net::{Admission, Port};
use quorate_amqp::{Credentials, Settings};
use quorate_types::{Entropy, Limits, Reason, Refusal};
use quorate_wire::{Connection, ConnectionInfo};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// The AMQP server of a node.
pub(crate) struct AmqpServer {
    pub(super) settings: Arc<Settings>,
    /// `None` if clients need not authenticate.
    access: Option<AccessControl>,
    /// Set when the node belongs to a cluster.
    gateway: OnceLock<Gateway>,
}

impl AmqpServer {
    /// Creates a server that closes every connection with 320 until [`Self::start`].
    pub(crate) fn new(
        config: &Config,
        access: Option<AccessControl>,
        entropy: Arc<dyn Entropy>,
    ) -> Arc<Self> {
        let settings = Settings {
            product: config.amqp.product.clone(),
            version: config.amqp.version.clone(),
            cluster_name: "quorate".to_owned(),
            limits: Limits::default(),
            transaction_bytes_max: PUBLISH_BYTES_MAX,
            unanswered_bytes_max: config.connection_bytes_max,
            entropy,
        };

        Arc::new(Self { settings: Arc::new(settings), access, gateway: OnceLock::new() })
    }

    /// Starts to serve clients.
    pub(crate) fn start(&self, gateway: Gateway) {
        self.gateway.get_or_init(|| gateway);
    }

    /// Accepts connections until `stop` is cancelled.
    pub(crate) async fn serve(self: Arc<Self>, port: Port, stop: CancellationToken) {
        let handler = move |connection: Connection, admission: Arc<Admission>| async move {
            // The connection has its own time limit for the handshake.
            admission.note_request();

            let task = Box::pin(ConnectionTask::new(self, connection, Arc::clone(&admission)).run());
            admission.run_in_turns(task).await;
        };

        port.serve(stop, handler).await;
    }

    /// # Errors
    /// `NOT_READY` until the node belongs to a cluster.
    pub(super) fn gateway(&self) -> Result<&Gateway, Refusal> {
        self.gateway
            .get()
            .ok_or_else(|| Refusal::new(Reason::NotReady, "the node is starting: use another node"))
    }

    /// Returns `None` if the credentials are wrong. While authentication is off, all credentials are accepted.
    ///
    /// # Errors
    /// A retryable refusal if the node cannot check the credentials now.
    pub(super) async fn log_in(
        &self,
        credentials: &Credentials,
        connection: &ConnectionInfo,
    ) -> Result<Option<Caller>, Refusal> {
        let Credentials { user, password } = credentials;
        let login =
            Login::new(self.access.as_ref(), WebCredentials::Password { user, password }, connection).await;

        match login.and_then(|login| login.caller_at(connection.remote)) {
            // A name with a colon is split into another user and the start of a password.
            Ok(caller) => Ok(caller.user().is_none_or(|name| name == user).then_some(caller)),
            Err(refusal) if refusal.is_retryable() => Err(refusal),
            Err(_) => Ok(None),
        }
    }
}
