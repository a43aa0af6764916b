//! The gRPC servers of a node, one for peers and one for clients. They listen from startup, and serve once the node
//! belongs to a cluster.

use crate::admin::node_status::NodeStatus;
use crate::auth::{AccessControl, AuthLayer};
use crate::grpc::deferred_service::DeferredService;
use crate::grpc::guards::Guarded;
use crate::grpc::http2::ClientServer;
use crate::grpc::proxy::{Proxied, Proxy};
use crate::net::{Admission, ConnectionTable, Port, Protocol};
use crate::peers::PeersService;
use quorate_consensus::{RaftService, spawn_supervised};
use quorate_wire::peer::peers_server::PeersServer;
use quorate_wire::peer::raft_server::RaftServer;
use quorate_wire::v1::FILE_DESCRIPTOR_SET;
use quorate_wire::v1::access_server::AccessServer;
use quorate_wire::v1::admin_server::AdminServer;
use quorate_wire::v1::backup_server::BackupServer;
use quorate_wire::v1::cluster_server::ClusterServer;
use quorate_wire::v1::consumer_server::ConsumerServer;
use quorate_wire::v1::definitions_server::DefinitionsServer;
use quorate_wire::v1::publisher_server::PublisherServer;
use quorate_wire::v1::quotas_server::QuotasServer;
use quorate_wire::v1::reader_server::ReaderServer;
use quorate_wire::v1::requests_server::RequestsServer;
use quorate_wire::{
    CLIENT_BYTES_MAX, Connection, Listener, PEER_BYTES_MAX, PEER_STREAMS_MAX, PeerUse, server,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

/// How often the status of the health service is updated.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// A request to the health or reflection service holds only the name of a service, symbol or file.
const NAME_REQUEST_BYTES_MAX: usize = 1 << 10;

/// The Raft service, which is set once the registry of groups exists.
#[derive(Clone, Default)]
pub(crate) struct DeferredRaft {
    calls: DeferredService<RaftServer<RaftService>>,
    appends: DeferredService<RaftService>,
}

impl DeferredRaft {
    pub(crate) fn set(&self, service: RaftService) {
        self.appends.set(service.clone());
        self.calls.set(service.into_server());
    }

    /// Serves a connection that carries log entries. It stays anonymous until it has named a group of this node.
    async fn serve_appends(&self, connection: Connection, admission: &Admission, stop: &CancellationToken) {
        let Some(service) = self.appends.get().cloned() else { return };

        match stop.run_until_cancelled(service.accept_appends(connection)).await {
            Some(Ok(serving)) => {
                admission.hand_over();
                stop.run_until_cancelled(serving).await;
            }
            Some(Err(error)) => tracing::debug!(%error, "refused an append connection"),
            None => {}
        }
    }
}

/// The public services, which are set once the node belongs to a cluster.
#[derive(Clone, Default)]
pub(crate) struct ClientServices {
    backup: DeferredService<BackupServer<Guarded>>,
    publisher: DeferredService<PublisherServer<Guarded>>,
    consumer: DeferredService<ConsumerServer<Guarded>>,
    reader: DeferredService<ReaderServer<Guarded>>,
    requests: DeferredService<RequestsServer<Guarded>>,
    admin: DeferredService<AdminServer<Guarded>>,
    quotas: DeferredService<QuotasServer<Guarded>>,
    cluster: DeferredService<ClusterServer<Guarded>>,
    access: DeferredService<AccessServer<Guarded>>,
    definitions: DeferredService<DefinitionsServer<Guarded>>,
    status: DeferredService<Arc<NodeStatus>>,
    proxy: DeferredService<Arc<Proxy>>,
}

impl ClientServices {
    /// Creates the services. Called when the node belongs to a cluster.
    pub(crate) fn serve(&self, guarded: Guarded, proxy: Arc<Proxy>) {
        self.status.set(Arc::clone(&guarded.cluster.local));
        let (guarded, max) = (Arc::new(guarded), CLIENT_BYTES_MAX);
        self.publisher.set(PublisherServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.consumer.set(ConsumerServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.reader.set(ReaderServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.requests.set(RequestsServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.backup.set(BackupServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.admin.set(AdminServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.quotas.set(QuotasServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.cluster.set(ClusterServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.definitions
            .set(DefinitionsServer::from_arc(Arc::clone(&guarded)).max_decoding_message_size(max));
        self.access.set(AccessServer::from_arc(guarded).max_decoding_message_size(max));
        self.proxy.set(proxy);
    }

    /// The services as clients see them: a call for a shard that has no replica here is passed on to another node.
    pub(crate) fn into_routes(self) -> Routes {
        Routes::new(Proxied::new(self.publisher, self.proxy.clone()))
            .add_service(Proxied::new(self.consumer, self.proxy.clone()))
            .add_service(Proxied::new(self.reader, self.proxy.clone()))
            .add_service(self.requests)
            .add_service(Proxied::new(self.admin, self.proxy.clone()))
            .add_service(self.quotas)
            .add_service(self.cluster)
            .add_service(Proxied::new(self.backup, self.proxy))
            .add_service(self.access)
            .add_service(self.definitions)
    }
}

/// Serves the peer port until stopped. One server handles Raft, `Peers`, and the `Access`, `Admin` and `Cluster` calls that nodes
/// make to each other. A second server handles the connections that carry proxied client calls. Each of those counts as
/// a connection of its user in `client_table`, so the limits on memory and CPU time are the same as for a client that
/// is connected directly. The same holds for relayed AMQP connections, which go to `serve_relayed`.
pub(crate) async fn serve_peers<F: Future<Output = ()> + Send + 'static>(
    (port, client_table): (Port, Arc<ConnectionTable>),
    peers: PeersService,
    raft: DeferredRaft,
    (clients, serve_relayed): (
        ClientServices,
        impl FnOnce(Connection, Arc<Admission>) -> F + Clone + Send + 'static,
    ),
    access: Option<AccessControl>,
    stop: CancellationToken,
) {
    let peers = PeersServer::new(peers)
        .max_decoding_message_size(PEER_BYTES_MAX)
        .max_encoding_message_size(PEER_BYTES_MAX);
    let router = server(PEER_STREAMS_MAX)
        .layer(AuthLayer::for_peers(access.clone()))
        .add_service(peers)
        .add_service(raft.calls.clone())
        .add_service(clients.admin.clone())
        .add_service(clients.access)
        .add_service(clients.cluster);
    let (peer_sender, peer_connections) = mpsc::channel::<io::Result<Connection>>(1);
    let serve = router.serve_with_incoming_shutdown(ReceiverStream::new(peer_connections), stop.cancelled());

    let routes = Routes::new(clients.publisher)
        .add_service(clients.consumer)
        .add_service(clients.reader)
        .add_service(clients.admin)
        .add_service(clients.backup);
    let proxied = ClientServer::for_proxies(routes, access, stop.clone());
    let (proxy_sender, proxy_port) = port_for_clients_of_peers(&port, &client_table);
    let serve_proxies =
        proxy_port.serve(stop.clone(), move |connection, admission| proxied.serve(connection, admission));

    let (relay_sender, relay_port) = port_for_clients_of_peers(&port, &client_table);
    let serve_relays = relay_port.serve(stop.clone(), serve_relayed);

    let stop_appends = stop.clone();
    // A connection that gets this far is from a node: it has passed mutual TLS, or the port is trusted without TLS.
    let dispatch = move |mut connection: Connection, admission: Arc<Admission>| async move {
        let sender = match connection.read_peer_use().await {
            Ok(PeerUse::Append) => return raft.serve_appends(connection, &admission, &stop_appends).await,
            // All nodes count as one owner, so that none is evicted for another.
            Ok(PeerUse::OwnCalls) if admission.establish(Some("nodes")).is_ok() => peer_sender,
            Ok(PeerUse::OwnCalls) | Err(_) => return,
            // Clients decide how many of these exist, so they must not take the places of Raft's connections.
            Ok(peer_use) => {
                admission.hand_over();
                if peer_use == PeerUse::Relay { relay_sender } else { proxy_sender }
            }
        };
        drop(sender.send(Ok(connection)).await);
    };
    let accept = port.serve(stop.clone(), dispatch);
    if let ((), (), (), Err(error)) = futures::future::join4(accept, serve_proxies, serve_relays, serve).await
    {
        tracing::error!(%error, "the peer port stopped serving");
    }
}

/// A port that receives its connections from the peer port, and counts them as client connections.
fn port_for_clients_of_peers(
    peer_port: &Port,
    client_table: &Arc<ConnectionTable>,
) -> (mpsc::Sender<io::Result<Connection>>, Port) {
    let (sender, connections) = mpsc::channel(1);
    let listener = Listener {
        address: peer_port.listener.address,
        incoming: Box::pin(ReceiverStream::new(connections)),
    };

    (
        sender,
        Port { listener, protocol: Protocol::Proxy, tls: None, connection_table: Arc::clone(client_table) },
    )
}

/// Serves clients until stopped.
pub(crate) async fn serve_clients(
    port: Port,
    services: ClientServices,
    access: Option<AccessControl>,
    stop: CancellationToken,
) {
    let (reporter, health) = health_reporter();
    spawn_supervised("health reports", report_health(services.status.clone(), reporter, stop.clone()));
    let mut routes =
        services.into_routes().add_service(health.max_decoding_message_size(NAME_REQUEST_BYTES_MAX));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(service) => routes = routes.add_service(service.max_decoding_message_size(NAME_REQUEST_BYTES_MAX)),
        Err(error) => tracing::warn!(%error, "server reflection is not available"),
    }
    let server = ClientServer::new(routes, access, stop.clone());
    port.serve(stop, move |connection, admission| server.serve(connection, admission)).await;
}

/// Reports the same health as `/readyz` through the gRPC health service.
async fn report_health(
    source: DeferredService<Arc<NodeStatus>>,
    reporter: HealthReporter,
    stop: CancellationToken,
) {
    while !stop.is_cancelled() {
        let ready = source.get().is_some_and(|status| status.unready_reason().is_none());
        let status = if ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        reporter.set_service_status("", status).await;
        match source.get() {
            Some(status) => sleep_until(status.registry.tick_schedule().next(HEALTH_INTERVAL)).await,
            None => sleep(HEALTH_INTERVAL).await,
        }
    }
}
