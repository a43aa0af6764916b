//! Binds the ports of a node.

use super::StartError;
use crate::config::Config;
use crate::environment::Environment;
use crate::net::{ConnectionTable, Port, PortLimits, Protocol};
use crate::observe::metrics::{Connections, DataMetrics};
use quorate_wire::{Listener, ServerTls};
use std::sync::Arc;

/// The ports that a node has bound.
pub(super) struct Listeners {
    pub(super) client: Port,
    pub(super) peer: Port,
    pub(super) http: Option<Port>,
    pub(super) dashboard: Option<Port>,
}

/// Binds all ports of the configuration.
pub(super) async fn bind(
    config: &Config,
    environment: &Environment,
    metrics: &DataMetrics,
) -> Result<Listeners, StartError> {
    let limits = PortLimits::new(environment.port_connections_max);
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
    let client = Port {
        listener: open(environment, "clients", &config.listen.client).await?,
        protocol: Protocol::Grpc,
        tls: environment.client_tls.clone(),
        connection_table: ConnectionTable::new(client_limits, metrics.client_connections.clone()),
    };
    let peer = Port {
        listener: open(environment, "peers", &config.listen.peer).await?,
        protocol: Protocol::Peer,
        tls: environment.peer_tls.clone(),
        connection_table: ConnectionTable::new(limits, metrics.peer_connections.clone()),
    };
    let http = match &config.listen.http {
        Some(address) => Some(Port {
            listener: open(environment, "HTTP", address).await?,
            protocol: Protocol::Http,
            tls: None,
            connection_table: ConnectionTable::new(limits, Connections::default()),
        }),
        None => None,
    };
    let dashboard = match &config.listen.dashboard {
        Some(address) => Some(Port {
            listener: open(environment, "the dashboard", address).await?,
            protocol: Protocol::Dashboard,
            tls: client.tls.as_ref().map(ServerTls::for_http1),
            // A user has one share of the node, whichever port it connects to.
            connection_table: Arc::clone(&client.connection_table),
        }),
        None => None,
    };
    Ok(Listeners { client, peer, http, dashboard })
}

async fn open(environment: &Environment, what: &'static str, address: &str) -> Result<Listener, StartError> {
    let bind_error = |source| StartError::Bind { address: address.to_owned(), what, source };
    environment.listen.bind(address).await.map_err(bind_error)
}
