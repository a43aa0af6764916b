//! Calls a running node from another process on its machine, with the node's own identity.

use crate::cluster::dialler::visit;
use crate::config::Config;
use crate::config::tls::host_of;
use quorate_auth::{AsNode, CALLER_HEADER};
use quorate_types::NodeId;
use quorate_wire::{AddressError, ChannelOptions, Connect, InProcess, TcpNet, TlsError, TlsNet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use thiserror::Error;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tower::{ServiceExt, service_fn};

/// Why the settings of a node do not allow a call to its peer port.
#[derive(Debug, Error)]
pub enum PeerPortError {
    /// The node's certificate or key cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node's peer address is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
}

/// Returns the administrative services on the peer port of the node with these settings. It connects with the first call.
///
/// The calls need no user. The port admits them as it admits another node: by the peer certificate, if it has TLS.
///
/// # Errors
/// [`PeerPortError`].
pub fn connect_as_node(config: &Config) -> Result<InProcess, PeerPortError> {
    let advertised =
        config.advertise.peer.as_ref().or(config.peers.get(&config.node)).unwrap_or(&config.listen.peer);
    let net: Arc<dyn Connect> = match config.peer_tls() {
        Some(settings) => Arc::new(TlsNet::new(settings.load()?.1).expecting(host_of(advertised))),
        None => Arc::new(TcpNet),
    };

    // The advertised name is of no use while DNS is stale, which is when an operator needs the status.
    let address = match config.listen.peer.parse::<SocketAddr>() {
        Ok(any) if any.ip().is_unspecified() => {
            SocketAddr::from((Ipv4Addr::LOCALHOST, any.port())).to_string()
        }
        _ => config.listen.peer.clone(),
    };
    Ok(connect_as_node_over(net, &address, config.node)?)
}

/// Like [`connect_as_node`], over a network that has the node's certificate if it needs one. Refuses any other node at `address`.
///
/// # Errors
/// If the address is malformed.
pub fn connect_as_node_over(
    net: Arc<dyn Connect>,
    address: &str,
    node: NodeId,
) -> Result<InProcess, AddressError> {
    let target = address.to_owned();
    let channel = quorate_wire::channel(address, &ChannelOptions::client(), move |_| {
        let net = Arc::clone(&net);
        let target = target.clone();
        async move { Ok(visit(&*net, &target, node).await?.0) }
    })?;

    Ok(InProcess::new(service_fn(move |mut request: Request<Body>| {
        request.headers_mut().insert(CALLER_HEADER, AsNode::header());
        let response = channel.clone().oneshot(request);

        async {
            Ok(response.await.unwrap_or_else(|error| {
                Status::unavailable(Status::from_error(error.into()).message()).into_http()
            }))
        }
    })))
}
