//! Offers the services to clients, to the proxies of other nodes, and to code in this process.

use crate::http2::ClientServer;
use crate::proxy::Proxied;
use crate::services;
use quorate_broker::{AsNode, Broker, CALLER_HEADER, Caller, Client, Server};
use quorate_wire::InProcess;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codegen::http::Request;
use tonic::service::Routes;
use tower::util::MapRequest;

/// The gRPC services of a node. Cheap to clone.
#[derive(Clone)]
pub struct Grpc(Proxied);

impl Grpc {
    /// Adds the services that move messages to `others`.
    pub fn new(broker: &Broker, others: Routes) -> Self {
        Self(Proxied { inner: services::add_to(others, broker).prepare(), broker: broker.clone() })
    }

    /// The server of the client port. A call for a virtual host that has no replica here is passed on to another node.
    pub fn for_clients(&self) -> Arc<dyn Server> {
        let broker = &self.0.broker;
        Arc::new(ClientServer::new(
            InProcess::new(self.0.clone()),
            broker.access_control().cloned(),
            broker.stopping(),
        ))
    }

    /// The server for calls that another node has passed on. It never passes them on again.
    pub fn for_proxies(&self) -> Arc<dyn Server> {
        let Proxied { inner, broker } = &self.0;
        Arc::new(ClientServer::for_proxies(
            InProcess::new(inner.clone()),
            broker.access_control().cloned(),
            broker.stopping(),
        ))
    }

    /// The services without a socket. Their calls have the permissions and limits of `client`.
    pub fn in_process(&self, client: Client) -> InProcess {
        InProcess::new(MapRequest::new(self.0.clone(), move |request| attribute(request, client.clone())))
    }
}

/// Attaches the facts that the client port would attach.
fn attribute(mut request: Request<Body>, client: Client) -> Request<Body> {
    // The proxy derives this header from a user, but not from the node itself.
    match client.caller {
        Caller::Unrestricted => request.headers_mut().insert(CALLER_HEADER, AsNode::header()),
        _ => request.headers_mut().remove(CALLER_HEADER),
    };

    request.extensions_mut().insert(client.caller);
    request.extensions_mut().insert(client.admission);
    request
}
