//! The peer port. It listens from startup, and carries Raft, the calls between nodes, and the clients that other nodes pass on.

use super::PeersService;
use super::deferred_service::DeferredService;
use crate::api::{Broker, relay};
use crate::cluster::exit_watch;
use crate::config::ports::Protocol;
use crate::leader::RunLinks;
use crate::net::{Admission, ConnectionTable, Port, Server};
use crate::vhost::links::LinkSyntax;
use quorate_auth::AuthLayer;
use quorate_consensus::RaftService;
use quorate_wire::peer::peers_server::PeersServer;
use quorate_wire::peer::raft_server::RaftServer;
use quorate_wire::{Connection, Listener, PEER_BYTES_MAX, PEER_STREAMS_MAX, PeerUse, server};
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// The protocols of a node.
pub struct Protocols {
    /// One server for each protocol of the ports for clients.
    pub servers: Vec<Arc<dyn Server>>,
    /// Serves the connections on which other nodes pass on the gRPC calls of their clients.
    pub proxied_calls: Arc<dyn Server>,
    /// The public gRPC services that nodes call on each other, for example to transfer a leadership.
    pub node_calls: Routes,
    /// Validates the definitions of links.
    pub link_syntax: LinkSyntax,
    /// Runs the links of each virtual host that the node leads.
    pub run_links: RunLinks,
}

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

/// Serves the peer port until stopped. One server handles Raft, `Peers`, and the administrative calls that nodes
/// make to each other. A second server handles the connections that carry proxied client calls. Each of those counts as
/// a connection of its user in `client_table`, so the limits on memory and CPU time are the same as for a client that
/// is connected directly. The same holds for relayed connections.
pub(crate) async fn serve(
    broker: Broker,
    port: Port,
    client_table: Arc<ConnectionTable>,
    peers: PeersService,
    raft: DeferredRaft,
    protocols: Protocols,
) {
    let Protocols { servers, proxied_calls, node_calls, .. } = protocols;
    let stop = broker.stopping();

    let dialler = peers.coordinator.dialler.clone();
    let peers = PeersServer::new(peers)
        .max_decoding_message_size(PEER_BYTES_MAX)
        .max_encoding_message_size(PEER_BYTES_MAX);
    let router = server(PEER_STREAMS_MAX)
        .layer(AuthLayer::for_peers(broker.access_control().cloned()))
        .add_routes(node_calls)
        .add_service(peers)
        .add_service(raft.calls.clone());
    let (peer_sender, peer_connections) = mpsc::channel::<io::Result<Connection>>(1);
    let serve = router.serve_with_incoming_shutdown(ReceiverStream::new(peer_connections), stop.cancelled());

    let (proxy_sender, proxy_port) = port_for_clients_of_peers(&port, &client_table);
    let serve_proxies = proxy_port
        .serve(stop.clone(), move |connection, admission| proxied_calls.serve(connection, admission));

    let (relay_sender, relay_port) = port_for_clients_of_peers(&port, &client_table);
    let watched = broker.clone();
    let serve_relays = relay_port.serve(stop.clone(), move |connection, admission| {
        relay::take_over(broker, servers, connection, admission)
    });

    let stop_appends = stop.clone();
    // A connection that gets this far is from a node: it has passed mutual TLS, or the port is trusted without TLS.
    let dispatch = move |connection: Connection, admission: Arc<Admission>| async move {
        let Ok(mut connection) = dialler.accept(connection).await else { return };
        let sender = match connection.read_peer_use().await {
            Ok(PeerUse::Append) => return raft.serve_appends(connection, &admission, &stop_appends).await,
            Ok(PeerUse::ExitWatch) => return serve_exit_watch(&watched, connection, &admission).await,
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

    (sender, Port::plain(listener, Protocol::PROXY, Arc::clone(client_table)))
}

async fn serve_exit_watch(broker: &Broker, connection: Connection, admission: &Admission) {
    if admission.establish(Some("nodes")).is_err() {
        return;
    }

    if let Some(Ok(watcher)) = broker.stopping().run_until_cancelled(exit_watch::serve(connection)).await
        && let Ok(services) = broker.services()
    {
        services.messaging.health.record_closed_watch(watcher);
    }
}
