//! Binds the ports of a node, and gives each its TLS settings and connection limits.

use super::StartError;
use crate::config::Config;
use crate::config::ports::{Protocol, TlsMode};
use crate::environment::Environment;
use crate::net::{BoundPort, ConnectionTable, Port, PortLimits, Server};
use crate::observe::metrics::{Connections, DataMetrics};
use quorate_wire::{Listen, ServerTls};
use std::net::SocketAddr;
use std::sync::Arc;

/// The ports that a node has bound.
pub(super) struct Listeners {
    pub(super) clients: Vec<(Port, Arc<dyn Server>)>,
    /// Shared by all ports for clients, so that a user's connections count against the same limits.
    pub(super) client_table: Arc<ConnectionTable>,
    pub(super) peer: Port,
    pub(super) monitoring: Option<Port>,
    pub(super) bound: Vec<BoundPort>,
}

/// Binds the ports of the configuration, except those whose protocol has no server.
pub(super) async fn bind(
    config: &Config,
    environment: &Environment,
    servers: &[Arc<dyn Server>],
    metrics: &DataMetrics,
) -> Result<Listeners, StartError> {
    let mut binder = Binder { listen: &*environment.listen, bound: Vec::new() };
    let limits = PortLimits::new(environment.port_connections_max);

    let client_table =
        ConnectionTable::new(client_limits(config, limits), metrics.client_connections.clone());
    let mut clients = Vec::new();
    for wanted in Vec::from_iter(config.client_ports()) {
        let Some(server) = servers.iter().find(|server| server.protocol() == wanted.protocol) else {
            continue;
        };
        let tls = environment
            .client_tls
            .as_ref()
            .filter(|_| wanted.tls != TlsMode::Never)
            .map(|tls| server.tls(tls));

        let port = binder.bind(wanted.name, wanted.address, wanted.protocol, tls, &client_table).await?;
        let port = Port { proxies: config.proxy_protocol_from.clone(), ..port };
        clients.push((port, Arc::clone(server)));
    }

    let table = ConnectionTable::new(limits, metrics.peer_connections.clone());
    let peer = binder
        .bind("listen.peer", &config.listen.peer, Protocol::PEER, environment.peer_tls.clone(), &table)
        .await?;

    let table = ConnectionTable::new(limits, Connections::default());
    let monitoring = match &config.listen.http {
        Some(address) => Some(binder.bind("listen.http", address, Protocol::MONITORING, None, &table).await?),
        None => None,
    };

    Ok(Listeners { clients, client_table, peer, monitoring, bound: binder.bound })
}

/// The address that was bound for a setting.
pub(super) fn address_of(ports: &[BoundPort], name: &str) -> Option<SocketAddr> {
    ports.iter().find(|port| port.name == name).map(|port| port.address)
}

/// Binds ports and lists them.
struct Binder<'a> {
    listen: &'a dyn Listen,
    bound: Vec<BoundPort>,
}

impl Binder<'_> {
    async fn bind(
        &mut self,
        name: &'static str,
        address: &str,
        protocol: Protocol,
        tls: Option<ServerTls>,
        table: &Arc<ConnectionTable>,
    ) -> Result<Port, StartError> {
        let listener = self.listen.bind(address).await.map_err(|source| StartError::Bind {
            address: address.to_owned(),
            what: name,
            source,
        })?;

        self.bound.push(BoundPort { name, protocol, is_tls: tls.is_some(), address: listener.address });
        Ok(Port { listener, protocol, tls, proxies: Vec::new(), connection_table: Arc::clone(table) })
    }
}

fn client_limits(config: &Config, limits: PortLimits) -> PortLimits {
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
    client_limits
}
