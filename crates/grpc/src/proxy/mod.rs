//! Proxies client calls for virtual hosts that have no replica on this node.
//!
//! Every node accepts every call. The first message of a call names its virtual host. If this node has no replica of it, the
//! whole call is forwarded to the peer port of a node that has one, where the same services run.
//!
//! A proxied consumer is attached to the other node. A node with a replica of every group does not inspect calls at all.
//!
//! Each user's calls have a connection of their own, which the other node limits like a connection of that user.

mod body;
#[cfg(test)]
mod fuzz;
mod target;

use body::{ChargedBody, PeekableBody};
use quorate_broker::{Admission, Broker, CALLER_HEADER, Caller, Proxy};
use quorate_machine::NodeRecord;
use quorate_types::{Reason, Refusal, simulation};
use quorate_wire::status_of;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::{BoxFuture, Context, Poll, Service, http};
use tonic::service::Routes;

/// The header that tells the serving node the address of the client, because the call arrives on a connection of the proxy.
pub(crate) const CLIENT_ADDRESS_HEADER: &str = "quorate-client-address";

/// Wraps the services so that calls that need a replica on another node are forwarded to that node.
#[derive(Clone)]
pub(crate) struct Proxied {
    pub(crate) inner: Routes,
    pub(crate) broker: Broker,
}

impl Service<http::Request<Body>> for Proxied {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let mut inner = self.inner.clone();
        let Some(proxy) = self.broker.proxy() else { return Box::pin(Service::call(&mut inner, request)) };
        let Some(parse) = target::parser_for(request.uri().path()) else {
            return Box::pin(Service::call(&mut inner, request));
        };
        Box::pin(async move {
            let mut request = request.map(PeekableBody::new);
            let vhost = request.body_mut().first_message().await.and_then(|message| parse(&message));
            match vhost.and_then(|vhost| proxy.remote_node(&vhost)) {
                None => Service::call(&mut inner, request.map(Body::new)).await,
                Some(remote) => Ok(forward(&proxy, &remote, request.map(Body::new)).await),
            }
        })
    }
}

/// Forwards the request to another node and returns its response.
async fn forward(
    proxy: &Proxy,
    remote: &NodeRecord,
    mut request: http::Request<Body>,
) -> http::Response<Body> {
    simulation::reached("a call was passed on to a node with a replica");
    let unavailable = |why: String| {
        let text = format!(
            "cannot forward the call to node {}, which has the virtual host: {why}; try again",
            remote.node
        );
        status_of(&Refusal::new(Reason::Unavailable, text)).into_http()
    };

    let Some(admission) = request.extensions().get::<Arc<Admission>>().cloned() else {
        return tonic::Status::internal("the call did not arrive on a client connection").into_http();
    };
    let mut channel = match proxy.channel(admission.owner(), remote.node) {
        Ok(channel) => channel,
        Err(refusal) => return unavailable(refusal.to_string()),
    };
    if let Err(error) = poll_fn(|cx| GrpcService::<Body>::poll_ready(&mut channel, cx)).await {
        return unavailable(error.to_string());
    }
    // The authentication layer has removed the header if the client sent one.
    if let Some(caller) = request.extensions().get::<Caller>().and_then(Caller::to_header) {
        request.headers_mut().insert(CALLER_HEADER, caller);
    }
    if let Ok(address) = http::HeaderValue::try_from(admission.details().origin.remote.to_string()) {
        request.headers_mut().insert(CLIENT_ADDRESS_HEADER, address);
    }

    match GrpcService::<Body>::call(&mut channel, request).await {
        Ok(answer) => answer.map(|body| Body::new(ChargedBody { body, window: admission.charge(0) })),
        Err(error) => unavailable(error.to_string()),
    }
}
