//! Connects a client to one node. Unlike a [`Node`], an endpoint can move into a task while the test restarts that node.

use crate::harness::{Node, amqp, amqp10, mqtt};
use anyhow::Result;
use tokio::net::TcpStream;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Amqp,
    Amqp10,
    Mqtt,
}

impl Protocol {
    pub const ALL: [Self; 3] = [Self::Amqp, Self::Amqp10, Self::Mqtt];
}

/// The port of one protocol on one node, and a login.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub protocol: Protocol,
    pub vhost: String,
    node: u64,
    address: String,
    user: &'static str,
    password: &'static str,
}

impl Endpoint {
    /// An endpoint for the virtual host `/`.
    pub fn new(protocol: Protocol, node: &Node, user: &'static str, password: &'static str) -> Self {
        let address = if protocol == Protocol::Mqtt { node.mqtt_address() } else { node.amqp_address() };

        Self { protocol, vhost: "/".to_owned(), node: node.id, address, user, password }
    }

    pub fn in_vhost(self, vhost: &str) -> Self {
        Self { vhost: vhost.to_owned(), ..self }
    }

    /// A name such as `mqtt-2`.
    pub fn name(&self) -> String {
        format!("{:?}-{}", self.protocol, self.node).to_lowercase()
    }

    /// Connects, and opens [`amqp::CHANNEL`].
    pub async fn connect_amqp(&self) -> Result<amqp::Connection> {
        let options = quorate_amqp::client::ConnectOptions {
            user: self.user,
            password: self.password,
            virtual_host: &self.vhost,
            ..Default::default()
        };

        let mut connection = amqp::Connection::connect(self.open_socket().await?, options).await?;
        connection.open_channel(amqp::CHANNEL).await?;
        Ok(connection)
    }

    pub async fn connect_amqp10(&self) -> Result<amqp10::Connection> {
        let options = quorate_amqp10::client::ConnectOptions {
            user: Some(self.user),
            password: self.password,
            virtual_host: &self.vhost,
            ..Default::default()
        };

        Ok(amqp10::Connection::connect(self.open_socket().await?, options).await?)
    }

    /// Adds the login to `options`.
    pub async fn connect_mqtt(
        &self,
        options: quorate_mqtt::client::ConnectOptions<'_>,
    ) -> Result<mqtt::Connection> {
        let user = format!("{}:{}", self.vhost, self.user);
        let options = quorate_mqtt::client::ConnectOptions {
            user: Some(&user),
            password: Some(self.password),
            ..options
        };

        Ok(mqtt::Connection::connect(self.open_socket().await?, options).await?)
    }

    /// Begins or continues an MQTT session that never expires.
    pub async fn open_mqtt_session(&self, client_id: &str) -> Result<mqtt::Connection> {
        let options = quorate_mqtt::client::ConnectOptions {
            client_id,
            clean_start: false,
            session_expiry_s: u32::MAX,
            ..Default::default()
        };

        self.connect_mqtt(options).await
    }

    async fn open_socket(&self) -> Result<TcpStream> {
        let socket = TcpStream::connect(&self.address).await?;

        socket.set_nodelay(true)?;
        Ok(socket)
    }
}
