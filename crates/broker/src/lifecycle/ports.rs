//! Binds the ports of a node, gives each its TLS settings and connection limits, and serves them.

use super::StartError;
use crate::api::Broker;
use crate::config::Config;
use crate::config::ports::{Protocol, TlsMode};
use crate::environment::Environment;
use crate::leader::RunLinks;
use crate::net::{BoundPort, ConnectionTable, Port, PortLimits, Server};
use crate::observe::metrics::{Connections, DataMetrics};
use crate::peers::PeersService;
use crate::peers::port::{self as peer_port, DeferredRaft, Protocols};
use crate::vhost::links::LinkSyntax;
use crate::web::monitoring::{self, Endpoints};
use quorate_consensus::Supervisor;
use quorate_wire::{Listen, ServerTls};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// The ports that a node has bound.
pub(super) struct Listeners {
    pub(super) clients: Vec<(Port, Arc<dyn Server>)>,
    /// Shared by all ports for clients, so that a user's connections count against the same limits.
    pub(super) client_table: Arc<ConnectionTable>,
    pub(super) peer: Port,
    pub(super) monitoring: Option<Port>,
    pub(super) bound: Vec<BoundPort>,
}

/// The handles behind the ports. They refuse most requests until the node serves.
pub(super) struct PortServices {
    pub(super) pages: Endpoints,
    pub(super) peers: PeersService,
    pub(super) raft: DeferredRaft,
    pub(super) link_syntax: LinkSyntax,
    pub(super) run_links: RunLinks,
    pub(super) client_connections: Arc<ConnectionTable>,
}

impl PortServices {
    /// Serves all ports, until the broker stops.
    pub(super) fn listen(
        &self,
        listeners: Listeners,
        protocols: Protocols,
        broker: &Broker,
        environment: &Environment,
        supervisor: &Supervisor,
    ) -> Vec<JoinHandle<()>> {
        let Listeners { clients, client_table, peer, monitoring, .. } = listeners;

        let peers = peer_port::serve(
            broker.clone(),
            peer,
            client_table,
            self.peers.clone(),
            self.raft.clone(),
            protocols,
        );
        let dialler = self.peers.coordinator.dialler.clone();
        let addresses = dialler.store_addresses(Arc::clone(&environment.disk), broker.stopping());
        let mut tasks =
            vec![supervisor.spawn("peer port", peers), supervisor.spawn("address book", addresses)];

        for (port, server) in clients {
            let serving = port
                .serve(broker.stopping(), move |connection, admission| server.serve(connection, admission));
            tasks.push(supervisor.spawn("client port", serving));
        }
        if let Some(port) = monitoring {
            tasks.push(
                supervisor.spawn("HTTP port", monitoring::serve(port, self.pages.clone(), broker.stopping())),
            );
        }
        tasks
    }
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
