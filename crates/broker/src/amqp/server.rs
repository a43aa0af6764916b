//! The AMQP port, and what its connections share.

use super::relay;
use super::task::ConnectionTask;
use super::virtual_host::SharedHosts;
use crate::auth::{AccessControl, Caller, Login, WebCredentials};
use crate::config::Config;
use crate::data::gateway::{Gateway, PUBLISH_BYTES_MAX};
use crate::net::{Admission, Port, spawn_for_client};
use quorate_amqp::{Credentials, Secret, Settings};
use quorate_types::{Entropy, Limits, NodeId, Reason, Refusal};
use quorate_wire::{Connect, Connection, ConnectionInfo};
use std::sync::{Arc, OnceLock};
use tokio::io::DuplexStream;
use tokio_util::sync::CancellationToken;

/// The capacity of each direction of a connection within the node. It holds a usual request or message.
const PIPE_BYTES: usize = 16 << 10;

/// The AMQP server of a node.
pub(crate) struct AmqpServer {
    pub(super) settings: Arc<Settings>,
    /// Opens the connections to other nodes.
    pub(super) net: Arc<dyn Connect>,
    /// `None` if clients need not authenticate.
    access: Option<AccessControl>,
    /// Set when the node belongs to a cluster.
    gateway: OnceLock<Gateway>,
    pub(super) hosts: SharedHosts,
}

impl AmqpServer {
    /// Creates a server that closes every connection with 320 until [`Self::start`].
    pub(crate) fn new(
        config: &Config,
        access: Option<AccessControl>,
        entropy: Arc<dyn Entropy>,
        net: Arc<dyn Connect>,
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

        Arc::new(Self {
            settings: Arc::new(settings),
            net,
            access,
            gateway: OnceLock::new(),
            hosts: SharedHosts::default(),
        })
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

    /// Serves a connection within this node, for a caller that has logged in on the connection of `admission`. Returns the
    /// client's end. Its credentials are ignored.
    pub(crate) fn connect_as(self: Arc<Self>, caller: Caller, admission: Arc<Admission>) -> DuplexStream {
        let (client, server) = tokio::io::duplex(PIPE_BYTES);
        let connection = Connection::new(server, admission.details().origin.remote);

        let mut task = ConnectionTask::new(self, connection, Arc::clone(&admission));
        task.act_for(caller);
        spawn_for_client(admission, task.run());

        client
    }

    /// Serves one connection that another node relays.
    pub(crate) async fn serve_relayed(
        self: Arc<Self>,
        mut connection: Connection,
        admission: Arc<Admission>,
    ) {
        let handover = match relay::read_handover(&mut connection).await {
            Ok(handover) => handover,
            Err(error) => return tracing::debug!(%error, "could not take over an AMQP connection"),
        };
        admission.note_request();

        let caller = self
            .access
            .as_ref()
            .map_or(Caller::Unrestricted, |access| access.caller_from_header(&handover.caller));
        let client_address = handover.client_address.parse().unwrap_or(connection.info().remote);

        let relaying_node = NodeId::new(handover.relaying_node);
        let Ok(liveness) = self.gateway().map(|gateway| gateway.liveness().clone()) else { return };

        let connection = Connection::new(connection, client_address);
        let mut task = ConnectionTask::new(self, connection, Arc::clone(&admission));
        task.take_over(caller, handover);
        liveness.run_while_heard(relaying_node, admission.run_in_turns(Box::pin(task.run()))).await;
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
        let (presented, claimed_user) = match credentials {
            Credentials::Password { password: Secret(token), .. } if is_token(token) => {
                (WebCredentials::Token(token), None)
            }
            Credentials::Password { user, password: Secret(password) } => {
                (WebCredentials::Password { user, password }, Some(user))
            }
            Credentials::Certificate => (WebCredentials::Connection, None),
        };
        let login = Login::new(self.access.as_ref(), presented, connection).await;

        match login.and_then(|login| login.caller_at(connection.remote)) {
            // A name with a colon is split into another user and the start of a password.
            Ok(caller) if caller.user().zip(claimed_user).is_some_and(|(name, claimed)| name != claimed) => {
                Ok(None)
            }
            Ok(caller) => Ok(Some(caller)),
            Err(refusal) if refusal.is_retryable() => Err(refusal),
            Err(_) => Ok(None),
        }
    }
}

/// Whether a password has the form of a JWT: three parts, of which the first is a JSON object in Base64.
fn is_token(password: &str) -> bool {
    password.starts_with("eyJ") && password.split('.').count() == 3
}
