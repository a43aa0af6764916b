//! The AMQP server, and what its connections share.

use crate::task::ConnectionTask;
use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message as _;
use quorate_amqp::topology::node_name;
use quorate_amqp::{Credentials, Secret, Settings};
use quorate_broker::{
    Admission, Broker, Caller, Client, LoginCredentials, PUBLISH_BYTES_MAX, Protocol, Server,
    spawn_for_client,
};
use quorate_types::{Entropy, Limits, Refusal};
use quorate_wire::peer::AmqpHandover;
use quorate_wire::{Connection, ConnectionInfo, ServerTls};
use std::sync::Arc;
use tokio::io::DuplexStream;

/// The capacity of each direction of a connection within the node. A link passes many messages at a time. The buffer grows only when it is used.
const PIPE_BYTES: usize = 128 << 10;

/// The AMQP server of a node.
pub struct AmqpServer {
    pub(crate) broker: Broker,
    pub(crate) settings: Arc<Settings>,
}

impl AmqpServer {
    /// Creates a server that closes every connection with 320 until the node belongs to a cluster.
    pub fn new(broker: Broker, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        let config = broker.config();
        let settings = Settings {
            product: config.amqp.product.clone(),
            version: config.amqp.version.clone(),
            cluster_name: "quorate".to_owned(),
            node_name: node_name(config.node),
            authenticates: broker.access_control().is_some(),
            limits: Limits::default(),
            transaction_bytes_max: PUBLISH_BYTES_MAX,
            unanswered_bytes_max: config.connection_bytes_max,
            entropy,
        };

        Arc::new(Self { broker, settings: Arc::new(settings) })
    }

    /// Serves a connection within this node, for a client that has already logged in. Returns the client's end. Its credentials
    /// are ignored.
    pub fn connect_as(self: Arc<Self>, client: Client) -> DuplexStream {
        let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
        let admission = Arc::clone(&client.admission);

        let mut task = ConnectionTask::new(self, Connection::new(server_end, client.remote), client);
        task.act_for_management();
        spawn_for_client(admission, task.run());
        client_end
    }

    /// Returns `None` if the credentials are wrong.
    ///
    /// # Errors
    /// A retryable refusal if the node cannot check the credentials now.
    pub(crate) async fn log_in(
        &self,
        credentials: &Credentials,
        connection: &ConnectionInfo,
    ) -> Result<Option<Caller>, Refusal> {
        let credentials = match credentials {
            Credentials::Password { user, password: Secret(password) } => {
                LoginCredentials::password_or_token(user, password)
            }
            Credentials::Certificate => LoginCredentials::Connection,
        };

        match self.broker.log_in(credentials, connection).await {
            Err(refusal) if refusal.is_retryable() => Err(refusal),
            outcome => Ok(outcome.ok()),
        }
    }
}

impl Server for AmqpServer {
    fn protocol(&self) -> Protocol {
        Protocol::AMQP
    }

    fn tls(&self, settings: &ServerTls) -> ServerTls {
        settings.without_alpn()
    }

    fn serve(self: Arc<Self>, connection: Connection, admission: Arc<Admission>) -> BoxFuture<'static, ()> {
        // The connection has its own time limit for the handshake.
        admission.note_request();

        ConnectionTask::new(self, connection, Client::new(Caller::Anonymous, admission)).run_in_turns()
    }

    fn take_over(
        self: Arc<Self>,
        connection: Connection,
        client: Client,
        state: Bytes,
    ) -> BoxFuture<'static, ()> {
        let mut task = ConnectionTask::new(self, connection, client);

        // A malformed state names no virtual host, which closes the connection.
        task.take_over(AmqpHandover::decode(state).unwrap_or_default());
        task.run_in_turns()
    }
}
