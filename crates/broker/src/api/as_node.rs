//! Calls a running node from another process on its machine, with the node's own identity.

use crate::auth::{AsNode, CALLER_HEADER};
use crate::cluster::dialler::visit;
use crate::config::Config;
use quorate_wire::{AddressError, ChannelOptions, Connect, InProcess, TcpNet, TlsError, TlsNet};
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
    let net: Arc<dyn Connect> = match config.peer_tls() {
        Some(settings) => Arc::new(TlsNet::new(settings.load()?.1)),
        None => Arc::new(TcpNet),
    };

    Ok(connect_as_node_over(net, config)?)
}

/// Like [`connect_as_node`], over a network that has the node's certificate if it needs one.
///
/// # Errors
/// If the node's peer address is malformed.
pub fn connect_as_node_over(net: Arc<dyn Connect>, config: &Config) -> Result<InProcess, AddressError> {
    let address =
        config.advertise.peer.as_ref().or(config.peers.get(&config.node)).unwrap_or(&config.listen.peer);

    // A stale DNS record could lead to another node.
    let node = config.node;
    let target = address.clone();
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
