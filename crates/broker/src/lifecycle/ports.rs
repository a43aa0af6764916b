//! Binds the ports of a node (clients, peers, HTTP, dashboard and AMQP), and gives each its TLS settings and connection limits.

use super::{Addresses, StartError};
use crate::config::Config;
use crate::environment::Environment;
use crate::management::Listener;
use crate::net::{ConnectionTable, Port, PortLimits, Protocol};
use crate::observe::metrics::{Connections, DataMetrics};
use quorate_wire::ServerTls;
use std::sync::Arc;

/// The ports that a node has bound.
pub(super) struct Listeners {
    pub(super) client: Port,
    pub(super) peer: Port,
    pub(super) http: Option<Port>,
    pub(super) dashboard: Option<Port>,
    pub(super) amqp: Option<Port>,
    pub(super) amqps: Option<Port>,
    pub(super) management: Option<Port>,
}

impl Listeners {
    pub(super) fn addresses(&self) -> Addresses {
        let address = |port: &Option<Port>| port.as_ref().map(|port| port.listener.address);

        Addresses {
            client: self.client.listener.address,
            peer: self.peer.listener.address,
            http: address(&self.http),
            dashboard: address(&self.dashboard),
            amqp: address(&self.amqp),
            amqps: address(&self.amqps),
            management: address(&self.management),
        }
    }

    /// The ports that RabbitMQ also has, under its names for their protocols.
    pub(super) fn for_management_api(&self) -> Vec<Listener> {
        let optional = [&self.amqp, &self.amqps, &self.management, &self.dashboard];

        let mut listeners = Vec::new();
        for port in optional.into_iter().flatten().chain([&self.peer]) {
            let protocol = match (port.protocol, port.tls.is_some()) {
                (Protocol::Amqp, false) => "amqp",
                (Protocol::Amqp, true) => "amqp/ssl",
                (Protocol::Peer, _) => "clustering",
                (_, false) => "http",
                (_, true) => "https",
            };
            listeners.push(Listener { protocol, address: port.listener.address });
        }

        listeners
    }
}

/// Binds all ports of the configuration.
pub(super) async fn bind(
    config: &Config,
    environment: &Environment,
    metrics: &DataMetrics,
) -> Result<Listeners, StartError> {
    let (listen, limits) = (&config.listen, PortLimits::new(environment.port_connections_max));
    let client_limits = PortLimits {
        established_max: limits.established_max.min(config.connections_max),
        bytes_max: config.client_buffer_bytes_max,
        ..limits
    };
    if client_limits.established_max < config.connections_max {
        tracing::warn!(
            configured = config.connections_max,
            effective = client_limits.established_max,
            "the open file limit is too low for connections_max: raise it with `ulimit -n` or LimitNOFILE"
        );
    }
    let open = async |what, address: &str, protocol, tls, connection_table| {
        let bind_error = |source| StartError::Bind { address: address.to_owned(), what, source };
        let listener = environment.listen.bind(address).await.map_err(bind_error)?;
        Ok::<_, StartError>(Port { listener, protocol, tls, connection_table })
    };

    let table = ConnectionTable::new(client_limits, metrics.client_connections.clone());
    let client =
        open("clients", &listen.client, Protocol::Grpc, environment.client_tls.clone(), table).await?;

    let table = ConnectionTable::new(limits, metrics.peer_connections.clone());
    let peer = open("peers", &listen.peer, Protocol::Peer, environment.peer_tls.clone(), table).await?;

    let mut ports =
        Listeners { client, peer, http: None, dashboard: None, amqp: None, amqps: None, management: None };
    if let Some(address) = &listen.http {
        let table = ConnectionTable::new(limits, Connections::default());
        ports.http = Some(open("HTTP", address, Protocol::Http, None, table).await?);
    }
    if let Some(address) = &listen.dashboard {
        let tls = environment.client_tls.as_ref().map(ServerTls::for_http1);
        // Share the client port's table, so that a user's connections to both ports count against the same limits.
        let table = Arc::clone(&ports.client.connection_table);
        ports.dashboard = Some(open("the dashboard", address, Protocol::Dashboard, tls, table).await?);
    }
    if let Some(address) = &listen.amqp {
        let table = Arc::clone(&ports.client.connection_table);
        ports.amqp = Some(open("AMQP", address, Protocol::Amqp, None, table).await?);
    }
    if let Some(address) = &listen.management {
        let tls = environment
            .client_tls
            .as_ref()
            .filter(|_| !config.amqp.allow_plaintext)
            .map(ServerTls::for_http1);
        let table = Arc::clone(&ports.client.connection_table);
        ports.management = Some(open("the management API", address, Protocol::Dashboard, tls, table).await?);
    }
    if let Some(address) = &listen.amqps {
        let tls = environment.client_tls.as_ref().map(ServerTls::for_amqp);
        let table = Arc::clone(&ports.client.connection_table);
        ports.amqps = Some(open("AMQP with TLS", address, Protocol::Amqp, tls, table).await?);
    }

    Ok(ports)
}
