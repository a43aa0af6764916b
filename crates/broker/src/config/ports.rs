//! The list of a node's ports for clients. Validation, the check of exposure and startup all read it.

use super::Config;

/// The protocol of a connection, under the name that lists and logs show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol(pub &'static str);

impl Protocol {
    /// Quorate's own API.
    pub const GRPC: Self = Self("grpc");
    /// AMQP 0-9-1.
    pub const AMQP: Self = Self("amqp");
    /// AMQP 1.0. It has no port of its own, and arrives on the ports of [`Self::AMQP`].
    pub const AMQP10: Self = Self("amqp10");
    /// MQTT 3.1.1 and 5, also over WebSocket.
    pub const MQTT: Self = Self("mqtt");
    /// Calls of one user that another node passes on.
    pub(crate) const PROXY: Self = Self("proxy");
    /// HTTP for operators: the dashboard and the management API.
    pub const WEB: Self = Self("dashboard");
    /// The HTTP API for messages. It has no port of its own, and arrives on the ports of [`Self::WEB`].
    pub const HTTP: Self = Self("http-api");
    /// Raft and the other calls between nodes.
    pub const PEER: Self = Self("peer");
    /// The health and metrics pages.
    pub const MONITORING: Self = Self("http");
    /// Calls that a node makes itself.
    pub(crate) const INTERNAL: Self = Self("internal");
}

/// Whether a port uses the certificate `tls.client_cert`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Never,
    IfConfigured,
    Always,
}

/// A port for clients that is turned on.
pub(crate) struct ClientPort<'a> {
    /// The setting that has the address.
    pub(crate) name: &'static str,
    pub(crate) address: &'a String,
    pub(crate) protocol: Protocol,
    pub(crate) tls: TlsMode,
}

impl Config {
    pub(crate) fn client_ports(&self) -> impl Iterator<Item = ClientPort<'_>> {
        let listen = &self.listen;
        let management_tls =
            if self.amqp.plaintext_management { TlsMode::Never } else { TlsMode::IfConfigured };

        let ports = [
            ("listen.client", Some(&listen.client), Protocol::GRPC, TlsMode::IfConfigured),
            ("listen.amqp", listen.amqp.as_ref(), Protocol::AMQP, TlsMode::Never),
            ("listen.amqps", listen.amqps.as_ref(), Protocol::AMQP, TlsMode::Always),
            ("listen.mqtt", listen.mqtt.as_ref(), Protocol::MQTT, TlsMode::Never),
            ("listen.mqtts", listen.mqtts.as_ref(), Protocol::MQTT, TlsMode::Always),
            ("listen.management", listen.management.as_ref(), Protocol::WEB, management_tls),
            ("listen.dashboard", listen.dashboard.as_ref(), Protocol::WEB, TlsMode::IfConfigured),
        ];
        ports.into_iter().filter_map(|(name, address, protocol, tls)| {
            Some(ClientPort { name, address: address?, protocol, tls })
        })
    }
}
