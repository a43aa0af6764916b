//! Lets code in this process, such as the dashboard, call the gRPC services without a socket. These calls pass the same
//! permission checks as calls on the client port.

use super::servers::ClientServices;
use crate::auth::{AsNode, CALLER_HEADER, Caller};
use crate::net::{Admission, Origin, Protocol};
use quorate_wire::{ConnectionInfo, InProcess};
use std::net::Ipv4Addr;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request};
use tonic::service::Routes;
use tower::util::MapRequest;

/// The owner of the calls from [`unrestricted`]. The proxy keeps separate connections to other nodes for each owner.
const OWNER: &str = "(this node)";

/// Returns the services with all permissions, for the program that runs the node.
pub(crate) fn unrestricted(services: ClientServices) -> InProcess {
    let remote = (Ipv4Addr::LOCALHOST, 0).into();
    let caller = InProcessCaller {
        caller: Caller::Unrestricted,
        proxy_header: Some(AsNode::header()),
        connection: ConnectionInfo { remote, certified: None },
        admission: Admission::unlisted(OWNER, Origin { remote, protocol: Protocol::Grpc, tls: false }),
    };
    caller.services(services.into_routes().prepare())
}

/// The facts that the client port would attach to each call.
#[derive(Clone)]
pub(crate) struct InProcessCaller {
    pub(crate) caller: Caller,
    /// The [`CALLER_HEADER`] to send if the call is proxied. `None` for a user: the proxy derives it from `caller`.
    pub(crate) proxy_header: Option<HeaderValue>,
    pub(crate) connection: ConnectionInfo,
    pub(crate) admission: Arc<Admission>,
}

impl InProcessCaller {
    /// Returns `routes` as a service that attributes every call to this caller.
    pub(crate) fn services(self, routes: Routes) -> InProcess {
        InProcess::new(MapRequest::new(routes, move |request: Request<Body>| self.clone().attach(request)))
    }

    fn attach(self, mut request: Request<Body>) -> Request<Body> {
        match self.proxy_header {
            Some(header) => request.headers_mut().insert(CALLER_HEADER, header),
            None => request.headers_mut().remove(CALLER_HEADER),
        };
        request.extensions_mut().insert(self.caller);
        request.extensions_mut().insert(self.connection);
        request.extensions_mut().insert(self.admission);
        request
    }
}
