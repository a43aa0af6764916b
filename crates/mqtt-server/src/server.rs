//! The MQTT server, and what its connections share.

use crate::task::{ConnectionTask, Source};
use crate::websocket;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_broker::{Admission, Broker, Caller, Client, Protocol, Server};
use quorate_mqtt::Settings;
use quorate_types::{Entropy, Refusal};
use quorate_wire::{Connection, ServerTls};
use std::sync::Arc;

/// The first byte of `GET`. An MQTT connection starts with `0x10`.
const HTTP_START: u8 = b'G';

/// The MQTT server of a node.
pub struct MqttServer {
    pub(crate) broker: Broker,
    pub(crate) settings: Arc<Settings>,
}

impl MqttServer {
    /// Creates a server that refuses every connection as unavailable until the node belongs to a cluster.
    pub fn new(broker: Broker, entropy: Arc<dyn Entropy>) -> Arc<Self> {
        let config = broker.config();
        let expiry_max = Some(config.mqtt.session_expiry_max).filter(|limit| !limit.is_zero());
        let settings = Settings {
            session_expiry_secs_max: expiry_max
                .and_then(|limit| limit.as_secs().try_into().ok())
                .unwrap_or(u32::MAX),
            unanswered_bytes_max: config.connection_bytes_max,
            entropy,
        };

        Arc::new(Self { broker, settings: Arc::new(settings) })
    }

    /// Performs the WebSocket handshake if the client starts one.
    async fn accept(&self, mut connection: Connection) -> Result<(Connection, Source), Refusal> {
        let mut info = connection.info().clone();
        if connection.peek().await.ok() != Some(HTTP_START) {
            return Ok((connection, Source::Port(info)));
        }

        // Any page that a browser shows can open a WebSocket. It must not gain the access that the browser's host or certificate
        // has, so it needs a password or a token.
        let allows_foreign_pages = self.broker.config().auth.enabled;
        let upgraded = Box::pin(websocket::accept(connection, allows_foreign_pages)).await?;

        if upgraded.is_from_foreign_page {
            info.certified = None;
        }
        Ok((upgraded.connection, Source::Port(info)))
    }
}

impl Server for MqttServer {
    fn protocol(&self) -> Protocol {
        Protocol::MQTT
    }

    fn tls(&self, settings: &ServerTls) -> ServerTls {
        settings.without_alpn()
    }

    fn serve(self: Arc<Self>, connection: Connection, admission: Arc<Admission>) -> BoxFuture<'static, ()> {
        let client = Client::new(Caller::Anonymous, admission);

        Box::pin(async move {
            match self.accept(connection).await {
                Ok((connection, source)) => {
                    // The connection has its own time limit for `CONNECT`.
                    client.admission.note_request();
                    ConnectionTask::start(self, connection, client, source).await;
                }
                Err(refusal) => client.log_error(&refusal),
            }
        })
    }

    /// The other node sends the client's `CONNECT` again, so no further state is needed.
    fn take_over(
        self: Arc<Self>,
        connection: Connection,
        client: Client,
        _state: Bytes,
    ) -> BoxFuture<'static, ()> {
        ConnectionTask::start(self, connection, client, Source::Relay)
    }
}
